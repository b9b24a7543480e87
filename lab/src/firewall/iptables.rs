//! Lets the lab's traffic pass a machine whose iptables drop what they forward, as with Docker, or what they
//! receive, as with ufw.
//!
//! Where the kernel shows bridged frames to iptables, such a policy even drops traffic between nodes.

use anyhow::Result;
use wladm_host::command::{is_in_path, run, run_line};
use wladm_host::network::firewall::drops_by_default;

use crate::family::Family;
use crate::state::Lab;

/// Adds the lab's ACCEPT rules if they are needed and missing.
pub(super) fn open(lab: &Lab) -> Result<()> {
    binaries(lab).try_for_each(|binary| open_with(binary, lab))
}

fn open_with(binary: &str, lab: &Lab) -> Result<()> {
    let present = filter_rules(binary)?;
    let bridge = lab.bridge();
    let mut wanted = vec![("FORWARD", format!("-i {bridge}")), ("FORWARD", format!("-o {bridge}"))];
    let provider = lab.autoscaling.map(|_| lab.provider_address());
    // The nodes of a federation reach other labs' API servers at this machine's addresses.
    let api_server = lab.peered.then_some(lab.cluster.endpoint);
    for address in [lab.registry, provider, api_server].into_iter().flatten() {
        wanted.push(("INPUT", format!("-i {bridge} -p tcp -m tcp --dport {}", address.port())));
    }

    for (chain, matches) in wanted {
        let exists =
            lab_rules(&present, lab).iter().any(|rule| rule.starts_with(&format!("-A {chain} {matches} ")));
        if !exists && drops_by_default(&present, chain) {
            run_line(&format!(
                "{binary} -w -I {chain} {matches} -m comment --comment {} -j ACCEPT",
                comment(lab)
            ))?;
        }
    }
    Ok(())
}

/// Removes the lab's ACCEPT rules.
pub(super) fn close(lab: &Lab) -> Result<()> {
    binaries(lab).try_for_each(|binary| close_with(binary, lab))
}

fn close_with(binary: &str, lab: &Lab) -> Result<()> {
    for rule in lab_rules(&filter_rules(binary)?, lab) {
        let words: Vec<_> = ["-w", "-D"]
            .into_iter()
            .chain(rule.split(' ').skip(1).map(|word| word.trim_matches('"')))
            .collect();
        run(binary, &words)?;
    }
    Ok(())
}

/// The installed binaries for the lab's IP families.
fn binaries(lab: &Lab) -> impl Iterator<Item = &'static str> {
    let binary = |family| match family {
        Family::V4 => "iptables",
        Family::V6 => "ip6tables",
    };
    lab.ip_families.all().map(binary).filter(|binary| is_in_path(binary))
}

fn filter_rules(binary: &str) -> Result<String> {
    Ok(run(binary, &["-w", "-S", "FORWARD"])? + &run(binary, &["-w", "-S", "INPUT"])?)
}

fn comment(lab: &Lab) -> String {
    format!("windlass-{}", lab.name)
}

/// Returns the lab's rules in the chain, as `iptables -S` prints them.
fn lab_rules<'a>(chain: &'a str, lab: &Lab) -> Vec<&'a str> {
    let comment = comment(lab);
    chain.lines().filter(|rule| rule.split([' ', '"']).any(|word| word == comment)).collect()
}
