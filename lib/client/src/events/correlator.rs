//! Merges events while they wait, and decides when they are due, as client-go's `EventCorrelator`. Where that drops an
//! event, this counts it in a later write. Pure.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ObjectReference;
use tokio::time::Instant;

use super::EventType;

/// Series that wait to be written. A lane may hold as many as are still free, so it leaves space for others.
pub(super) const MAX_PENDING: usize = 10_000;
/// Summaries of single namespaces that may wait beyond [`MAX_PENDING`].
pub(super) const MAX_SUMMARIES: usize = 1_000;
/// Written series that are remembered to count their repeats. When full, the older half is forgotten.
const MAX_WRITTEN: usize = 4_096;
/// Written series are forgotten this long after their subject's last event.
const RETENTION: Duration = Duration::from_secs(600);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
const MAX_SERIES_PER_SUBJECT: usize = 128;
/// Similar events differ only in their messages, and are at most this far apart.
const SIMILAR_WITHIN: SignedDuration = SignedDuration::from_mins(10);
/// How long a combined event or a summary collects occurrences before each write.
const COMBINE_DELAY: Duration = Duration::from_secs(2);
/// Writes about one subject in a row; after that it is written once in `REFILL_PERIOD`.
const SPAM_BURST: u32 = 25;
const REFILL_PERIOD: Duration = Duration::from_secs(300);
const COMBINED: &str = "(combined from similar events)";
const SUMMARY: &str = "(summary of events about too many objects to record each)";

/// The events of one type about one object. Normal events thus use up no budget of warnings.
#[derive(Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Subject {
    /// The type and the namespace, among which the queue is fair.
    pub(super) lane: String,
    object: [Option<String>; 3],
}

impl Subject {
    /// The same object's events of the other type.
    pub(super) fn sibling(&self) -> Self {
        let (kind, namespace) = self.lane.split_once('/').unwrap_or_default();
        let other = if kind == "Normal" { EventType::Warning } else { EventType::Normal };
        Self { lane: lane(other, namespace), object: self.object.clone() }
    }
}

fn lane(kind: EventType, namespace: &str) -> String {
    format!("{kind:?}/{namespace}")
}

/// The occurrences that one Event object counts.
#[derive(Clone, Debug)]
pub(super) struct Series {
    pub(super) object: ObjectReference,
    pub(super) kind: EventType,
    pub(super) reason: String,
    pub(super) message: String,
    /// Unique among a recorder's series, since the Event is named after it.
    pub(super) first: Timestamp,
    pub(super) last: Timestamp,
    pub(super) count: i32,
    /// The count that was last handed to the writer.
    pub(super) sent: i32,
    is_combined: bool,
}

impl Series {
    /// A single occurrence.
    pub(super) fn new(
        object: ObjectReference,
        kind: EventType,
        reason: &str,
        message: String,
        when: Timestamp,
    ) -> Self {
        let reason = reason.to_owned();
        Self { object, kind, reason, message, first: when, last: when, count: 1, sent: 0, is_combined: false }
    }

    /// The Event's namespace, which is `default` for a cluster-scoped object.
    pub(super) fn namespace(&self) -> &str {
        self.object.namespace.as_deref().unwrap_or("default")
    }

    fn is_pending(&self) -> bool {
        self.count > self.sent
    }

    fn subject(&self) -> Subject {
        let ObjectReference { kind, name, uid, .. } = &self.object;
        Subject { lane: lane(self.kind, self.namespace()), object: [kind, name, uid].map(Clone::clone) }
    }

    /// This occurrence as one about a Namespace. It quotes nothing, since that may be another's namespace.
    fn summary(&self, namespace: &str) -> Self {
        let [api_version, kind, name, namespace] =
            ["v1", "Namespace", namespace, namespace].map(|text| Some(text.to_owned()));
        let object = ObjectReference { api_version, kind, name, namespace, ..Default::default() };
        Self {
            is_combined: true,
            ..Self::new(object, self.kind, &self.reason, SUMMARY.to_owned(), self.last)
        }
    }
}

/// How an event was counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// With its object and its message.
    Recorded,
    /// With its object.
    Combined,
    /// By its reason alone.
    Summarized,
}

#[derive(Debug)]
struct History {
    series: Vec<Series>,
    /// The spam filter's token bucket, as the time at which it is full again.
    full_at: Instant,
    recorded_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Correlator {
    subjects: HashMap<Arc<Subject>, History>,
    pending_by_lane: HashMap<String, usize>,
    pending: usize,
    /// All series, pending or written.
    total: usize,
    /// The `first` of the newest series.
    latest: Timestamp,
    next_expiry: Option<Instant>,
}

impl Correlator {
    pub(super) fn is_idle(&self) -> bool {
        self.pending == 0
    }

    #[cfg(test)]
    pub(super) fn size(&self) -> usize {
        self.subjects.values().map(|history| history.series.len().max(1)).sum()
    }

    /// Counts an occurrence, and returns the subject to [`Self::take`] after a delay. `None` if it has to be dropped,
    /// because [`MAX_SERIES_PER_SUBJECT`] other reasons are being summarized.
    pub(super) fn record(
        &mut self,
        event: &Series,
        now: Instant,
    ) -> Option<(Outcome, Arc<Subject>, Duration)> {
        if self.total - self.pending >= MAX_WRITTEN || self.next_expiry.is_none_or(|next| now >= next) {
            self.forget_written(now);
        }
        let pending = self.pending;
        self.add(event, |in_lane| pending + in_lane < MAX_PENDING, now)
            .or_else(|| {
                self.add(&event.summary(event.namespace()), |_| pending < MAX_PENDING + MAX_SUMMARIES, now)
            })
            .or_else(|| self.add(&event.summary("default"), |_| true, now))
    }

    /// Takes what is to be written about a subject and its sibling, in order. The error says how long the spam filter
    /// holds the subject back.
    pub(super) fn take(&mut self, subject: &Subject, now: Instant) -> Result<Vec<Series>, Duration> {
        let mut due = self.take_pending(subject, now)?;
        if !due.is_empty() {
            due.extend(self.take_pending(&subject.sibling(), now).unwrap_or_default());
        }
        due.sort_by_key(|series| if series.sent == 0 { series.first } else { series.last });
        Ok(due)
    }

    fn take_pending(&mut self, subject: &Subject, now: Instant) -> Result<Vec<Series>, Duration> {
        let Some(history) = self.subjects.get_mut(subject) else { return Ok(Vec::new()) };
        let wait = (history.full_at - now).saturating_sub(REFILL_PERIOD * (SPAM_BURST - 1));
        let mut due = Vec::new();
        for series in history.series.iter_mut().filter(|series| series.is_pending()) {
            if !wait.is_zero() {
                return Err(wait);
            }
            due.push(series.clone());
            series.sent = series.count;
            history.full_at =
                (history.full_at.max(now) + REFILL_PERIOD).min(now + REFILL_PERIOD * SPAM_BURST);
        }
        self.pending -= due.len();
        if let Some((lane, count)) = self.pending_by_lane.remove_entry(&subject.lane)
            && count > due.len()
        {
            self.pending_by_lane.insert(lane, count - due.len());
        }
        Ok(due)
    }

    /// `has_capacity` decides, from the number of series that wait in the lane, whether one more may.
    fn add(
        &mut self,
        event: &Series,
        has_capacity: impl FnOnce(usize) -> bool,
        now: Instant,
    ) -> Option<(Outcome, Arc<Subject>, Duration)> {
        let subject = Arc::new(event.subject());
        let known = self.subjects.get(&subject).map_or(&[][..], |history| &history.series);
        let (outcome, position) = classify(event, known);
        let was_pending = position.is_some_and(|at| known[at].is_pending());
        if !was_pending && !has_capacity(self.pending_by_lane.get(&subject.lane).copied().unwrap_or(0)) {
            return None;
        }
        let empty = || History { series: Vec::with_capacity(1), full_at: now, recorded_at: now };
        let History { series: all, recorded_at, .. } =
            self.subjects.entry(subject.clone()).or_insert_with(empty);
        *recorded_at = now;
        if position.is_none() {
            if all.len() == MAX_SERIES_PER_SUBJECT {
                all.remove(all.iter().position(|series| !series.is_pending())?);
                self.total -= 1;
            }
            // A coarse clock repeats itself. One that was set back is followed.
            let is_repeat = (0..1_000_000).contains(&self.latest.duration_since(event.last).as_nanos());
            self.latest = if is_repeat { self.latest + SignedDuration::from_nanos(1) } else { event.last };
            all.push(Series { first: self.latest, count: 0, ..event.clone() });
            self.total += 1;
        }
        let at = position.unwrap_or(all.len() - 1);
        let series = &mut all[at];
        (series.count, series.last) = (series.count.saturating_add(1), event.last.max(series.first));
        if outcome == Outcome::Combined {
            (series.is_combined, series.message) = (true, format!("{COMBINED}: {}", event.message));
        }
        if !was_pending && series.is_pending() {
            self.pending += 1;
            *self.pending_by_lane.entry(subject.lane.clone()).or_default() += 1;
        }
        Some((outcome, subject, if series.is_combined { COMBINE_DELAY } else { Duration::ZERO }))
    }

    fn forget_written(&mut self, now: Instant) {
        let mut max_age = RETENTION;
        if self.total - self.pending >= MAX_WRITTEN {
            let written = self.subjects.values().flat_map(|history| {
                history.series.iter().filter(|series| !series.is_pending()).map(|_| now - history.recorded_at)
            });
            max_age = max_age.min(*Vec::from_iter(written).select_nth_unstable(MAX_WRITTEN / 2).1);
        }
        self.subjects.retain(|_, history| {
            if now - history.recorded_at >= max_age {
                history.series.retain(Series::is_pending);
                history.series.shrink_to_fit();
            }
            !history.series.is_empty()
        });
        self.total = self.subjects.values().map(|history| history.series.len()).sum();
        self.next_expiry = Some(now + EXPIRY_INTERVAL);
    }
}

/// How an event is counted, and in which of its subject's series unless it begins one.
fn classify(event: &Series, known: &[Series]) -> (Outcome, Option<usize>) {
    let is_alike = |series: &Series| {
        series.reason == event.reason && series.object.field_path == event.object.field_path
    };
    let repeated = known.iter().position(|series| is_alike(series) && series.message == event.message);
    if event.is_combined {
        return (Outcome::Summarized, repeated);
    }
    let is_similar =
        |series: &Series| is_alike(series) && event.last.duration_since(series.last).abs() <= SIMILAR_WITHIN;
    let combined = known.iter().position(|series| series.is_combined && is_similar(series));
    // client-go keeps nine messages of either type. Each warning may name another field to fix.
    let max_messages = if event.kind == EventType::Normal { 9 } else { SPAM_BURST as usize };
    let is_crowded = || known.iter().filter(|series| is_similar(series)).count() >= max_messages;
    if repeated.is_none() && (combined.is_some() || is_crowded()) {
        (Outcome::Combined, combined)
    } else {
        (Outcome::Recorded, repeated)
    }
}
