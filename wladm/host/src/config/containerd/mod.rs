//! The `containerd` section. See docs/install/container-runtime.md.

pub(crate) mod schema;

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use self::schema::{DEFAULT_RUNTIME, IMAGES, RUNC_SHIM, RUNTIME, RUNTIMES};
use super::is_default;
use crate::network::is_dns_name;
use crate::text::Text;
use crate::toml::{Toml, dotted};

/// How wladm sets up a host's containerd. Only the fields that are set are serialized.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ContainerdConfig {
    /// Runtime handlers by name.
    #[serde(skip_serializing_if = "is_default")]
    pub runtimes: BTreeMap<String, Handler>,
    /// Whether known runtimes that a host has installed become handlers; true if unset.
    #[serde(skip_serializing_if = "is_default")]
    pub discover_runtimes: Option<bool>,
    /// The handler of pods without a RuntimeClass.
    #[serde(skip_serializing_if = "is_default")]
    pub default_runtime: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub snapshotter: Option<String>,
    /// Whether containerd resolves CDI devices; if unset, true where it can.
    #[serde(skip_serializing_if = "is_default")]
    pub cdi: Option<bool>,
    /// Whether the built-in pod network uses /etc/cni/net.d and /opt/cni/bin, where meta-plugins install themselves.
    #[serde(rename = "sharedCNIDirectory", skip_serializing_if = "is_default")]
    pub shared_cni_directory: Option<bool>,
    /// More of containerd's configuration, in any version of its format.
    #[serde(skip_serializing_if = "is_default")]
    pub settings: Option<Text<Toml>>,
    /// Overrides by node name, or by a prefix of it that ends in `*`.
    #[serde(skip_serializing_if = "is_default")]
    pub hosts: BTreeMap<String, ContainerdConfig>,
}

/// A runtime handler, which a RuntimeClass selects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Handler {
    /// The shim, such as `io.containerd.kata.v2`; runc's if unset.
    #[serde(skip_serializing_if = "is_default")]
    pub r#type: Option<String>,
    /// The OCI runtime that runc's shim runs.
    #[serde(skip_serializing_if = "is_default")]
    pub binary: Option<String>,
    /// The shim's options.
    #[serde(skip_serializing_if = "is_default")]
    pub options: Map<String, Value>,
}

impl ContainerdConfig {
    /// The section with the overrides of one host applied: longer prefixes win, and its exact name over all.
    pub(crate) fn for_host(&self, name: &str) -> Self {
        let rank = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix).then_some(prefix.len()),
            None => (pattern == name).then_some(usize::MAX),
        };
        let matching: BTreeMap<_, _> =
            self.hosts.iter().filter_map(|(pattern, one)| Some((rank(pattern)?, one))).collect();
        let mut merged = Self::default();
        for one in [self].into_iter().chain(matching.into_values()).cloned() {
            merged.runtimes.extend(one.runtimes);
            merged.discover_runtimes = one.discover_runtimes.or(merged.discover_runtimes);
            merged.default_runtime = one.default_runtime.or(merged.default_runtime);
            merged.snapshotter = one.snapshotter.or(merged.snapshotter);
            merged.cdi = one.cdi.or(merged.cdi);
            merged.shared_cni_directory = one.shared_cni_directory.or(merged.shared_cni_directory);
            if let Some(Text(settings)) = one.settings {
                merged
                    .settings
                    .get_or_insert(Text(Toml::default()))
                    .0
                    .0
                    .extend(schema::normalize(settings).0);
            }
        }
        merged
    }

    /// The section without `hosts`, as normalized settings of containerd. The other fields win over `settings`.
    pub(crate) fn to_settings(&self) -> Toml {
        let mut all = self.settings.clone().map(|Text(one)| schema::normalize(one)).unwrap_or_default();
        self.runtimes.iter().for_each(|(name, handler)| handler.add_to(name, &mut all));
        all.set(DEFAULT_RUNTIME, self.default_runtime.clone());
        all.set(&format!("{IMAGES}/snapshotter"), self.snapshotter.clone());
        all.set(&format!("{RUNTIME}/enable_cdi"), self.cdi);
        all
    }

    /// The section itself, then each override.
    pub fn parts(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.hosts.values())
    }

    pub(super) fn remove_secrets(&mut self) {
        self.settings = None;
        self.runtimes.values_mut().for_each(|handler| handler.options.clear());
        self.hosts.values_mut().for_each(Self::remove_secrets);
    }

    pub(super) fn validate(&self) -> Result<()> {
        for (name, handler) in &self.runtimes {
            ensure!(is_handler_name(name), "runtimes: {name:?} is not a lower-case DNS label");
            handler.validate(name).with_context(|| format!("runtimes.{name}"))?;
        }
        for (field, name) in [("defaultRuntime", &self.default_runtime), ("snapshotter", &self.snapshotter)] {
            ensure!(name.as_deref().is_none_or(is_dns_name), "{field} is not a lower-case name");
        }
        for key in self.to_settings().0.keys() {
            if let Some(remedy) = schema::reserved(key) {
                anyhow::bail!("wladm sets {} itself{remedy}", dotted(key));
            }
        }
        for (pattern, one) in &self.hosts {
            // A prefix may end where a name may not.
            let name =
                pattern.strip_suffix('*').map_or_else(|| pattern.clone(), |prefix| format!("{prefix}0"));
            ensure!(
                is_dns_name(&name),
                "hosts: {pattern:?} is neither a node name nor a prefix followed by *"
            );
            ensure!(one.hosts.is_empty(), "hosts.{pattern} cannot have hosts of its own");
            one.validate().with_context(|| format!("hosts.{pattern}"))?;
        }
        Ok(())
    }
}

impl Handler {
    /// Adds this handler to normalized settings.
    pub(crate) fn add_to(&self, name: &str, settings: &mut Toml) {
        let table = format!("{RUNTIMES}/{name}");
        settings.set(&table, json!({ "runtime_type": self.shim(), "options": self.options }));
        settings.set(&format!("{table}/options/BinaryName"), self.binary.clone());
    }

    fn shim(&self) -> &str {
        self.r#type.as_deref().unwrap_or(RUNC_SHIM)
    }

    fn validate(&self, name: &str) -> Result<()> {
        let is_runc = self.shim() == RUNC_SHIM;
        ensure!(self.shim().contains('.'), "type names a shim, such as io.containerd.kata.v2");
        ensure!(is_runc || self.binary.is_none(), "binary has no effect with another type than {RUNC_SHIM}");
        // Without either, pods would run in plain runc under a name that promises something else.
        let has_binary = self.binary.is_some() || self.options.contains_key("BinaryName");
        ensure!(has_binary || self.r#type.is_some() || name == "runc", "give binary or type");
        Ok(())
    }
}

/// Whether a RuntimeClass can name this handler.
pub fn is_handler_name(name: &str) -> bool {
    is_dns_name(name) && name.len() <= 63 && !name.contains('.')
}
