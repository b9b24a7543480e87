//! Logs: structured, on standard error.

use clap::{Args, ValueEnum};
use tracing_subscriber::EnvFilter;

use crate::panics;

/// The format of log lines.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// One JSON object a line.
    Json,
}

/// The logging flags of every daemon, named as upstream's.
#[derive(Args, Clone, Debug)]
pub struct LogArgs {
    /// Log verbosity: 0 for warnings, 2 for info, 4 for debug, 6 for trace. RUST_LOG overrides it.
    #[arg(short = 'v', long = "v", default_value_t = 2, value_name = "LEVEL")]
    pub verbosity: u8,
    /// The format of log lines.
    #[arg(long, value_enum, default_value = "text")]
    pub logging_format: Format,
}

/// Sends `tracing` output to standard error, and makes uncontained panics abort the process.
pub fn init(args: &LogArgs) {
    let level = match args.verbosity {
        0 | 1 => "warn",
        2 | 3 => "info",
        4 | 5 => "debug",
        _ => "trace",
    };
    let quiet = "h2=warn,hyper=warn,hyper_util=warn,tonic=warn,tower=warn,rustls=warn,sled=warn";
    let filter =
        EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(format!("{level},{quiet}")));
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    match args.logging_format {
        Format::Text => lines.with_ansi(false).init(),
        Format::Json => lines.json().init(),
    }
    panics::install_hook();
}
