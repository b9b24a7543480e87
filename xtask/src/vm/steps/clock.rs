//! Hosts that boot with a wrong hardware clock after a power cut. Once the clocks are right, nobody else has to act.

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};

use super::{cluster, example, running_pods};
use crate::vm::guest::Guest;

const OFFSET: SignedDuration = SignedDuration::from_hours(10);
const ROLL_OUT: &str = "wlctl set env deployment/web ROUND=$RANDOM$RANDOM
    wlctl rollout status deployment/web --timeout=500s";

/// The worker's certificates are not valid yet by its own clock, and its new sandboxes seem older than the dead ones.
pub(in crate::vm) fn worker_behind(guests: &[Guest]) -> Result<()> {
    boot(&guests[1..], -OFFSET)?;
    guests[0].poll(&status_reports("the clock of guest2 is 10h behind"))?;
    converge(guests)
}

/// The API server stores times and issues tokens from the future.
pub(in crate::vm) fn control_plane_ahead(guests: &[Guest]) -> Result<()> {
    boot(&guests[..1], OFFSET)?;
    guests[0].poll(&status_reports("the clock of guest2 is 10h behind that of guest1"))?;
    guests[0].run(ROLL_OUT)?;
    converge(guests)
}

/// No certificate of the new cluster is valid yet.
pub(in crate::vm) fn all_behind(guests: &[Guest]) -> Result<()> {
    boot(guests, -OFFSET)?;
    println!("{}", guests[0].poll(&status_reports("clock"))?);
    converge(guests)
}

/// The cluster works, and all that it records meanwhile is from the future afterwards.
pub(in crate::vm) fn all_ahead(guests: &[Guest]) -> Result<()> {
    boot(guests, OFFSET)?;
    example::check(guests)?;
    guests[0].run(ROLL_OUT)?;
    converge(guests)
}

fn boot(guests: &[Guest], offset: SignedDuration) -> Result<()> {
    for guest in guests {
        guest.run("sync")?;
        guest.machine.power_off()?;
        guest.machine.power_on_at(Timestamp::now() + offset)?;
    }
    cluster::wait_for_boot(guests)
}

/// A script that passes if `wladm status` fails and prints `text`.
fn status_reports(text: &str) -> String {
    format!(
        "if wladm status >/run/status 2>&1; then exit 1; fi; cat /run/status; grep -q '{text}' /run/status"
    )
}

/// Corrects the clocks. The example is served, the pods' tokens are accepted, and a rollout completes.
fn converge(guests: &[Guest]) -> Result<()> {
    let control = &guests[0];
    for guest in guests {
        guest.run(&format!("date --set @{}", Timestamp::now().as_second()))?;
    }

    example::check(guests)?;
    for guest in guests {
        control.poll(&format!(
            "token=$(wlctl exec $({}) -- cat /var/run/secrets/kubernetes.io/serviceaccount/token)
             curl -fsS --cacert /etc/windlass/pki/ca.crt --oauth2-bearer $token https://192.168.77.11:6443/api",
            running_pods("client", Some(guest))
        ))?;
    }
    control.run(ROLL_OUT).map(drop)
}
