//! Logs: structured, on standard error.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use tracing_subscriber::EnvFilter;

use crate::{panics, terminal};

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
    let format = args.logging_format;
    let lines = tracing_subscriber::fmt().with_env_filter(filter);
    let lines = lines.with_writer(move || Escaping { format, out: io::stderr() });
    match format {
        Format::Text => lines.with_ansi(false).init(),
        Format::Json => lines.json().init(),
    }
    panics::install_hook();
}

/// Keeps the text of an object or a peer from forging a log line, or controlling the reader's terminal. The formatter
/// writes each event at once.
struct Escaping<W> {
    format: Format,
    out: W,
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = match self.format {
            Format::Text => terminal::escape_line(&text) + "\n",
            Format::Json => terminal::escape_json(&text),
        };
        self.out.write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let hostile = "a\nERROR forged\r\x1b[2J\u{9b}";
        for format in [Format::Text, Format::Json] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let path = file.path().to_owned();
            let writer = move || Escaping { format, out: File::create(&path).unwrap() };
            let lines = tracing_subscriber::fmt().with_ansi(false).with_writer(writer);
            let log = || tracing::warn!(name = %hostile, "{hostile}");
            match format {
                Format::Text => tracing::subscriber::with_default(lines.finish(), log),
                Format::Json => tracing::subscriber::with_default(lines.json().finish(), log),
            }

            let text = std::fs::read_to_string(&file).unwrap();
            assert!(!text.strip_suffix('\n').unwrap().contains(char::is_control), "{text:?}");
            if let Format::Json = format {
                assert_eq!(
                    serde_json::from_str::<serde_json::Value>(&text).unwrap()["fields"]["name"],
                    hostile
                );
            }
        }
    }
}
