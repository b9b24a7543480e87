//! The snapshotters of a host's own containerd, from whichever source configures them.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::{Containerd, edits, plan};
use crate::config::containerd::schema::IMAGES;
use crate::node::host::Host;
use crate::toml::Toml;

const DEFAULT: &str = "overlayfs";

/// The snapshotter for images, unless it is the default.
pub(super) fn chosen(host: &Host) -> Option<String> {
    text(&given(host), &format!("{IMAGES}/snapshotter")).filter(|name| name != DEFAULT)
}

/// The directory of each snapshotter that containerd or one of its handlers uses.
pub(in crate::node) fn roots(host: &Host) -> BTreeMap<String, String> {
    let Some(containerd) = Containerd::on(host) else { return BTreeMap::new() };
    let given = given(host);
    let root = |name: &str| {
        let plugin = format!("io.containerd.snapshotter.v1.{name}");
        text(&given, &format!("plugins/{plugin}/root_path"))
            .unwrap_or_else(|| format!("{}/{plugin}", containerd.root))
    };
    let names = plan::snapshotters(&given).chain(chosen(host).is_none().then_some(DEFAULT));
    names.map(|name| (name.to_owned(), root(name))).collect()
}

/// Those of [`roots`] other than the default snapshotter within containerd's own root.
pub fn custom_roots(host: &Host) -> BTreeMap<String, String> {
    let is_within =
        |root: &str| Containerd::on(host).is_some_and(|own| Path::new(root).starts_with(own.root));
    let mut roots = roots(host);
    roots.retain(|name, root| name != DEFAULT || chosen(host).is_some() || !is_within(root));
    roots
}

/// Validating or writing the configuration reports a drop-in that cannot be read.
fn given(host: &Host) -> Toml {
    plan::given(host, &edits::read_drop_ins(host).unwrap_or_default())
}

fn text(settings: &Toml, path: &str) -> Option<String> {
    settings.get(path).and_then(Value::as_str).filter(|text| !text.is_empty()).map(str::to_owned)
}
