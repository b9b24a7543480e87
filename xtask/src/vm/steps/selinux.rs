//! Pods under an enforcing SELinux policy. The pod is in xtask/guest/selinux.yaml.

use anyhow::Result;

use crate::vm::guest::Guest;

/// A pod runs at its own level and uses its volumes, but cannot read the host's files.
pub(in crate::vm) fn confine(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.expect("getenforce", "Enforcing")?;
    guest.run("mkdir -p /srv/private; echo private >/srv/private/file; wlctl apply -f /root/selinux.yaml")?;
    guest.poll("wlctl logs confined | grep ^started")?;
    guest.expect("ps -o label= -p $(pgrep -fx 'sleep 1000000')", "system_u:system_r:container_t:s0:c1,c2")?;
    guest.run(
        "wlctl exec confined -- sh -ec 'cat /greeting /secret/api-key; touch /empty/a /memory/a /data/a'",
    )?;
    guest.run("{ ! wlctl exec confined -- cat /host/file 2>&1; } | grep 'Permission denied'").map(drop)
}

pub(in crate::vm) fn expect_no_module(guests: &[Guest]) -> Result<()> {
    guests[0].expect_none("our SELinux module", "semodule --list | awk '/^windlass/'")
}
