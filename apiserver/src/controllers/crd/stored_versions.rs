//! Reports, in a condition of their CRD, custom resources that are stored in a version that `status.storedVersions`
//! omits. Upstream has no counterpart: it trusts whoever edits that list.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use api::json::{JsonExt, list};
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::warn;

use super::{metadata, names, resources, update};
use crate::clock;
use crate::controllers::Loopback;
use crate::controllers::retries::{self, Retries, reference};
use crate::error::Error;
use crate::registry::crd::set_condition;
use crate::registry::meta;
use crate::storage::{Cache, ChangedKeys};

const CONDITION: &str = "StorageMigrationRequired";
/// The interval between scans of a kind that has the condition. Other kinds are scanned when their CRD changes.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);
/// Objects that the condition names.
const MAX_EXAMPLES: usize = 5;

/// The objects of a kind that were left out of a storage migration.
#[derive(Default)]
struct Unmigrated {
    count: usize,
    versions: BTreeSet<String>,
    examples: Vec<Box<str>>,
}

/// The last check of a CRD.
struct Checked {
    /// What the result depended on, besides the objects. Writing the condition must not cause the next scan.
    inputs: Value,
    /// The reason of the condition that the CRD should have. It has another if the write met a conflict.
    reason: Option<&'static str>,
    rescan: Option<Instant>,
}

/// Maintains the condition until shutdown.
pub(super) async fn run(client: &Loopback, crds: &Cache) {
    let mut changes = ChangedKeys::new(crds);
    let mut retries = Retries::default();
    let mut checked = HashMap::<Box<str>, Checked>::new();
    let mut pending = BTreeSet::new();
    loop {
        let now = Instant::now();
        pending.extend(changes.take(checked.keys()));
        let due = checked.extract_if(|_, last| last.rescan.is_some_and(|due| due <= now));
        pending.extend(due.map(|(name, _)| name));

        for name in std::mem::take(&mut pending) {
            // A CRD that never changed has had one storage version.
            let Some(object) = crds.get("", &name).filter(|crd| metadata(crd)["generation"] != 1) else {
                checked.remove(&name);
                continue;
            };

            let crd = object.value();
            let reported =
                meta::condition(&crd, CONDITION, "True").map(|condition| condition["reason"].str());
            let inputs = json!([
                crd["metadata"]["uid"],
                crd["metadata"]["generation"],
                crd["status"]["storedVersions"]
            ]);
            if checked.get(&name).is_some_and(|last| last.inputs == inputs && last.reason == reported) {
                continue;
            }

            match retries.run(client, &reference(&crds.resource, &crd), report(client, crd)).await {
                Some(reason) => {
                    let rescan = reason.map(|_| Instant::now() + RESCAN_INTERVAL);
                    checked.insert(name, Checked { inputs, reason, rescan });
                }
                None => drop(pending.insert(name)),
            }
        }

        let rescan = checked.values().filter_map(|last| last.rescan).min();
        retries::wait(&[retries.next(), rescan], changes.changed()).await;
    }
}

/// Sets or removes the condition of one CRD. Returns its reason.
async fn report(client: &Loopback, mut crd: Value) -> Result<Option<&'static str>, Error> {
    if !names::is_established(&crd) {
        return Ok(None);
    }
    let Some(resource) = resources::stored(&crd) else { return Ok(None) };

    let before = crd["status"].clone();
    let mut found = Unmigrated::default();
    let scan = client.store.scan(&resource, |object| {
        let version = object.version();
        let is_recorded = before["storedVersions"].items().iter().any(|recorded| *recorded == version);
        if version != resource.version && !(is_recorded && lists(&crd, &version)) {
            found.count += 1;
            found.versions.insert(version);
            found.examples.extend((found.count <= MAX_EXAMPLES).then(|| object.key()));
        }
    });
    scan.await?;

    let (reason, message) = describe(&crd, &found);
    if found.count == 0 {
        list(&mut crd["status"], "conditions").retain(|condition| condition["type"] != CONDITION);
    } else {
        set_condition(&mut crd["status"], CONDITION, ("True", reason, &message), &clock::now());
        if crd["status"] != before {
            warn!(crd = meta::text(&crd, "name"), "{message}");
        }
    }
    if crd["status"] != before {
        update(client, &crd, "status").await?;
    }
    Ok((found.count > 0).then_some(reason))
}

fn lists(crd: &Value, version: &str) -> bool {
    crd["spec"]["versions"].items().iter().any(|listed| listed["name"] == version)
}

/// The reason and the message of the condition.
fn describe(crd: &Value, found: &Unmigrated) -> (&'static str, String) {
    let (reason, advice) = match found.versions.iter().all(|version| lists(crd, version)) {
        true => ("MigrationIncomplete", "status.storedVersions omits. Before you remove a version,"),
        false => (
            "VersionRemoved",
            "the CRD no longer lists. If fields differ between the versions, first add the old one and its conversion again. Then",
        ),
    };
    // A rewrite through another version could lose the fields that only the storage version has.
    let spec = &crd["spec"];
    let storage = spec["versions"]
        .items()
        .iter()
        .find(|version| version["storage"] == true && version["served"] == true);
    let resource =
        [Some(&spec["names"]["plural"]), storage.map(|version| &version["name"]), Some(&spec["group"])];

    let message = format!(
        "{} of the objects, such as {}, are stored in {}, which {advice} rewrite the objects from any host with \
         `kubectl get {} -A -o json | kubectl replace -f -`",
        found.count,
        found.examples.join(", "),
        Vec::from_iter(found.versions.iter().cloned()).join(", "),
        Vec::from_iter(resource.into_iter().flatten().map(JsonExt::str)).join("."),
    );
    (reason, message)
}
