//! `wladm support-bundle`: one archive of a host's logs, status and configuration, without secrets.

mod bundle;
mod cluster;
mod host;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use jiff::Timestamp;
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::redaction::Redactor;

use self::bundle::Bundle;

/// Timeout for each command and request.
const ITEM_TIMEOUT: Duration = Duration::from_secs(60);

/// Flags of `wladm support-bundle`.
#[derive(Args, Debug)]
pub struct SupportBundleArgs {
    /// The file to write, or its directory [default: windlass-support-NODE-TIME.tar.gz]
    #[arg(long, short, value_name = "PATH")]
    output: Option<PathBuf>,
    /// How many of the last lines of each service's log to include.
    #[arg(long, default_value_t = 10_000, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=200_000))]
    log_lines: u32,
}

/// Writes the bundle. What cannot be collected is listed in it, and is no error: the cluster may be down.
pub async fn run(args: SupportBundleArgs) -> Result<()> {
    let host = Host::open()?;
    let name =
        format!("windlass-support-{}-{}", host.machine.name, Timestamp::now().strftime("%Y%m%dT%H%M%SZ"));
    let mut path = args.output.unwrap_or_else(|| ".".into());
    ensure!(path.as_os_str() != "-", "--output needs a file");
    if path.is_dir() || path.to_string_lossy().ends_with('/') {
        path.push(format!("{name}.tar.gz"));
    }
    let path = std::path::absolute(path)?;
    let cannot_write = || format!("cannot write {}", path.display());
    let mut bundle = Bundle::create(&path, name, Redactor::for_host(&host)?).with_context(cannot_write)?;
    let mut progress = Progress::new(Timeout { timeout: ITEM_TIMEOUT.as_secs() });
    // The cluster first: its Secrets must be known before any log is added.
    cluster::collect(&host, &mut bundle, &mut progress).await.with_context(cannot_write)?;
    host::collect(&host, args.log_lines, &mut bundle, &mut progress).await.with_context(cannot_write)?;
    let missing = bundle.finish(&path).with_context(cannot_write)?;
    drop(progress);
    missing.iter().for_each(|line| eprintln!("Not collected: {line}"));
    println!("Wrote {}. It has names and addresses: read it before you share it.", path.display());
    Ok(())
}
