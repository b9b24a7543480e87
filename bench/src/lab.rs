//! A lab of the benchmark's own, made with wladm.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::Value;

use crate::contest::alternate;
use crate::servers::until_signal;
use crate::table::Table;

const COLUMNS: [&str; 2] = ["Windlass", "peer"];

/// The name and value of each thing that one round measured.
pub(crate) type Measurements = Vec<(String, f64)>;

/// The binaries to compare on labs. Needs root.
#[derive(Args, Clone, Debug)]
#[group(id = "lab")]
pub(crate) struct Flags {
    /// Directory of the Windlass binaries, including wladm.
    #[arg(long, default_value = "target/release")]
    pub(crate) ours: PathBuf,
    /// Directory of scripts that have the Windlass binaries' names and run the peer's: see docs/reference/compatibility.md.
    #[arg(long)]
    peer: Option<PathBuf>,
    /// The subnet of the lab, which is isolated.
    #[arg(long, default_value = "10.214.0.0/24")]
    subnet: String,
    /// Number of rounds; the median is reported.
    #[arg(long, default_value_t = 3)]
    pub(crate) rounds: usize,
}

/// Measures Windlass and the peer in turn, each time on a new lab below `directory`, and prints the table.
pub(crate) async fn compare(
    flags: &Flags,
    directory: &Path,
    measure: impl AsyncFn(&Lab) -> Result<Measurements>,
) -> Result<()> {
    let wladm = flags.ours.join("wladm").canonicalize().context("--ours has no wladm")?;
    let peers: Vec<_> = [&flags.ours].into_iter().chain(&flags.peer).collect();
    let mut table = Table::default();
    for column in alternate(flags.rounds, flags.peer.is_some()) {
        let programs = peers[column].canonicalize().with_context(|| peers[column].display().to_string())?;
        let (programs, subnet) = (format!("--programs={}", programs.display()), flags.subnet.clone());
        let lab =
            Lab { wladm: wladm.clone(), state: tempfile::tempdir_in(directory)?.keep(), programs, subnet };
        let measured = until_signal(measure(&lab)).await;
        lab.stop()?;
        // Not recursive, and `down` may have removed it.
        let _ = std::fs::remove_dir(&lab.state);
        for (name, value) in measured? {
            eprintln!("{name}: {} {value:.2}", COLUMNS[column]);
            table.add(&name, column, value);
        }
    }
    table.print(&COLUMNS[..peers.len()]);
    Ok(())
}

/// A lab that is not up yet.
pub(crate) struct Lab {
    wladm: PathBuf,
    state: PathBuf,
    /// The flag that names the binaries under test.
    programs: String,
    subnet: String,
}

impl Lab {
    /// Starts the hosts `cp1` and `worker1`, without a cluster.
    pub(crate) fn start_hosts(&self) -> Result<()> {
        self.run(&["up", "--empty", "--isolated", "--workers=1", "--subnet", &self.subnet]).map(drop)
    }

    /// Runs `wladm init` or `wladm join` on a host, and returns what it printed.
    pub(crate) fn set_up(&self, host: &str, command: &[&str]) -> Result<String> {
        // The final checks probe scheduler and controller manager over plain HTTP, which upstream's do not serve.
        let flags = [&self.programs, "--skip-checks"];
        self.run(&[&["exec", host, "--", &self.wladm.to_string_lossy()], command, &flags].concat())
    }

    /// Bind-mounts a directory of this machine on a host, until the lab goes down.
    pub(crate) fn mount(&self, host: &str, source: &Path, target: &str) -> Result<()> {
        self.run(&[
            "exec",
            host,
            "--",
            "mount",
            "-o",
            "bind,X-mount.mkdir",
            &source.to_string_lossy(),
            target,
        ])
        .map(drop)
    }

    /// Starts a cluster of `cp1` and this many workers.
    pub(crate) fn start_cluster(&self, workers: u8, kubeconfig: &Path) -> Result<()> {
        let workers = format!("--workers={workers}");
        let kubeconfig = format!("--kubeconfig={}", kubeconfig.display());
        self.run(&["up", "--isolated", &workers, "--subnet", &self.subnet, &self.programs, &kubeconfig])
            .map(drop)
    }

    /// Starts a cluster of `cp1` to `cp3` and `worker1`, and returns its virtual IP.
    pub(crate) fn start_ha_cluster(&self, kubeconfig: &Path) -> Result<String> {
        let address =
            format!("{}.100", self.subnet.strip_suffix(".0/24").context("--subnet must be A.B.C.0/24")?);
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, format!("apiVersion: wladm/v1\nkind: ClusterConfig\nvirtualIP: {address}\n"))?;
        let config = format!("--config={}", file.path().display());
        let kubeconfig = format!("--kubeconfig={}", kubeconfig.display());
        let hosts = ["up", "--isolated", "--control-planes=3", "--workers=1"];
        self.run(&[&hosts[..], &["--subnet", &self.subnet, &self.programs, &config, &kubeconfig]].concat())?;
        Ok(address)
    }

    /// Removes all hosts. The lab can be started again.
    pub(crate) fn stop(&self) -> Result<()> {
        self.run(&["down"]).map(drop)
    }

    /// Runs a script on a host, with wladm and wlctl in its PATH.
    pub(crate) fn shell(&self, host: &str, script: &str) -> Result<String> {
        let path = self.wladm.with_file_name("");
        let script = format!("export PATH=\"$0:$PATH\" KUBECONFIG=/etc/windlass/admin.conf; {script}");
        self.run(&["exec", host, "--", "sh", "-ec", &script, &path.to_string_lossy()])
    }

    /// Runs `wladm lab node VERB HOST`.
    pub(crate) fn node(&self, verb: &str, host: &str) -> Result<()> {
        self.run(&["node", verb, host]).map(drop)
    }

    /// The PID of a service on a host.
    pub(crate) fn pid(&self, host: &str, service: &str) -> Result<u32> {
        fn named<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
            list.as_array()?.iter().find(|one| one["name"] == name)
        }
        let status: Value = serde_json::from_str(&self.run(&["status", "-o", "json"])?)?;
        let pid = named(&status, host).and_then(|host| named(&host["services"], service)?["pid"].as_u64());
        Ok(u32::try_from(pid.with_context(|| format!("{service} does not run on {host}"))?)?)
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.wladm);
        let output =
            command.args(["lab", "--name=bench", "--state-dir"]).arg(&self.state).args(arguments).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8(output.stdout)?)
    }
}
