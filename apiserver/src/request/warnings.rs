//! The warnings, audit annotations and wait time that a request collects.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{HeaderMap, HeaderValue, header};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The limit on warnings per request.
const MAX_WARNINGS: usize = 256;
/// Characters of all warnings together. Beyond that each is cut to [`MAX_TRUNCATED_CHARACTERS`], as upstream does.
const MAX_WARNING_CHARACTERS: usize = 4 << 10;
const MAX_TRUNCATED_CHARACTERS: usize = 256;
/// Bytes of `Warning` headers, counted as HTTP/2 does. Clients close a connection on 16 KiB of headers.
const MAX_HEADER_BYTES: usize = 14 << 10;
const HEADER_OVERHEAD: usize = 32 + "warning".len();

/// Collects a request's warnings, audit annotations, wait time, deadline and termination.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    texts: Mutex<Vec<String>>,
    annotations: Mutex<BTreeMap<String, String>>,
    waited: Mutex<Duration>,
    deadline: OnceLock<Instant>,
    is_terminated: AtomicBool,
}

impl Warnings {
    /// Adds a warning, unless it is a duplicate or over the limit.
    pub(crate) fn add(&self, text: impl Into<String>) {
        let mut text = text.into();
        truncate(&mut text, MAX_WARNING_CHARACTERS + 1);
        let mut all = self.texts.lock();
        if all.len() < MAX_WARNINGS && !all.contains(&text) {
            all.push(text);
        }
    }

    /// Adds a strict decoding error as a warning. A YAML error yields one per line.
    pub(crate) fn add_decoding_error(&self, problem: &str) {
        match problem.split_once("yaml: unmarshal errors:\n") {
            Some((_, lines)) => lines.lines().for_each(|line| self.add(line.trim_start())),
            None => self.add(problem),
        }
    }

    /// Removes and returns the warnings.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.texts.lock())
    }

    /// Moves the warnings into `Warning` headers (RFC 7234, 5.5).
    pub(crate) fn set_headers(&self, headers: &mut HeaderMap) {
        let mut bytes = 0;
        for warning in truncate_all(self.take()) {
            let quoted = warning.replace(char::is_control, "").replace('\\', "\\\\").replace('"', "\\\"");
            if let Ok(value) = HeaderValue::from_str(&format!("299 - \"{quoted}\"")) {
                bytes += value.len() + HEADER_OVERHEAD;
                if bytes > MAX_HEADER_BYTES {
                    return;
                }
                headers.append(header::WARNING, value);
            }
        }
    }

    /// Moves the warnings, annotations and wait time to another collection.
    pub(crate) fn move_into(&self, other: &Self) {
        self.take().into_iter().for_each(|text| other.add(text));
        other.annotations.lock().append(&mut self.annotations.lock());
        other.add_wait_time(self.waited());
    }

    /// Adds time spent waiting for webhooks or in a queue, which the SLI latency excludes.
    pub(crate) fn add_wait_time(&self, time: Duration) {
        *self.waited.lock() += time;
    }

    /// Sets when the request times out.
    pub(crate) fn set_deadline(&self, deadline: Instant) {
        self.deadline.get_or_init(|| deadline);
    }

    /// The time until the request's deadline, if it has one.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        self.deadline.get().map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Marks the request as terminated by overload or timeout.
    pub(crate) fn terminate(&self) {
        self.is_terminated.store(true, Ordering::Relaxed);
    }

    /// Whether [`Warnings::terminate`] was called.
    pub(crate) fn is_terminated(&self) -> bool {
        self.is_terminated.load(Ordering::Relaxed)
    }

    /// The total wait time.
    pub(crate) fn waited(&self) -> Duration {
        *self.waited.lock()
    }

    /// Adds an audit annotation; `key` is prefixed with the plugin's name.
    pub(crate) fn annotate(&self, key: impl Into<String>, value: impl Into<String>) {
        self.annotations.lock().insert(key.into(), value.into());
    }

    /// Whether the request has this audit annotation.
    pub(crate) fn has_annotation(&self, key: &str) -> bool {
        self.annotations.lock().contains_key(key)
    }

    /// Removes and returns the audit annotations.
    pub(crate) fn take_annotations(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.annotations.lock())
    }
}

/// Over the total limit, truncates each warning, and drops later ones once the truncated ones reach it.
fn truncate_all(mut warnings: Vec<String>) -> Vec<String> {
    let mut total = 0;
    let exceeds = |warning: &String| {
        total += warning.chars().count();
        total > MAX_WARNING_CHARACTERS
    };
    let Some(last) = warnings.iter().position(exceeds) else { return warnings };
    let (mut at, mut total) = (0, 0);
    warnings.retain_mut(|warning| {
        let is_kept = at <= last || total < MAX_WARNING_CHARACTERS;
        truncate(warning, MAX_TRUNCATED_CHARACTERS);
        (at, total) = (at + 1, total + warning.chars().count());
        is_kept
    });
    warnings
}

fn truncate(text: &mut String, characters: usize) {
    if let Some((end, _)) = text.char_indices().nth(characters) {
        text.truncate(end);
        text.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_warnings_are_truncated_as_upstream_does() {
        let shown = |count: usize, length: usize| {
            let (warnings, mut headers) = (Warnings::default(), HeaderMap::new());
            (0..count).for_each(|at| warnings.add(format!("{at:x<length$}")));
            warnings.set_headers(&mut headers);
            headers.values().map(|value| value.len() - r#"299 - """#.len()).collect::<Vec<_>>()
        };
        assert_eq!(shown(1, 4096), [4096]);
        assert_eq!(shown(1, 60_000), [256]);
        assert_eq!(shown(100, 1000), [256; 16]);
    }
}
