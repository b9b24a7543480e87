//! `cargo xtask tutorial`: runs the commands of the manual's pages on labs, and fails where one fails.
//!
//! A page's steps are its `sh` blocks, and its comments `<!-- test: COMMANDS -->`, which cause a failure or check a
//! result. A block that begins with `# On cp2, cp3` runs on those lab hosts in turn; see `xtask/hosts.sh`.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd};

use crate::binaries::BinariesArgs;
use crate::command::output;
use crate::debian;
use crate::lab::Lab;

const TUTORIALS: [&str; 2] = ["docs/start/tutorial.md", "docs/start/scaling.md"];
/// Each page begins with the hosts as the page before has left them.
const HOST_PAGES: [&str; 5] = [
    "docs/start/quick-start.md",
    "docs/operate/high-availability.md",
    "docs/operate/patching.md",
    "docs/operate/backup.md",
    "docs/operate/restore.md",
];
const MIGRATION_PAGE: &str = "docs/start/migrating.md";
const PACKAGES: [&str; 7] = [
    "buildah",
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
/// The script's prelude: it isolates the lab, shows the cluster's state after a failure, and always runs the page's last block.
const PRELUDE: &str = r#"
wladm() {
    [ "$1 $2" != "lab up" ] || set -- "$@" --isolated --subnet "$NET.0/24"
    command wladm "$@"
}
finish() {
    status=$?
    set +eu
    if [ $status != 0 ] && [ -f "$KUBECONFIG" ]; then
        kubectl --request-timeout=10s get nodes,pods,pvc,ingress,hpa -A -o wide
        kubectl --request-timeout=10s events | tail -n 40
    fi
    [ $status = 0 ] && set -e
    clean_up
    for job in $(jobs -pr); do kill "$job" 2>/dev/null || true; done
    exit $status
}
trap finish EXIT
set -euo pipefail
"#;

/// Flags of `cargo xtask tutorial`.
#[derive(Args, Debug)]
pub(crate) struct TutorialArgs {
    #[command(flatten)]
    binaries: BinariesArgs,
    /// The labs' subnet.
    #[arg(long, value_name = "A.B.C.0/24", value_parser = network, default_value = "10.215.0.0/24")]
    subnet: String,
    /// Run one part [default: all].
    #[arg(long)]
    only: Option<Part>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The tutorials, which create their own labs.
    Tutorial,
    /// The quick start and the HA, patching, backup and restore pages, on empty hosts.
    Hosts,
    /// The migration guide, from one empty host to another.
    Migration,
}

/// Runs each part in a lab of its own, which is removed afterwards.
pub(crate) fn run(root: &Path, args: &TutorialArgs) -> Result<()> {
    ensure!(output(Command::new("id").arg("-u"))?.trim() == "0", "the tutorial needs root for its lab");
    let is_selected = |part| args.only.is_none_or(|only| only == part);
    if is_selected(Part::Tutorial) {
        TUTORIALS.into_iter().try_for_each(|page| run_tutorial(root, page, args))?;
    }
    if is_selected(Part::Hosts) {
        run_on_hosts(root, &HOST_PAGES, args)?;
    }
    if is_selected(Part::Migration) {
        run_on_hosts(root, &[MIGRATION_PAGE], args)?;
    }
    Ok(())
}

fn run_on_hosts(root: &Path, pages: &[&'static str], args: &TutorialArgs) -> Result<()> {
    let lab = Lab::new(root, "manual", &args.binaries.resolve(root)?)?;
    lab.up(&format!("{}.0/24", args.subnet), &["--empty", "--control-planes=4"])?;
    for &page in pages {
        let fixture = if page == MIGRATION_PAGE { include_str!("../migration.sh") } else { "" };
        let script = fixture.to_owned() + &host_script(&read(root, page)?).context(page)?;
        let mut shell = lab.command("bash", Path::new("/nonexistent"))?;
        let status =
            shell.args(["-c", &script]).env("NET", &args.subnet).status().context("cannot run bash")?;
        ensure!(status.success(), "{page} failed ({status})");
        eprintln!("{page} passed.");
    }
    lab.remove()
}

fn run_tutorial(root: &Path, page: &str, args: &TutorialArgs) -> Result<()> {
    debian::install(root, &PACKAGES)?;
    let path: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    for (tool, remedy) in TOOLS {
        ensure!(
            path.iter().any(|directory| directory.join(tool).is_file()),
            "{tool} is not in PATH: {remedy}"
        );
    }
    let script = script(&read(root, page)?)?;
    let binaries = args.binaries.resolve(root)?;

    // Not removed recursively: a lab that could not be taken down may still have mounts.
    let labs = tempfile::tempdir()?.keep();
    let mut shell = Command::new("bash");
    shell.args(["-c", &script]).current_dir(root).stdin(Stdio::null());
    shell.env(
        "PATH",
        std::env::join_paths([binaries, debian::static_busybox(root)?].into_iter().chain(path))?,
    );
    shell.env("WLADM_STATE_DIR", &labs).env("NET", &args.subnet);
    // The developer's kubeconfig and images stay as they are.
    let home = tempfile::tempdir()?;
    let storage = home.path().join("storage.conf");
    let images = home.path().join("images");
    fs::write(
        &storage,
        format!("[storage]\ndriver = 'vfs'\ngraphroot = {images:?}\nrunroot = {images:?}\n"),
    )?;
    shell.env("HOME", home.path()).env("KUBECONFIG", home.path().join("kubeconfig"));
    shell.env("CONTAINERS_STORAGE_CONF", storage).env("no_proxy", "*");
    let started = Instant::now();
    let status = shell.status().context("cannot run bash")?;
    if labs.exists() && fs::remove_dir(&labs).is_err() {
        eprintln!("The lab is left: wladm lab --name tutorial --state-dir {} down", labs.display());
    }
    ensure!(status.success(), "{page} failed ({status})");
    eprintln!("{page} passed in {} s.", started.elapsed().as_secs());
    Ok(())
}

/// The first three bytes of `A.B.C.0/24`, as the scripts' `NET`.
fn network(text: &str) -> Result<String, &'static str> {
    let prefix =
        text.strip_suffix(".0/24").filter(|prefix| format!("{prefix}.0").parse::<Ipv4Addr>().is_ok());
    prefix.map(str::to_owned).ok_or("write it as 10.215.0.0/24")
}

fn read(root: &Path, page: &str) -> Result<String> {
    fs::read_to_string(root.join(page)).with_context(|| format!("cannot read {page}"))
}

/// The tutorial as a bash script, whose last step also runs after a failure.
fn script(page: &str) -> Result<String> {
    let mut steps = steps(page);
    let clean_up = steps.pop().context("the page has no commands")?;
    Ok(format!("clean_up() {{\n{clean_up}}}\n{PRELUDE}{}", steps.concat()))
}

/// Rejects a block without hosts, which would set up or reset the developer's machine.
pub(crate) fn host_script(page: &str) -> Result<String> {
    let mut blocks = page.split("```sh").skip(1);
    ensure!(blocks.all(|block| block.trim_start().starts_with("# On ")), "an sh block lacks `# On HOST`");
    Ok(include_str!("../hosts.sh").to_owned() + &steps(page).concat())
}

fn steps(page: &str) -> Vec<String> {
    let mut steps = Vec::new();
    let mut block = None;
    for event in Parser::new(page) {
        match (event, &mut block) {
            (Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(language))), _) if &*language == "sh" => {
                block = Some(String::new());
            }
            (Event::Text(text), Some(block)) => block.push_str(&text),
            (Event::End(TagEnd::CodeBlock), _) => steps.extend(block.take().as_deref().map(step)),
            (Event::Html(html) | Event::InlineHtml(html), _) => {
                steps.extend(html.trim().trim_end_matches("-->").strip_prefix("<!-- test: ").map(step));
            }
            _ => {}
        }
    }
    steps
}

/// Bash that prints a block and runs it.
fn step(block: &str) -> String {
    let quoted = format!("'{}'", block.trim_end().replace('\'', r"'\''"));
    let commands = match block.lines().next().and_then(|line| line.strip_prefix("# On ")) {
        Some(hosts) => hosts.split(", ").map(|host| format!("on '{host}' {quoted}")).collect(),
        None => vec![block.to_owned()],
    };
    format!("printf '\\n[%s s]\\n%s\\n' $SECONDS {quoted}\n{}\n", commands.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failure_ends_the_run_and_the_last_block_runs_regardless() {
        let page = |step: &str| {
            let blocks = ["KUBECONFIG=/nonexistent", step, "echo ran $((2))", "echo ran $((3))"];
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
    fn a_block_in_a_list_runs_on_each_of_its_hosts_and_a_comment_on_this_machine() {
        let page = "1. Text.\n\n   ```sh\n   # On a, b\n   echo 'ran' $HOST\n   ```\n\n   <!-- test: echo ran c$HOST -->\n";
        let script = format!("HOST=; on() {{ HOST=$1 bash -c \"$2\"; }}\n{}", steps(page).concat());
        let stdout = output(Command::new("bash").args(["-c", &script])).unwrap();
        assert_eq!(stdout.lines().filter_map(|line| line.strip_prefix("ran ")).collect::<String>(), "abc");
    }

    #[test]
    fn every_block_of_the_host_pages_names_its_hosts() {
        assert!(host_script("```sh\nwladm reset\n```\n").is_err());
        for page in HOST_PAGES.into_iter().chain([MIGRATION_PAGE]) {
            assert!(host_script(&read(Path::new(".."), page).unwrap()).expect(page).contains("on 'cp1'"));
        }
    }

    #[test]
    fn the_tutorials_are_valid_bash_and_the_first_has_at_most_ten_commands() {
        let pages = TUTORIALS.map(|page| read(Path::new(".."), page).unwrap());
        for page in &pages {
            output(Command::new("bash").args(["-n", "-c", &script(page).unwrap()])).unwrap();
        }
        let blocks = pages[0].split("```").filter_map(|block| block.strip_prefix("sh\n"));
        assert!((1..=10).contains(&blocks.flat_map(str::lines).count()));
    }
}
