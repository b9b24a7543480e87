//! Lets the lab's traffic pass a machine whose iptables drop what they forward, as with Docker.
//!
//! Where the kernel shows bridged frames to iptables, such a policy even drops traffic between nodes.

use anyhow::Result;
use deploy::command::{is_in_path, run, run_line};

use super::state::Lab;

/// Adds the lab's ACCEPT rules if they are needed and missing.
pub(crate) fn open(lab: &Lab) -> Result<()> {
    if !is_in_path("iptables") {
        return Ok(());
    }
    let chain = run_line("iptables -w -S FORWARD")?;
    if chain.contains("-P FORWARD ACCEPT") || lab_rules(&chain, lab).len() >= 2 {
        return Ok(());
    }
    for direction in ["-i", "-o"] {
        let (bridge, comment) = (lab.bridge(), comment(lab));
        run_line(&format!(
            "iptables -w -I FORWARD {direction} {bridge} -m comment --comment {comment} -j ACCEPT"
        ))?;
    }
    Ok(())
}

/// Removes the lab's ACCEPT rules.
pub(crate) fn close(lab: &Lab) -> Result<()> {
    if !is_in_path("iptables") {
        return Ok(());
    }
    for rule in lab_rules(&run_line("iptables -w -S FORWARD")?, lab) {
        let words: Vec<_> = ["-w", "-D"]
            .into_iter()
            .chain(rule.split(' ').skip(1).map(|word| word.trim_matches('"')))
            .collect();
        run("iptables", &words)?;
    }
    Ok(())
}

fn comment(lab: &Lab) -> String {
    format!("windlass-{}", lab.name)
}

/// Returns the lab's rules in the chain, as `iptables -S` prints them.
fn lab_rules<'a>(chain: &'a str, lab: &Lab) -> Vec<&'a str> {
    let comment = comment(lab);
    chain.lines().filter(|rule| rule.split([' ', '"']).any(|word| word == comment)).collect()
}
