//! Reads and writes iptables' filter tables. The kernel applies those of both backends, so each is handled on its own.

use std::io;
use std::time::{Duration, Instant};

use process::Backoff;
use tracing::info;

use super::{Accepted, command, legacy, rules};
use crate::nft::Family;
use netlink::Socket;

const TABLE: &str = "filter";
/// The seconds for which a legacy command waits for the xtables lock.
const LOCK_WAIT: &str = "--wait=10";
/// The delay before an unchanged table that could not be read is tried again: iptables may have been installed.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backend {
    Nft,
    Legacy,
}

/// The filter table of one family in one backend.
pub(super) struct FilterTable {
    family: Family,
    backend: Backend,
    /// The version of the table that was last examined, and for which traffic.
    checked: Option<(u64, Option<Accepted>)>,
    /// Set while the table may drop pod traffic and iptables cannot read it.
    unreadable: Option<Unreadable>,
}

struct Unreadable {
    message: String,
    delay: Duration,
    retry_at: Instant,
}

impl FilterTable {
    pub(super) fn all() -> Vec<Self> {
        let table = |family, backend| Self { family, backend, checked: None, unreadable: None };
        let of_family = |family| [Backend::Nft, Backend::Legacy].map(|backend| table(family, backend));
        Family::ALL.into_iter().flat_map(of_family).collect()
    }

    /// Brings the proxy's chains up to date, or removes them for `None`. Starts no process while nothing changes.
    pub(super) async fn sync(&mut self, socket: &mut Socket, desired: Option<&Accepted>) -> io::Result<()> {
        if !self.exists(socket)? {
            return Ok(());
        }
        let version = match self.backend {
            Backend::Nft => socket.nft_generation()?.map(u64::from),
            Backend::Legacy => legacy::fingerprint(self.family, TABLE),
        };
        let state = version.map(|version| (version, desired.cloned()));
        let is_due = self.unreadable.as_ref().is_some_and(|last| last.retry_at <= Instant::now());
        if state.is_none() || state != self.checked || is_due {
            self.checked = None;
            let last_delay = self.unreadable.take().map(|last| last.delay);
            match self.list().await {
                Ok((binary, listing)) => {
                    if let Some(changes) = rules::changes(&listing, self.family, desired) {
                        command::run(&format!("{binary}-restore"), &["--noflush", LOCK_WAIT], &changes)
                            .await?;
                        info!(binary, "updated the accept rules for pod traffic in the host's firewall");
                    }
                }
                Err(error) => {
                    let delay = RETRY.next_or_initial(last_delay);
                    self.unreadable = self.risk(desired).await.map(|risk| Unreadable {
                        message: format!("the table `{} {TABLE}` {risk}, and {error}", self.family.word()),
                        delay,
                        retry_at: Instant::now() + delay,
                    });
                }
            }
            self.checked = state;
        }
        self.unreadable.as_ref().map_or(Ok(()), |last| Err(io::Error::other(last.message.clone())))
    }

    /// What a table that iptables cannot read means for pods; `None` if it does them no harm. nft can list one that was
    /// written with it.
    async fn risk(&self, desired: Option<&Accepted>) -> Option<&'static str> {
        desired?.pods.iter().find(|range| Family::of_range(range) == self.family)?;
        if self.backend == Backend::Nft
            && let Ok(listing) = command::run(
                "nft",
                &["--stateless", "--terse", "list", "table", self.family.word(), TABLE],
                "",
            )
            .await
        {
            return drops_by_default(&listing).then_some("drops what it does not list");
        }
        Some("may drop it")
    }

    /// Asks the kernel, because listing a legacy table would create it.
    fn exists(&self, socket: &mut Socket) -> io::Result<bool> {
        if self.backend == Backend::Nft {
            return Ok(socket.nft_table_handle(self.family.header(), TABLE)?.is_some());
        }
        let names =
            std::fs::read_to_string(format!("/proc/thread-self/net/{}_tables_names", self.family.word()));
        Ok(names.is_ok_and(|names| names.lines().any(|name| name == TABLE)))
    }

    /// The binary for this table, and the table's rules.
    async fn list(&self) -> io::Result<(String, String)> {
        let plain = format!("{}tables", self.family.word());
        let own = format!("{plain}-{}", if self.backend == Backend::Nft { "nft" } else { "legacy" });
        match command::run(&own, &[LOCK_WAIT, "-S"], "").await {
            // A distribution with one backend may have only the plain name.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let is_nft = command::run(&plain, &["--version"], "").await?.contains("nf_tables");
                if is_nft != (self.backend == Backend::Nft) {
                    return Err(error);
                }
                let listing = command::run(&plain, &[LOCK_WAIT, "-S"], "").await?;
                Ok((plain, listing))
            }
            listing => Ok((own, listing?)),
        }
    }
}

/// Whether the output of `nft --stateless list table` has a policy or a rule that drops every packet.
fn drops_by_default(listing: &str) -> bool {
    listing.lines().map(str::trim).any(|line| {
        let verdict = line.trim_start_matches("counter ").split(' ').next();
        line.ends_with("policy drop;") || matches!(verdict, Some("drop" | "reject"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unconditional_drop_is_a_default() {
        for (line, expected) in [
            ("type filter hook forward priority filter; policy accept;", false),
            ("type filter hook forward priority filter; policy drop;", true),
            ("ip daddr 192.0.2.1 counter drop", false),
            ("counter reject with icmp host-prohibited", true),
            ("drop comment \"the rest\"", true),
        ] {
            let listing = format!("table ip filter {{\n\tchain drops {{\n\t\t{line}\n\t}}\n}}\n");
            assert_eq!(drops_by_default(&listing), expected, "{line}");
        }
    }
}
