//! `wladm certs check`: the CAs and leaves on this host's disk.

use anyhow::{Result, ensure};
use jiff::Timestamp;

use crate::node::Host;
use crate::node::leaves::{self, RenewalReason};
use crate::pki::certificate::Certificate;
use crate::pki::keys::{CAS, CLUSTER_CA};
use crate::pki::rotation::{Phase, Rotation};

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
                Phase::Staged => println!("\nA rotation is under way; `wladm certs {command}` resumes it."),
                Phase::Switched => println!("\nA rotation waits for `wladm certs {command} --finish`."),
            }
        }
    }
    ensure!(problems.is_empty(), "unhealthy:\n- {}", problems.join("\n- "));
    Ok(())
}

impl Inventory {
    fn of(host: &Host, now: Timestamp) -> Self {
        let mut inventory = Self::default();
        for name in CAS.into_iter().filter(|name| host.machine.control_plane || *name == CLUSTER_CA) {
            match leaves::bundle(host, name) {
                Ok(bundle) => {
                    for (index, ca) in bundle.iter().enumerate() {
                        inventory.add(
                            name,
                            ca,
                            now,
                            Ok(if index == 0 { "signing CA" } else { "trusted CA" }),
                        );
                    }
                }
                Err(error) => inventory.add_unreadable(name, &error),
            }
        }
        if host.machine.control_plane && inventory.problems.is_empty() {
            let usable = host.keys().and_then(|keys| CAS.iter().try_for_each(|name| keys.ca(name).map(drop)));
            inventory.problems.extend(usable.err().map(|error| format!("{error:#}")));
        }
        for leaf in leaves::required_by(host) {
            let own = match leaf.read(host) {
                Ok(mut chain) => chain.swap_remove(0),
                Err(error) => {
                    inventory.add_unreadable(leaf.name, &error);
                    continue;
                }
            };
            let bundle = leaves::bundle(host, leaf.ca).unwrap_or_default();
            let status = match leaf.renewal_reason(host, now) {
                _ if !bundle.iter().any(|ca| own.is_issued_by(ca)) => Err("untrusted"),
                Ok(Some(RenewalReason::Subject)) => Ok("names differ"),
                Ok(Some(_)) => Ok("renewal due"),
                Ok(None) | Err(_) => Ok("valid"),
            };
            inventory.add(leaf.name, &own, now, status);
        }
        inventory
    }

    fn add(&mut self, name: &str, certificate: &Certificate, now: Timestamp, status: Result<&str, &str>) {
        let left = certificate.not_after.duration_since(now).as_secs();
        let status = match status {
            _ if now > certificate.not_after => Err("expired"),
            _ if now < certificate.not_before => Err("not valid yet"),
            status => status,
        };
        self.problems.extend(status.err().map(|problem| format!("{name} is {problem}")));
        let (Ok(status) | Err(status)) = status;
        let unit = [(86_400, "d"), (3600, "h"), (60, "m")].into_iter().find(|(size, _)| left >= 2 * size);
        let (size, unit) = unit.unwrap_or((1, "s"));
        let (expires, left) = (certificate.not_after.to_string(), format!("{}{unit}", left.max(0) / size));
        self.rows.push([name, &expires, &left, &certificate.issuer, status].map(str::to_owned));
    }

    fn add_unreadable(&mut self, name: &str, error: &anyhow::Error) {
        self.problems.push(format!("{error:#}"));
        self.rows.push([name, "-", "-", "-", "unreadable"].map(str::to_owned));
    }
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;
    use crate::machine::PKI;
    use crate::pki::keys::Keys;

    #[test]
    fn expired_unreadable_and_foreign_certificates_are_problems() {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let host = Host::example(root.path());
        leaves::sign_all(&host, &Keys::create(&host.path(PKI)).unwrap()).unwrap();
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
