//! Parses the files of the manifest directory.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use wladm_host::files;

use super::directory::{Listing, digest};
use super::helm::Chart;

/// The annotation that overrides whether an object is deleted with its manifest.
pub(crate) const PRUNE: &str = "addons.windlass.dev/prune";
/// The status of a file with another extension.
pub const IGNORED: &str = "ignored: not .yaml, .yml or .json";
/// The size of all manifests, which the agent keeps in memory.
const MAX_BYTES: u64 = 32 << 20;
/// The inventory must fit a Secret.
const MAX_OBJECTS: usize = 2000;
const MAX_NAME_BYTES: usize = 253;

/// The objects of each file; `None` for a file that is not a manifest.
pub(crate) type Parsed = BTreeMap<String, Result<Option<Vec<Manifest>>>>;

/// Identifies an object in all versions of its API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ObjectId {
    pub group: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

/// One declared object.
#[derive(Debug)]
pub struct Manifest {
    /// With the namespace as written.
    pub id: ObjectId,
    pub version: String,
    /// Independent of formatting and of the order of keys.
    pub digest: String,
    pub body: Body,
}

#[derive(Debug)]
pub enum Body {
    /// JSON without a namespace.
    Object(String),
    Chart(Box<Chart>),
}

impl ObjectId {
    pub(crate) fn is_chart(&self) -> bool {
        self.group == "wladm" && self.kind == "HelmChart"
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, client::Key::new(&self.namespace, &self.name))
    }
}

impl From<ObjectId> for String {
    fn from(id: ObjectId) -> Self {
        [id.group, id.kind, id.namespace, id.name].join("/")
    }
}

impl TryFrom<String> for ObjectId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let parts = <[String; 4]>::try_from(Vec::from_iter(text.split('/').map(str::to_owned)));
        let [group, kind, namespace, name] =
            parts.map_err(|_| format!("{text:?} is not GROUP/KIND/NAMESPACE/NAME"))?;
        Ok(Self { group, kind, namespace, name })
    }
}

/// Parses all files but those of charts. A file with any error gives no object.
pub fn read_all(listing: &Listing) -> Parsed {
    let (mut bytes, mut objects) = (0, 0);
    let mut read = |name: &str, stamp: &Result<String, String>| -> Result<_> {
        stamp.as_ref().map_err(|why| anyhow!("{why}"))?;
        if ![".yaml", ".yml", ".json"].iter().any(|suffix| name.to_lowercase().ends_with(suffix)) {
            return Ok(None);
        }
        let path = listing.path(name);
        let length = path.metadata()?.len();
        ensure!(bytes + length <= MAX_BYTES, "the manifests have more than {} MiB", MAX_BYTES >> 20);
        let manifests = parse(&files::read(&path)?, path.parent().context("a file is in a directory")?)?;
        ensure!(
            objects + manifests.len() <= MAX_OBJECTS,
            "the manifests have more than {MAX_OBJECTS} objects"
        );
        (bytes, objects) = (bytes + length, objects + manifests.len());
        Ok(Some(manifests))
    };
    let files = listing.files.iter().filter(|(name, _)| !is_of_chart(listing, name));
    files.map(|(name, stamp)| (name.clone(), read(name, stamp))).collect()
}

/// Whether the directory has any files but those of charts.
pub(crate) fn has_files(listing: &Listing) -> bool {
    listing.files.keys().any(|name| !is_of_chart(listing, name))
}

/// Only a subdirectory is a chart: a stray Chart.yaml at the top must not hide, and so prune, everything.
fn is_of_chart(listing: &Listing, name: &str) -> bool {
    let mut directories = name.match_indices('/').map(|(end, _)| &name[..end]);
    name.ends_with(".tgz") || directories.any(|one| listing.files.contains_key(&format!("{one}/Chart.yaml")))
}

/// Parses a file in `directory`.
fn parse(text: &str, directory: &Path) -> Result<Vec<Manifest>> {
    // What a failed download or a power cut leaves.
    ensure!(!text.trim().is_empty(), "the file is empty; to prune its objects, remove it");
    ensure!(!text.contains('\0'), "the file has NUL bytes: it is damaged, or not UTF-8");
    let mut manifests = Vec::new();
    let documents = api::yaml::confidential::documents(text)
        .map_err(|error| anyhow!("{error}{}", input::yaml_hint(text, &error.to_string())))?;
    for (index, mut document) in documents.into_iter().enumerate() {
        let is_list = document["kind"].as_str().is_some_and(|kind| kind.ends_with("List"));
        let items =
            document.get_mut("items").filter(|_| is_list).and_then(Value::as_array_mut).map(std::mem::take);
        for object in items.unwrap_or_else(|| vec![document]) {
            manifests.push(manifest(object, directory).with_context(|| format!("document {}", index + 1))?);
        }
    }
    Ok(manifests)
}

fn manifest(mut object: Value, directory: &Path) -> Result<Manifest> {
    let api_version = object["apiVersion"].as_str().context("apiVersion is missing")?;
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let (metadata, version) = (&object["metadata"], version.to_owned());
    let id = ObjectId {
        group: group.to_owned(),
        kind: segment(&object["kind"], "kind")?,
        namespace: segment(&metadata["namespace"], "metadata.namespace")?,
        name: segment(&metadata["name"], "metadata.name")?,
    };
    ensure!(!id.kind.is_empty(), "kind is missing");
    ensure!(!id.name.is_empty(), "metadata.name is missing");
    let annotations = &metadata["annotations"];
    ensure!(annotations.is_null() || annotations.is_object(), "metadata.annotations must be a map");
    let prune = &annotations[PRUNE];
    ensure!(
        prune.is_null() || prune == "true" || prune == "false",
        "{PRUNE} must be \"true\" or \"false\", in quotes"
    );
    // The server's fields, as `kubectl get` prints them, would fail every later apply.
    let dropped = ["namespace", "resourceVersion", "uid", "managedFields", "creationTimestamp", "generation"];
    object["metadata"]
        .as_object_mut()
        .expect("it has a name")
        .retain(|key, _| !dropped.contains(&key.as_str()));
    object.sort_all_objects();
    let json = object.to_string();
    if !id.is_chart() {
        return Ok(Manifest { id, version, digest: digest(&json), body: Body::Object(json) });
    }
    ensure!(version == "v1", "a HelmChart has the apiVersion wladm/v1");
    let chart = Chart::parse(&id, &object, directory)?;
    Ok(Manifest {
        id,
        version,
        digest: digest(json + &chart.content_digest()?),
        body: Body::Chart(Box::new(chart)),
    })
}

/// A field that becomes part of a request's path; empty if it is absent.
fn segment(value: &Value, field: &str) -> Result<String> {
    let is_valid = |text: &str| {
        text.len() <= MAX_NAME_BYTES && !text.contains(['/', '%']) && ![".", ".."].contains(&text)
    };
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) if is_valid(text) => Ok(text.clone()),
        Value::String(_) => bail!("{field} is not a valid name"),
        _ => bail!("{field} must be a string"),
    }
}
