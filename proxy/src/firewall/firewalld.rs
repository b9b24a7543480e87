//! Opens firewalld for pods. Their ranges become sources of the zone `trusted`, which covers what pods send, and a
//! policy accepts what other nodes send to them. Both are also made permanent, so a reload interrupts nothing.

use std::io;

use ipnet::IpNet;
use tracing::info;

use super::command;
use netlink::Socket;

/// `struct nfgenmsg` for the family `inet`. With its iptables backend, firewalld is a filter table like any other.
const INET: [u8; 4] = [1, 0, 0, 0];
const TABLE: &str = "firewalld";
/// The policy's name. Its rules also record which sources of the zone are the proxy's.
const POLICY_NAME: &str = "windlass-pods";
const POLICY: &str = "--policy=windlass-pods";
const ZONE: &str = "--zone=trusted";
const PERMANENT: &str = "--permanent";

#[derive(Default)]
pub(super) struct Firewalld {
    /// The handle of firewalld's table, which a restart changes, and the ranges that were applied to it.
    applied: Option<(u64, Option<Vec<IpNet>>)>,
}

impl Firewalld {
    /// Accepts exactly these pod ranges, or removes the proxy's settings for `None`.
    pub(super) async fn sync(&mut self, socket: &mut Socket, pods: Option<&[IpNet]>) -> io::Result<()> {
        let Some(handle) = socket.nft_table_handle(INET, TABLE)? else { return Ok(()) };
        let state = |handle| (handle, pods.map(<[IpNet]>::to_vec));
        if self.applied == Some(state(handle)) {
            return Ok(());
        }
        // An attempt that fails may have changed some settings.
        self.applied = None;
        let result = match pods {
            Some(pods) => apply(pods).await,
            None => remove().await,
        };
        result.and(tokio::task::spawn_blocking(sync_files).await?)?;
        // The proxy's own reload changes the handle too.
        self.applied = socket.nft_table_handle(INET, TABLE)?.map(state);
        Ok(())
    }
}

async fn apply(pods: &[IpNet]) -> io::Result<()> {
    let is_new = !has_policy(&[PERMANENT]).await?;
    if is_new {
        run(&[PERMANENT, &format!("--new-policy={POLICY_NAME}")]).await?;
    }
    if is_new || !has_zones(&[PERMANENT]).await? {
        run(&[PERMANENT, POLICY, "--add-ingress-zone=ANY"]).await?;
        run(&[PERMANENT, POLICY, "--add-egress-zone=ANY"]).await?;
    }
    set_ranges(&[PERMANENT], pods).await?;
    // A new policy takes effect only with a reload.
    if !has_policy(&[]).await? || !has_zones(&[]).await? {
        run(&["--reload"]).await?;
        info!(?pods, policy = POLICY_NAME, "added the pod ranges to firewalld and reloaded it");
        return Ok(());
    }
    set_ranges(&[], pods).await
}

/// The emptied policy stays in the runtime configuration until the next reload.
async fn remove() -> io::Result<()> {
    if !has_policy(&[PERMANENT]).await? {
        return Ok(());
    }
    if has_policy(&[]).await? {
        set_ranges(&[], &[]).await?;
    }
    set_ranges(&[PERMANENT], &[]).await?;
    run(&[PERMANENT, &format!("--delete-policy={POLICY_NAME}")]).await.map(drop)
}

/// firewalld writes its files in place and never syncs them. With an empty one it would start in its failsafe mode.
fn sync_files() -> io::Result<()> {
    for name in ["zones/trusted.xml", &format!("policies/{POLICY_NAME}.xml")] {
        match std::fs::File::open(format!("/etc/firewalld/{name}")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            file => file?.sync_all()?,
        }
    }
    Ok(())
}

/// `scope` is empty for the runtime configuration.
async fn has_policy(scope: &[&str]) -> io::Result<bool> {
    Ok(run(&[scope, &["--get-policies"]].concat()).await?.split_whitespace().any(|name| name == POLICY_NAME))
}

/// A policy without both zones is inactive. The egress zone is added last.
async fn has_zones(scope: &[&str]) -> io::Result<bool> {
    Ok(!run_in(scope, POLICY, "--list-egress-zones").await?.trim().is_empty())
}

async fn set_ranges(scope: &[&str], pods: &[IpNet]) -> io::Result<()> {
    let recorded = ranges_in(&run_in(scope, POLICY, "--list-rich-rules").await?);
    let trusted = ranges_in(&run_in(scope, ZONE, "--list-sources").await?);
    for stale in recorded.iter().filter(|range| !pods.contains(range)) {
        if trusted.contains(stale) {
            run_in(scope, ZONE, &format!("--remove-source={stale}")).await?;
        }
        run_in(scope, POLICY, &format!("--remove-rich-rule={}", rich_rule(stale))).await?;
    }
    for range in pods {
        if !recorded.contains(range) {
            run_in(scope, POLICY, &format!("--add-rich-rule={}", rich_rule(range))).await?;
        }
        // A range that the administrator has bound to another zone stays there.
        let zone_of = format!("--get-zone-of-source={range}");
        if !trusted.contains(range) && run(&[scope, &[&zone_of]].concat()).await.is_err() {
            run_in(scope, ZONE, &format!("--add-source={range}")).await?;
        }
    }
    Ok(())
}

fn rich_rule(range: &IpNet) -> String {
    let family = if range.addr().is_ipv4() { "ipv4" } else { "ipv6" };
    format!("rule family=\"{family}\" destination address=\"{range}\" accept")
}

fn ranges_in(listing: &str) -> Vec<IpNet> {
    listing.split(['"', ' ', '\n']).filter_map(|word| word.parse().ok()).collect()
}

async fn run_in(scope: &[&str], target: &str, option: &str) -> io::Result<String> {
    run(&[scope, &[target, option]].concat()).await
}

async fn run(arguments: &[&str]) -> io::Result<String> {
    command::run("firewall-cmd", arguments, "").await
}
