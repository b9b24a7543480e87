//! The host's part of a support bundle: configuration, the output of commands, and logs.

use std::process::Stdio;

use anyhow::Result;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use wladm_host::command::spawn_error;
use wladm_host::node::host::Host;
use wladm_host::node::services;
use wladm_host::node::supervisor::{Supervisor, lab};
use wladm_host::progress::Progress;

use super::bundle::Bundle;

/// The most that is kept of a command's standard output, and of its standard error.
const MAX_OUTPUT_BYTES: u64 = 64 << 20;

/// Each file, and the command that fills it. Process lists are left out: pods' arguments may hold secrets.
const COMMANDS: [(&str, &str); 12] = [
    ("version.txt", "wladm --version"),
    ("status.txt", "wladm status"),
    ("certificates.txt", "wladm certs check"),
    ("host/os.txt", "cat /proc/version /etc/os-release"),
    ("host/resources.txt", "cat /proc/loadavg /proc/meminfo"),
    ("host/disks.txt", "df --local --human-readable --output"),
    ("host/resolv.conf", "cat /etc/resolv.conf"),
    ("host/addresses.txt", "ip -statistics address"),
    ("host/routes.txt", "ip route show table all"),
    ("host/rules.txt", "ip rule"),
    ("host/sockets.txt", "ss --listening --numeric --tcp --udp"),
    ("host/nftables.txt", "nft list ruleset"),
];
const CONTROL_PLANE_COMMANDS: [(&str, &str); 2] =
    [("store.txt", "wladm store status"), ("revocations.txt", "wladm certs revoked")];

/// Adds the host's files.
pub(super) async fn collect(
    host: &Host,
    log_lines: u32,
    bundle: &mut Bundle,
    progress: &mut Progress,
) -> Result<()> {
    let mut config = host.cluster.config.clone();
    config.remove_secrets();
    bundle.add("config.yaml", config.to_yaml())?;
    let installed = bundle.or_missing("services.json", host.supervisor.installed());
    if let Some(installed) = &installed {
        bundle.add("services.json", Ok(serde_json::to_string_pretty(installed)?))?;
    }
    let more = CONTROL_PLANE_COMMANDS.into_iter().filter(|_| host.machine.control_plane);
    for (file, line) in COMMANDS.into_iter().chain(more) {
        bundle.add(file, progress.step("Examining this host", output(line)).await)?;
    }
    for name in installed.unwrap_or_else(|| services::desired(host)).into_iter().map(|service| service.name) {
        let line = match host.supervisor {
            Supervisor::Systemd => {
                format!("journalctl --output=short-iso --lines={log_lines} --unit=windlass-{name}")
            }
            Supervisor::Lab => format!("tail -n {log_lines} {}/{name}.log", lab::LOGS),
        };
        bundle.add(&format!("logs/{name}.log"), progress.step("Reading the logs", output(&line)).await)?;
    }
    Ok(())
}

/// Runs a command line, and returns all that it prints, also if it fails. Cancelling kills it.
async fn output(line: &str) -> Result<String> {
    let (binary, arguments) = line.split_once(' ').unwrap_or((line, ""));
    let mut child = Command::new(if binary == "wladm" { std::env::current_exe()? } else { binary.into() })
        .args(arguments.split_whitespace())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| spawn_error(binary, error))?;
    let (stdout, stderr) = tokio::try_join!(read(child.stdout.take()), read(child.stderr.take()))?;
    let status = child.wait().await?;
    Ok(if status.success() { stdout + &stderr } else { format!("{stdout}{stderr}`{line}`: {status}\n") })
}

async fn read(pipe: Option<impl AsyncReadExt + Unpin>) -> Result<String> {
    let (mut pipe, mut bytes) = (pipe.expect("the stream is piped").take(MAX_OUTPUT_BYTES), Vec::new());
    pipe.read_to_end(&mut bytes).await?;
    if pipe.limit() == 0 {
        // The redactor would not recognize half of a secret.
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').unwrap_or(0));
        bytes.extend(b"\n[truncated]\n");
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
