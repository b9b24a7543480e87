//! A cluster of the previous release, and its upgrade to this one.

use anyhow::Result;

use super::{WAIT, cluster, example, keeping_containers, on_all};
use crate::vm::guest::Guest;

pub(in crate::vm) fn create_previous(guests: &[Guest]) -> Result<()> {
    on_all(guests, |guest| guest.run("dpkg --install /root/previous.deb").map(drop))?;
    cluster::init_and_join(guests, "/root/previous-cluster.yaml")
}

/// Upgrades one host after the other. The example is served after each, by the containers that ran before.
pub(in crate::vm) fn run(guests: &[Guest]) -> Result<()> {
    keeping_containers(guests, || {
        for guest in guests {
            guest.run(cluster::INSTALL)?;
            println!("{}", guest.run(&format!("wladm upgrade {WAIT}"))?);
            guest.expect_none(
                "services that do not run the package's binary",
                "for pid in $(pgrep '^(windlass-|wladm|kubelet)'); do
                     binary=$(readlink /proc/$pid/exe)
                     cmp -s $binary /usr/bin/${binary##*/} || echo $binary
                 done",
            )?;
            example::check(guests)?;
        }
        Ok(())
    })
}
