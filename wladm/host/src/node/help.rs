//! Learns from its `--help` what a binary supports, since it may be older than wladm.

use std::path::{Path, PathBuf};

use super::services::{FEATURE_GATES, Flags};
use crate::command;

/// Leaves out the flags and feature gates that a binary lacks, and remembers them.
pub(super) struct FlagFilter {
    pub binary: PathBuf,
    pub dropped: Flags,
}

impl FlagFilter {
    pub(super) fn supported(&mut self, mut flags: Flags) -> Flags {
        if let Ok(help) = command::run(&self.binary.to_string_lossy(), &["--help"]) {
            self.dropped.extend(flags.extract_if(.., |(name, value)| match value.split_once('=') {
                Some((gate, _)) if *name == FEATURE_GATES => !help.contains(gate),
                _ => !lists(&help, &format!("--{name}")),
            }));
        }
        flags
    }

    /// Whether the binary has the flag for a Kubernetes release, and its help names that release.
    pub(super) fn serves(&mut self, flag: (&'static str, String)) -> bool {
        let Ok(help) = command::run(&self.binary.to_string_lossy(), &["--help"]) else { return true };
        let is_served = lists(&help, &format!("--{}", flag.0)) && help.contains(&flag.1);
        if !is_served {
            self.dropped.push(flag);
        }
        is_served
    }
}

/// Whether the binary lacks the flag or subcommand `name`; false if the binary does not run.
pub fn help_lacks(binary: &Path, arguments: &[&str], name: &str) -> bool {
    command::run(&binary.to_string_lossy(), arguments).is_ok_and(|help| !lists(&help, name))
}

/// Descriptions mention flags too, but clap and upstream's pflag indent them by more than six spaces.
pub(super) fn lists(help: &str, name: &str) -> bool {
    help.lines().filter(|line| !line.starts_with("       ")).any(|line| {
        let after_short = line.split_whitespace().find(|word| !word.ends_with(','));
        after_short.and_then(|word| word.split(['=', '[']).next()) == Some(name)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_prefix_or_a_mention_is_not_a_flag() {
        let help = "  -a, --all  See --see\n      --grace-pods[=<BOOL>]\n          --wrapped text";
        let mut names = vec!["--all", "--see", "--grace", "--grace-pods", "--wrapped"];
        names.retain(|name| super::lists(help, name));
        assert_eq!(names, ["--all", "--grace-pods"]);
    }
}
