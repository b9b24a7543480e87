//! `cargo xtask tutorial`: runs the commands of `docs/start/tutorial.md` in one shell, and fails where one fails.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::binaries::BinariesArgs;
use crate::command::{missing_packages, output};

const PAGE: &str = "docs/start/tutorial.md";
const PACKAGES: [&str; 9] = [
    "apache2-utils",
    "buildah",
    "busybox-static",
    "containerd",
    "containernetworking-plugins",
    "curl",
    "docker-registry",
    "nftables",
    "openssl",
];
const TOOLS: [(&str, &str); 2] = [
    ("helm", "see https://helm.sh/docs/intro/install/, or install conda-forge's kubernetes-helm"),
    ("kubectl", "see https://kubernetes.io/docs/tasks/tools/, or install conda-forge's kubernetes-client"),
];
/// The script's prelude: after a failure it shows the cluster's state, and it always runs the page's last block.
const ON_EXIT: &str = r#"
finish() {
    status=$?
    set +eu
    if [ $status != 0 ] && [ -f "$WORK/kubeconfig" ]; then
        kubectl --request-timeout=10s get nodes,pods,pvc,ingress,hpa -A -o wide
        kubectl --request-timeout=10s events | tail -n 40
    fi
    [ $status = 0 ] && set -e
    [ -z "$WORK" ] || clean_up
    for job in $(jobs -pr); do kill "$job" 2>/dev/null || true; done
    exit $status
}
unset WORK
trap finish EXIT
set -euo pipefail
"#;

/// Flags of `cargo xtask tutorial`.
#[derive(Args, Debug)]
pub(crate) struct TutorialArgs {
    #[command(flatten)]
    binaries: BinariesArgs,
    /// The lab's subnet [default: the one in docs/start/tutorial.md].
    #[arg(long, value_name = "A.B.C.0/24", value_parser = network)]
    subnet: Option<String>,
}

/// Runs the tutorial in a lab of its own, which is removed afterwards.
pub(crate) fn run(root: &Path, args: &TutorialArgs) -> Result<()> {
    ensure!(output(Command::new("id").arg("-u"))?.trim() == "0", "the tutorial needs root for its lab");
    let missing = missing_packages(&PACKAGES);
    ensure!(missing.is_empty(), "packages are missing: apt-get install {}", missing.join(" "));
    let path: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    for (tool, remedy) in TOOLS {
        ensure!(
            path.iter().any(|directory| directory.join(tool).is_file()),
            "{tool} is not in PATH: {remedy}"
        );
    }
    let script =
        script(&fs::read_to_string(root.join(PAGE)).with_context(|| format!("cannot read {PAGE}"))?)?;
    let binaries = args.binaries.resolve(root)?;

    // Not removed recursively: a lab that could not be taken down may still have mounts.
    let labs = tempfile::tempdir()?.keep();
    let mut shell = Command::new("bash");
    shell.args(["-c", &script]).current_dir(root).stdin(Stdio::null());
    shell.env("PATH", std::env::join_paths([binaries].into_iter().chain(path))?);
    shell.env("WLADM_STATE_DIR", &labs).env("NET", args.subnet.as_deref().unwrap_or_default());
    let started = Instant::now();
    let status = shell.status().context("cannot run bash")?;
    if labs.exists() && fs::remove_dir(&labs).is_err() {
        eprintln!("The lab is left: wladm lab --name tutorial --state-dir {} down", labs.display());
    }
    ensure!(status.success(), "the tutorial failed ({status})");
    eprintln!("The tutorial passed in {} s.", started.elapsed().as_secs());
    Ok(())
}

/// The first three bytes of `A.B.C.0/24`, as the page's `NET`.
fn network(text: &str) -> Result<String, &'static str> {
    let prefix =
        text.strip_suffix(".0/24").filter(|prefix| format!("{prefix}.0").parse::<Ipv4Addr>().is_ok());
    prefix.map(str::to_owned).ok_or("write it as 10.215.0.0/24")
}

/// A bash script of the page's `sh` blocks, which prints each block before it runs it.
fn script(page: &str) -> Result<String> {
    let blocks = page.split("\n```sh\n").skip(1).map(|rest| Some(rest.split_once("\n```\n")?.0));
    let blocks: Vec<_> =
        blocks.collect::<Option<_>>().with_context(|| format!("a block of {PAGE} has no end"))?;
    let (clean_up, steps) = blocks.split_last().with_context(|| format!("{PAGE} has no commands"))?;
    let shown =
        |block: &&str| format!("printf '\\n[%s s]\\n' $SECONDS; cat <<'SHOWN'\n{block}\nSHOWN\n{block}\n");
    Ok(format!(
        "clean_up() {{\n{}}}\n{ON_EXIT}{}",
        shown(clean_up),
        steps.iter().map(shown).collect::<String>()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failure_ends_the_run_and_the_last_block_runs_regardless() {
        let page = |step: &str| {
            let blocks = ["WORK=/nonexistent", step, "echo ran $((2))", "echo ran $((3))"];
            blocks.map(|block| format!("Text.\n\n    echo ran 0\n\n```sh\n{block}\n```\n")).concat()
        };
        for (step, passes, expected) in [("true", true, "23"), ("false | cat", false, "3")] {
            let run = Command::new("bash").args(["-c", &script(&page(step)).unwrap()]).output().unwrap();
            let stdout = String::from_utf8(run.stdout).unwrap();
            let ran: String = stdout.lines().filter_map(|line| line.strip_prefix("ran ")).collect();
            assert_eq!((run.status.success(), ran.as_str()), (passes, expected), "{stdout}");
        }
    }

    #[test]
    fn the_page_is_valid_bash() {
        let script = script(include_str!("../../docs/start/tutorial.md")).unwrap();
        output(Command::new("bash").args(["-n", "-c", &script])).unwrap();
        assert!(script.contains("helm install"));
    }
}
