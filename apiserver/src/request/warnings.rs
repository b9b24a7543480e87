//! What a request gathers besides its response.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{HeaderMap, HeaderValue, header};
use parking_lot::Mutex;

/// Warnings of one request.
const WARNINGS_MAX: usize = 256;

/// Gathered on a request's way: warnings for the client, annotations for the audit log, and what became of it.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    texts: Mutex<Vec<String>>,
    annotations: Mutex<BTreeMap<String, String>>,
    waited: Mutex<Duration>,
    is_terminated: AtomicBool,
}

impl Warnings {
    /// Adds one, unless it was given already or there are too many.
    pub(crate) fn add(&self, text: impl Into<String>) {
        let text = text.into();
        let mut all = self.texts.lock();
        if all.len() < WARNINGS_MAX && !all.contains(&text) {
            all.push(text);
        }
    }

    /// Adds what is wrong with a body that is taken all the same. Errors of YAML come together, a line each.
    pub(crate) fn add_decoding_error(&self, problem: &str) {
        match problem.split_once("yaml: unmarshal errors:\n") {
            Some((_, lines)) => lines.lines().for_each(|line| self.add(line.trim_start())),
            None => self.add(problem),
        }
    }

    /// Empties the collection.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.texts.lock())
    }

    /// The same, into `Warning` headers (RFC 7234, 5.5).
    pub(crate) fn show(&self, headers: &mut HeaderMap) {
        for warning in self.take() {
            let quoted = warning.replace(char::is_control, "").replace('\\', "\\\\").replace('"', "\\\"");
            if let Ok(value) = HeaderValue::from_str(&format!("299 - \"{quoted}\"")) {
                headers.append(header::WARNING, value);
            }
        }
    }

    /// Hands everything over to another collection.
    pub(crate) fn pour_into(&self, other: &Self) {
        self.take().into_iter().for_each(|text| other.add(text));
        other.annotations.lock().append(&mut self.annotations.lock());
        other.wait(self.waited());
    }

    /// Adds what was spent waiting for others: webhooks, or the request's turn.
    pub(crate) fn wait(&self, time: Duration) {
        *self.waited.lock() += time;
    }

    /// The server breaks the request off, as it has too much to do or has no more time for it.
    pub(crate) fn terminate(&self) {
        self.is_terminated.store(true, Ordering::Relaxed);
    }

    /// Whether [`Warnings::terminate`] was called.
    pub(crate) fn is_terminated(&self) -> bool {
        self.is_terminated.load(Ordering::Relaxed)
    }

    /// All waiting together.
    pub(crate) fn waited(&self) -> Duration {
        *self.waited.lock()
    }

    /// Notes something for the audit log; `key` begins with the name of whoever does.
    pub(crate) fn annotate(&self, key: impl Into<String>, value: impl Into<String>) {
        self.annotations.lock().insert(key.into(), value.into());
    }

    /// Empties the notes.
    pub(crate) fn take_annotations(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.annotations.lock())
    }
}
