//! An empty cluster of two lab hosts: how soon it is ready, and what it costs while nothing happens.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::Value;

use crate::cost;
use crate::table::Table;

/// A name for the sum, the host, and its services. The container runtime is the same for all and is left out.
const GROUPS: [(&str, &str, &[&str]); 2] = [
    ("control plane", "cp1", &["store", "apiserver", "scheduler", "controller-manager"]),
    ("worker", "worker1", &["kubelet", "proxy", "agent"]),
];

/// What to compare, and how thoroughly. Needs root.
#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    /// The directory of our binaries, wladm among them.
    #[arg(long, default_value = "target/release")]
    ours: PathBuf,
    /// A directory of scripts under our binaries' names that run the peer's: see docs/compatibility.md.
    #[arg(long)]
    peer: Option<PathBuf>,
    /// The subnet of the lab, which is isolated.
    #[arg(long, default_value = "10.214.0.0/24")]
    subnet: String,
    /// Rounds, of which the median counts.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Seconds of idling. Processor time is that of their second half, memory that at their end.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(2..))]
    seconds: u64,
}

/// Measures all in turns and prints the table.
pub(crate) fn run(flags: &Flags) -> Result<()> {
    let wladm = flags.ours.join("wladm").canonicalize().context("--ours has no wladm")?;
    let peers: Vec<_> = [&flags.ours].into_iter().chain(&flags.peer).collect();
    let mut table = Table::default();
    for _ in 0..flags.rounds {
        for (place, programs) in peers.iter().enumerate() {
            let lab = Lab { wladm: wladm.clone(), state: tempfile::tempdir()?.keep() };
            let measured = measure(&lab, flags, &programs.canonicalize()?);
            lab.run(&["down"])?;
            // Not recursive, and `down` may have removed it.
            let _ = std::fs::remove_dir(&lab.state);
            measured?.iter().for_each(|(name, figure)| table.add(name, place, *figure));
        }
    }
    table.print(&["Windlass", "peer"][..peers.len()]);
    Ok(())
}

fn measure(lab: &Lab, flags: &Flags, programs: &Path) -> Result<Vec<(String, f64)>> {
    lab.run(&["up", "--empty", "--isolated", "--workers=1", "--subnet", &flags.subnet])?;
    let (wladm, programs) = (lab.wladm.to_string_lossy(), format!("--programs={}", programs.display()));
    let on = |host: &str, command: &[&str]| {
        let begun = Instant::now();
        let output = lab.run(&[&["exec", host, "--", &wladm], command, &[&programs]].concat())?;
        Ok::<_, anyhow::Error>((output, begun.elapsed().as_secs_f64()))
    };
    let (printed, init) = on("cp1", &["init"])?;
    let join =
        printed.lines().find_map(|line| line.trim().strip_prefix("wladm ")).context("no join command")?;
    let (_, join) = on("worker1", &join.split(' ').collect::<Vec<_>>())?;
    let mut figures = vec![("init to Ready, s".to_owned(), init), ("join to Ready, s".to_owned(), join)];

    let half = Duration::from_secs(flags.seconds) / 2;
    std::thread::sleep(half);
    let groups = lab.pids()?;
    let used = |pids: &[u32]| pids.iter().map(|pid| cost::cpu_seconds(*pid)).sum::<Result<f64>>();
    let before = groups.iter().map(|pids| used(pids)).collect::<Result<Vec<_>>>()?;
    std::thread::sleep(half);
    for (((group, _, services), pids), before) in GROUPS.iter().zip(&groups).zip(before) {
        let memory = pids.iter().map(|pid| cost::memory(*pid)).collect::<Result<Vec<_>>>()?;
        let cpu = (used(pids)? - before) / half.as_secs_f64() * 1e3;
        figures.push((format!("{group}, MiB"), memory.iter().sum()));
        figures.extend(services.iter().map(|service| format!("of which {service}")).zip(memory));
        figures.push((format!("{group}, millicores"), cpu));
    }
    Ok(figures)
}

struct Lab {
    wladm: PathBuf,
    state: PathBuf,
}

impl Lab {
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.wladm);
        let output =
            command.args(["lab", "--name=bench", "--state-dir"]).arg(&self.state).args(arguments).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8(output.stdout)?)
    }

    /// The processes of each of [`GROUPS`].
    fn pids(&self) -> Result<Vec<Vec<u32>>> {
        fn named<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
            list.as_array()?.iter().find(|one| one["name"] == name)
        }
        let status: Value = serde_json::from_str(&self.run(&["status", "-o", "json"])?)?;
        let pid = |host: &str, service: &str| {
            let pid =
                named(&status, host).and_then(|host| named(&host["services"], service)?["pid"].as_u64());
            Ok(u32::try_from(pid.with_context(|| format!("{service} does not run on {host}"))?)?)
        };
        GROUPS.iter().map(|(_, host, services)| services.iter().map(|one| pid(host, one)).collect()).collect()
    }
}
