//! What one node's disk holds, as its agent reports it in a Node annotation.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use defaults::path::{IMAGE_SUFFIX, IMPORTED_PREFIX};
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};
use serde_json::json;
use wladm_host::format::Format;

use super::record::{Record, entries};
use super::{STAGED, WORK_PREFIX, is_volume_name};
use crate::volumes::layout::image;

/// The annotation with the [`Report`].
pub(crate) const REPORT: &str = "windlass.dev/volumes";
/// The annotation by which a control plane asks for a new report. Its value is random.
pub(crate) const QUERY: &str = "windlass.dev/volume-query";
const FORMAT: Format = Format { name: "volume report", version: 1 };
/// A Node's annotations may have 256 KiB together.
const MAX_BYTES: usize = 192 << 10;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The [`QUERY`] that the agent had seen before it read the disk. A report out of a backup has an old one.
    pub query: String,
    /// Why the disk could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    pub volumes: BTreeMap<String, Holding>,
}

/// What a node has of one volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holding {
    /// The copy at the volume's path, which pods can use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<Contents>,
    /// The IDs of the moves that have a work directory here, each with the copy in it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub work: Vec<(u32, Option<Contents>)>,
    pub record: Record,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Contents {
    Empty,
    Files,
    /// A sized volume of this many bytes.
    Image(u64),
}

impl Report {
    /// Reads a directory of volumes. Blocks.
    pub(crate) fn scan(directory: &Path) -> Result<Self> {
        let is_dangling = |path: &Path| path.is_symlink() && !path.exists();
        ensure!(!directory.ancestors().any(is_dangling), "the disk of {} is missing", directory.display());

        let mut volumes = BTreeMap::new();
        let records = Record::collect(directory, || {
            volumes = copies(directory)?;
            Ok(volumes.keys().cloned().collect())
        });
        for (name, record) in records.with_context(|| format!("cannot read {}", directory.display()))? {
            volumes.entry(name).or_default().record = record;
        }
        Ok(Self { volumes, ..Self::default() })
    }

    pub(super) fn failed(error: String) -> Self {
        Self { error: Some(error), ..Self::default() }
    }

    pub(crate) fn encode(&self) -> String {
        let mut json = json!(self);
        json["version"] = FORMAT.version.into();
        let text = json.to_string();
        if text.len() <= MAX_BYTES || self.volumes.is_empty() {
            return text;
        }

        let error = format!("its {} volumes are too many for a report", self.volumes.len());
        Self { query: self.query.clone(), ..Self::failed(error) }.encode()
    }

    /// Also checks the names, since they end up in commands that the user is asked to run.
    pub(crate) fn decode(text: &str) -> Result<Self> {
        let report: Self = FORMAT.decode(text.as_bytes(), "its report")?;
        for (name, Holding { record, .. }) in &report.volumes {
            ensure!(is_volume_name(name) && record.has_valid_names(), "its report has an invalid name");
        }
        Ok(report)
    }

    /// Whether this move was committed here. It commits all its volumes at once, so any of their records says so.
    pub(crate) fn has_received(&self, source: &str, id: u32) -> bool {
        self.volumes.values().any(|holding| holding.record.arrivals.get(source) == Some(&id))
    }
}

impl Holding {
    /// The copies in work directories, with their moves' IDs.
    pub(crate) fn staged(&self) -> impl Iterator<Item = (u32, Contents)> {
        self.work.iter().filter_map(|(id, contents)| Some((*id, (*contents)?)))
    }
}

pub(crate) fn annotation<'a>(node: &'a Node, name: &str) -> Option<&'a str> {
    node.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

/// The volumes that the node's kubelet is creating, expanding or deleting.
pub(crate) fn ordered_volumes(node: &Node) -> impl Iterator<Item = &str> {
    let keys = node.metadata.annotations.iter().flat_map(BTreeMap::keys);
    keys.filter_map(|key| key.strip_prefix(api::local_volume::ORDER_PREFIX))
}

fn copies(directory: &Path) -> Result<BTreeMap<String, Holding>> {
    let mut found = entries(directory)?;
    found.sort();

    let mut volumes = BTreeMap::<String, Holding>::new();
    for (file, path) in found {
        let work = file.strip_prefix(WORK_PREFIX).and_then(|rest| rest.split_once('-'));
        if let Some((Ok(id), name)) = work.map(|(id, name)| (id.parse(), name)) {
            volumes.entry(name.to_owned()).or_default().work.push((id, contents(&path.join(STAGED))?));
            continue;
        }

        let name = file.strip_suffix(IMAGE_SUFFIX).or(file.strip_prefix(IMPORTED_PREFIX)).unwrap_or(&file);
        if is_volume_name(name) {
            let image = image(&directory.join(name));
            if let Some(live) = contents(if image.try_exists()? { &image } else { &path })? {
                volumes.entry(name.to_owned()).or_default().live = Some(live);
            }
        }
    }
    volumes.retain(|name, _| is_volume_name(name));
    Ok(volumes)
}

/// `None` if there is nothing, or only the mount point of a lost image.
fn contents(path: &Path) -> Result<Option<Contents>> {
    let read = path.metadata().and_then(|found| {
        Ok(if found.is_file() {
            Some(Contents::Image(found.len()))
        } else if path.read_dir()?.next().is_some() {
            Some(Contents::Files)
        } else {
            (found.mode() & 0o777 != 0).then_some(Contents::Empty)
        })
    });
    match read {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => Ok(read?),
    }
}
