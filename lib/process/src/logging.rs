//! Logs: structured, on standard error.

use std::io::{self, Write};
use std::os::fd::AsFd;

use clap::{Args, ValueEnum};
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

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
    let stream = std::env::var("JOURNAL_STREAM").ok();
    let is_journal = stream.is_some_and(|stream| is_stream(&stream, io::stderr()));
    let lines = lines.with_writer(Lines { format, is_journal, open: io::stderr });
    match format {
        Format::Text => lines.with_ansi(false).init(),
        Format::Json => lines.json().init(),
    }
    panics::install_hook();
}

/// Whether `file` is the one that systemd names in `JOURNAL_STREAM`. Children inherit the variable without the stream.
fn is_stream(stream: &str, file: impl AsFd) -> bool {
    nix::sys::stat::fstat(file).is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Makes the writer of each event.
struct Lines<F> {
    format: Format,
    is_journal: bool,
    open: F,
}

impl<W: Write, F: Fn() -> W> MakeWriter<'_> for Lines<F> {
    type Writer = Escaping<W>;

    fn make_writer(&self) -> Escaping<W> {
        Escaping { format: self.format, priority: "", out: (self.open)() }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Escaping<W> {
        // The prefixes of sd-daemon(3). A line without one has the priority "info".
        let priority = match *event.level() {
            _ if !self.is_journal => "",
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "",
            _ => "<7>",
        };
        Escaping { priority, ..self.make_writer() }
    }
}

/// Keeps the text of an object or a peer from forging a log line, or controlling the reader's terminal. The formatter
/// writes each event at once.
struct Escaping<W> {
    format: Format,
    priority: &'static str,
    out: W,
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = match self.format {
            Format::Text => terminal::escape_line(&text) + "\n",
            Format::Json => terminal::escape_json(&text),
        };
        self.out.write_all([self.priority, &line].concat().as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn only_the_journal_gets_priorities() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let metadata = file.as_file().metadata().unwrap();
        let stream = format!("{}:{}", metadata.dev(), metadata.ino());
        assert!(is_stream(&stream, &file) && !is_stream(&stream, io::stderr()));

        for (is_journal, expected) in
            [(true, "<3>ERROR e\n<4> WARN w\n INFO i\n"), (false, "ERROR e\n WARN w\n INFO i\n")]
        {
            let path = file.path().to_owned();
            file.as_file().set_len(0).unwrap();
            let open = move || File::options().append(true).open(&path).unwrap();
            let lines = tracing_subscriber::fmt().with_ansi(false).without_time().with_target(false);
            let subscriber = lines.with_writer(Lines { format: Format::Text, is_journal, open }).finish();

            tracing::subscriber::with_default(subscriber, || {
                tracing::error!("e");
                tracing::warn!("w");
                tracing::info!("i");
            });
            assert_eq!(std::fs::read_to_string(&file).unwrap(), expected);
        }
    }

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let hostile = "a\nERROR forged\r\x1b[2J\u{9b}";
        for format in [Format::Text, Format::Json] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let path = file.path().to_owned();
            let writer = Lines { format, is_journal: false, open: move || File::create(&path).unwrap() };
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
