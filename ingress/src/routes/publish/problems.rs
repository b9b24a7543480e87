//! Records the routes' present problems, in one ConfigMap for each namespace. Unlike an event, an entry lasts exactly as
//! long as its problem. The API server shows each route's to whoever may read it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{Key, PatchKind, ReflectorEvent};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Write;
use super::exposure::NAME;
use crate::routes::cluster::{Cluster, Kind};
use crate::routes::objects::{Store, Text, changed_key};
use crate::routes::plan::{ObjectId, Scope, Warning};

/// The label that marks a record.
pub(crate) const LABEL: &str = "windlass.dev/route-problems";
const MAX_PER_OBJECT: usize = 16;
/// Half of what a ConfigMap holds.
const MAX_RECORD_BYTES: usize = 512 << 10;
/// The key of a record that lacks some objects.
const TRUNCATED: &str = "truncated";
const NAME_PREFIX: &str = "problems-";
/// A record is written whole, so each of its objects adds this to the pause after a write.
const PAUSE_PER_OBJECT: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// By an object's UID: its problems, as JSON.
type Data = BTreeMap<String, String>;

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct Record {
    data: Data,
}

/// The warnings about one object, each with the object's UID.
pub(crate) type Warnings = BTreeSet<(Text, Warning)>;

/// The present warnings, and what the leader has yet to publish of them.
#[derive(Default)]
pub(crate) struct Problems {
    warnings: BTreeMap<ObjectId, Warnings>,
    /// The warnings that have had no event yet.
    unreported: Warnings,
    /// `None` until they are listed.
    records: Option<Store<Record>>,
    /// The records that may differ from the warnings.
    stale: BTreeSet<Key>,
    /// When each record that was written lately may be written again.
    paused: BTreeMap<Key, Instant>,
}

impl Problems {
    /// Applies an event of the watch of the records.
    pub(crate) fn apply(&mut self, event: &ReflectorEvent) {
        self.records.get_or_insert_default().apply(event);
        match changed_key(event) {
            Some(key) => _ = self.stale.insert(key),
            None => self.invalidate_records(),
        }
    }

    /// Replaces the warnings of the objects in `scope`.
    pub(crate) fn update(&mut self, scope: &Scope, mut current: BTreeMap<ObjectId, Warnings>) {
        let ids = match scope {
            Scope::All => {
                self.invalidate_records();
                self.warnings.keys().chain(current.keys()).cloned().collect()
            }
            Scope::Only(ids) => ids.clone(),
        };

        for id in ids {
            let old = self.warnings.remove(&id).unwrap_or_default();
            let new = current.remove(&id).unwrap_or_default();
            if old != new {
                self.stale.insert(key_of(&id.0.namespace));
                for warning in old.difference(&new) {
                    self.unreported.remove(warning);
                }
                self.unreported.extend(new.difference(&old).cloned());
            }
            if !new.is_empty() {
                self.warnings.insert(id, new);
            }
        }
    }

    /// Makes every warning due for an event again.
    pub(crate) fn repeat_events(&mut self) {
        self.unreported = self.warnings.values().flatten().cloned().collect();
    }

    /// Takes the next warning that is due for an event.
    pub(crate) fn next_event(&mut self) -> Option<(Text, Warning)> {
        self.unreported.pop_first()
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.unreported.is_empty()
    }

    /// The writes for the records that are outdated and not paused. After a failed one, update all warnings.
    pub(crate) fn writes(&mut self, cluster: &Cluster, now: Instant) -> Vec<Write> {
        let Some(records) = &self.records else { return Vec::new() };
        self.paused.retain(|_, until| now < *until);

        let mut writes = Vec::new();
        for key in Vec::from_iter(self.stale.extract_if(.., |key| !self.paused.contains_key(key))) {
            let namespace = key.name.strip_prefix(NAME_PREFIX).unwrap_or_default();
            let objects = self.warnings.range((Key::new(namespace, ""), None)..);
            let objects = objects.take_while(|((object, _), _)| object.namespace == namespace);

            match (by_record(objects.flat_map(|(_, warnings)| warnings)).remove(&key), records.get(&key)) {
                (Some(data), present) if present.is_none_or(|record| record.body.data != data) => {
                    let metadata = json!({"namespace": NAME, "name": key.name, "labels": {LABEL: ""}});
                    let record =
                        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
                    writes.extend(Write::new(cluster, Kind::HostRecord, &key, PatchKind::Apply, &record));
                    self.paused.insert(key, now + (PAUSE_PER_OBJECT * data.len() as u32).min(MAX_PAUSE));
                }
                (None, Some(record)) => {
                    writes.extend(Write::deletion(cluster, Kind::HostRecord, &key, &record.uid))
                }
                _ => {}
            }
        }
        writes
    }

    /// When the pause of a record that may be outdated ends.
    pub(crate) fn next_write(&self) -> Option<Instant> {
        self.stale.iter().filter_map(|key| self.paused.get(key)).min().copied()
    }

    fn invalidate_records(&mut self) {
        let existing = self.records.iter().flat_map(|records| records.iter()).map(|(key, _)| key.clone());
        self.stale.extend(self.warnings.keys().map(|(key, _)| key_of(&key.namespace)).chain(existing));
    }
}

fn key_of(namespace: &str) -> Key {
    Key::new(NAME, format!("{NAME_PREFIX}{namespace}"))
}

fn by_record<'a>(warnings: impl IntoIterator<Item = &'a (Text, Warning)>) -> BTreeMap<Key, Data> {
    let mut objects = BTreeMap::<(&str, &str), Vec<&Warning>>::new();
    for (uid, warning) in warnings {
        objects.entry((&warning.key.namespace, uid)).or_default().push(warning);
    }

    let mut records = BTreeMap::<Key, (Data, usize)>::new();
    for ((namespace, uid), mut warnings) in objects {
        warnings.sort_by_key(|warning| Reverse(warning.impact));
        let problems = warnings.iter().take(MAX_PER_OBJECT).map(|Warning { reason, impact, message, .. }| {
            json!({"reason": reason, "impact": impact, "message": without_others(message, namespace)})
        });
        let text = Value::from_iter(problems).to_string();

        let (data, bytes) = records.entry(key_of(namespace)).or_default();
        *bytes += uid.len() + text.len();
        match *bytes <= MAX_RECORD_BYTES {
            true => data.insert(uid.to_owned(), text),
            false => data.insert(TRUNCATED.to_owned(), String::new()),
        };
    }
    records.into_iter().map(|(key, (data, _))| (key, data)).collect()
}

/// The message without the names of other namespaces' Ingresses and Gateways, which its reader may not be allowed to see.
fn without_others(message: &str, namespace: &str) -> String {
    let mut words = Vec::from_iter(message.split(' '));
    for at in 1..words.len() {
        let is_foreign = words[at].split_once('/').is_some_and(|(other, _)| other != namespace);
        if is_foreign && matches!(words[at - 1], "Ingress" | "Gateway") {
            words[at] = "of another namespace";
        }
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::plan::Impact;

    fn warning(namespace: &str, impact: Impact, message: &str) -> Warning {
        let key = Key::new(namespace, "web");
        Warning { kind: None, key, reason: "RuleConflict", impact, message: message.to_owned() }
    }

    #[test]
    fn a_record_has_the_gravest_problem_first_and_names_no_other_namespace() {
        let warnings = [
            warning("shop", Impact::Notice, "a path / of the Ingress shop/old"),
            warning("shop", Impact::Failure, "path \"/a\" is already served by the Ingress bank/secret"),
        ];
        let records = by_record(&warnings.map(|warning| ("uid".into(), warning)));

        let problems: Value =
            serde_json::from_str(&records[&Key::new(NAME, "problems-shop")]["uid"]).unwrap();
        assert_eq!(
            problems[0]["message"],
            "path \"/a\" is already served by the Ingress of another namespace"
        );
        assert_eq!(problems[1]["message"], "a path / of the Ingress shop/old");
    }

    #[test]
    fn a_large_record_waits_for_its_pause_and_holds_up_no_other() {
        let cluster = Cluster::default();
        let start = Instant::now();
        let mut problems = Problems::default();
        problems.apply(&ReflectorEvent::Replaced(Vec::new(), String::new()));
        let add = |problems: &mut Problems, namespace: &str, number: u32| {
            let id = (Key::new(namespace, number.to_string()), None);
            let warnings =
                Warnings::from([(number.to_string().into(), warning(namespace, Impact::Failure, ""))]);
            problems.update(&Scope::Only([id.clone()].into()), [(id, warnings)].into());
        };
        let written = |problems: &mut Problems, now| {
            Vec::from_iter(problems.writes(&cluster, now).into_iter().map(|write| write.target.name))
        };

        (0..1000).for_each(|number| add(&mut problems, "loud", number));
        assert_eq!(written(&mut problems, start), ["problems-loud"]);
        add(&mut problems, "loud", 1000);
        add(&mut problems, "quiet", 0);
        assert_eq!(written(&mut problems, start), ["problems-quiet"]);

        let due = problems.next_write().unwrap();
        assert_eq!(due - start, PAUSE_PER_OBJECT * 1000);
        assert_eq!(written(&mut problems, due), ["problems-loud"]);
        assert_eq!(std::iter::from_fn(|| problems.next_event()).count(), 1002);
    }

    #[test]
    fn a_namespace_with_too_many_problems_truncates_only_its_own_record() {
        let long = warning("loud", Impact::Failure, &"x".repeat(1000));
        let mut warnings = BTreeSet::from_iter((0..1000).map(|uid| (uid.to_string().into(), long.clone())));
        warnings.insert(("uid".into(), warning("quiet", Impact::Failure, "")));

        let records = by_record(&warnings);
        assert_eq!(Vec::from_iter(records.values().map(|data| data.contains_key(TRUNCATED))), [true, false]);
        assert!(records.values().all(|data| json!(data).to_string().len() < 1 << 20));
    }
}
