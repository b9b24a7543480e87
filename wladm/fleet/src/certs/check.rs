//! `wladm certs check`: the CAs and leaves on this host's disk.

use anyhow::{Result, ensure};
use jiff::Timestamp;
use wladm_host::node::host::Host;
use wladm_host::pki::rotation::{Phase, Rotation};
use wladm_host::suggestion::suggest;

use crate::model::certificates::{self, HostCertificate};

/// The rows of the table, and the problems that make the command fail.
#[derive(Default)]
struct Inventory {
    rows: Vec<[String; 5]>,
    problems: Vec<String>,
}

/// Prints the table, and the rotations that are under way.
pub(super) fn run() -> Result<()> {
    let host = Host::open()?;
    let Inventory { rows, problems } = Inventory::of(&host, Timestamp::now());
    let header = ["NAME", "EXPIRES", "LEFT", "ISSUER", "STATUS"].map(str::to_owned);
    let width = rows.iter().map(|row| row[3].len()).fold(header[3].len(), usize::max) + 2;
    for [name, expires, left, issuer, status] in [header].into_iter().chain(rows) {
        println!("{name:<27}{expires:<22}{left:<7}{issuer:<width$}{status}");
    }
    // A worker has no keys, and a control plane's unreadable ones are among the problems.
    if let Ok(keys) = host.keys() {
        for rotation in [Rotation::Cas, Rotation::ServiceAccountKey] {
            let command = rotation.command();
            match rotation.phase(&keys)? {
                Phase::Idle => {}
                Phase::Staged => suggest!(
                    "\nA rotation is under way; `{certs}` resumes it.",
                    certs = command!("wladm certs {}", command)
                ),
                Phase::Switched => suggest!(
                    "\nA rotation waits for `{certs}`.",
                    certs = command!("wladm certs {} --finish", command)
                ),
            }
        }
    }
    ensure!(problems.is_empty(), "unhealthy:\n- {}", problems.join("\n- "));
    Ok(())
}

impl Inventory {
    fn of(host: &Host, now: Timestamp) -> Self {
        let mut inventory = Self::default();
        for HostCertificate { name, not_after, issuer, status, problem, .. } in
            certificates::of_host(host, now)
        {
            let [expires, left] = not_after.map_or(["-", "-"].map(str::to_owned), |end| {
                let left = end.duration_since(now).as_secs();
                let unit =
                    [(86_400, "d"), (3600, "h"), (60, "m")].into_iter().find(|(size, _)| left >= 2 * size);
                let (size, unit) = unit.unwrap_or((1, "s"));
                [end.to_string(), format!("{}{unit}", left.max(0) / size)]
            });
            inventory.rows.push([name, expires, left, issuer, status]);
            inventory.problems.extend(problem);
        }
        inventory
    }
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use wladm_host::machine::PKI;
    use wladm_host::node::leaves;
    use wladm_host::pki::keys::Keys;

    use super::*;

    #[test]
    fn expired_unreadable_and_foreign_certificates_are_problems() {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let host = Host::example(root.path());
        leaves::issue_all(&host, &Keys::create(&host.path(PKI)).unwrap()).unwrap();
        let after =
            |days: i64| Inventory::of(&host, Timestamp::now() + SignedDuration::from_hours(24 * days));
        let late = after(300);
        assert!(late.problems.is_empty());
        assert_eq!(late.rows[3][2..], ["64d", "ca", "renewal due"]);
        assert_eq!(after(366).problems.len(), leaves::required_by(&host).len());
        assert_eq!(after(3654).problems[0], "ca is expired");

        leaves::required_by(&host)[0].sign(&host, &Keys::create(other.path()).unwrap()).unwrap();
        std::fs::write(host.pki("admin.crt"), "nonsense").unwrap();
        std::fs::copy(host.pki("ca.key"), host.pki("store-ca.key")).unwrap();
        let problems = after(0).problems;
        assert_eq!(problems.len(), 3);
        for (problem, part) in
            problems.iter().zip(["store-ca.key", "kubelet-client is untrusted", "admin.crt"])
        {
            assert!(problem.contains(part), "{problem}");
        }
    }
}
