//! The access log: a line of JSON for each request, written by a thread of its own.

use std::io::{self, BufWriter, Write};
use std::net::{IpAddr, SocketAddr};

use prometheus::IntCounter;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

/// The most lines that wait to be written. Further ones are dropped: a slow log must not slow requests.
const MAX_QUEUED_LINES: usize = 4096;
/// The most bytes of a client-controlled field.
const MAX_FIELD: usize = 1024;

/// One request. The query is left out, as it often holds credentials.
#[derive(Debug, Default, Serialize)]
pub(super) struct Line {
    pub(super) time: Option<jiff::Timestamp>,
    pub(super) client: Option<IpAddr>,
    pub(super) method: String,
    pub(super) scheme: &'static str,
    pub(super) host: String,
    pub(super) path: String,
    pub(super) protocol: String,
    pub(super) user_agent: String,
    pub(super) status: u16,
    pub(super) bytes: u64,
    pub(super) duration_ms: f64,
    pub(super) route: Option<String>,
    pub(super) upstream: Option<String>,
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) attempts: u8,
    pub(super) error: Option<&'static str>,
}

#[derive(Debug)]
pub(super) struct AccessLog {
    queue: mpsc::Sender<Message>,
    dropped: IntCounter,
}

#[derive(Debug)]
enum Message {
    Line(Box<Line>),
    /// Dropped once everything before it is written.
    Flush(oneshot::Sender<()>),
}

impl AccessLog {
    /// Starts the writer thread, which ends when the log is dropped.
    pub(super) fn start(output: Box<dyn Write + Send>, dropped: IntCounter) -> io::Result<Self> {
        let (queue, messages) = mpsc::channel(MAX_QUEUED_LINES);
        let failed = dropped.clone();
        let write = move || write(messages, BufWriter::new(output), &failed);
        std::thread::Builder::new().name("access-log".to_owned()).spawn(write)?;
        Ok(Self { queue, dropped })
    }

    pub(super) fn push(&self, line: Box<Line>) {
        if self.queue.try_send(Message::Line(line)).is_err() {
            self.dropped.inc();
        }
    }

    /// Waits until all lines so far are written.
    pub(super) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.queue.send(Message::Flush(done)).await.is_ok() {
            let _ = flushed.await;
        }
    }
}

/// Text from a client, cut to a bounded length.
pub(super) fn field(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(MAX_FIELD)]).into_owned()
}

fn write(mut messages: mpsc::Receiver<Message>, mut output: impl Write, dropped: &IntCounter) {
    while let Some(message) = messages.blocking_recv() {
        match message {
            Message::Line(line) => {
                let mut text = serde_json::to_vec(&line).expect("a line has only strings and numbers");
                text.push(b'\n');
                let written = output.write_all(&text);
                if written.and_then(|()| if messages.is_empty() { output.flush() } else { Ok(()) }).is_err() {
                    dropped.inc();
                }
            }
            Message::Flush(done) => {
                let _ = output.flush();
                drop(done);
            }
        }
    }
}
