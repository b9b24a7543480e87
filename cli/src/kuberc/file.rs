//! Locates, decodes and prints kuberc files (kubectl's `LoadKuberc` and `decodePreference`).

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use self::Shape::{List, Map, Text};
use crate::lookup::Lookup;

const V1BETA1: &str = "kubectl.config.k8s.io/v1beta1";
const V1ALPHA1: &str = "kubectl.config.k8s.io/v1alpha1";

const OPTIONS: Shape = List(&Map(&[("name", Text), ("default", Text)]));
const ALIAS: Shape = Map(&[
    ("name", Text),
    ("command", Text),
    ("prependArgs", List(&Text)),
    ("appendArgs", List(&Text)),
    ("options", OPTIONS),
]);
const PREFERENCE: Shape = Map(&[
    ("apiVersion", Text),
    ("kind", Text),
    ("aliases", List(&ALIAS)),
    ("defaults", List(&Map(&[("command", Text), ("options", OPTIONS)]))),
    ("credentialPluginPolicy", Text),
    ("credentialPluginAllowlist", List(&Map(&[("command", Text), ("name", Text)]))),
]);

/// The kuberc file in use.
pub(crate) struct Location {
    pub(crate) path: PathBuf,
    /// Whether the user named the file, which must then exist.
    pub(crate) is_explicit: bool,
}

/// A file's documents, of which the first `Preference` of a known version counts.
pub(crate) struct File {
    /// In version v1beta1, with its unknown fields.
    pub(crate) preference: Value,
    documents: Vec<Value>,
    index: usize,
}

/// The type of a field.
enum Shape {
    Text,
    List(&'static Shape),
    Map(&'static [(&'static str, Shape)]),
}

impl Location {
    /// Returns `--kuberc`, else `KUBERC`, else `~/.kube/kuberc`; `None` if kuberc is turned off.
    pub(crate) fn find(flag: Option<&Path>) -> Result<Option<Self>> {
        if std::env::var("KUBECTL_KUBERC").is_ok_and(|gate| gate.eq_ignore_ascii_case("false")) {
            if flag.is_some() {
                eprintln!("Warning: --kuberc has no effect with KUBECTL_KUBERC=false");
            }
            return Ok(None);
        }
        let variable = std::env::var_os("KUBERC").filter(|path| !path.is_empty());
        if variable.as_ref().is_some_and(|path| path == "off") {
            ensure!(
                flag.is_none(),
                "disabling kuberc via KUBERC=off and passing kuberc flag are mutually exclusive"
            );
            return Ok(None);
        }
        ensure!(flag != Some(Path::new("")), "--kuberc needs the path of a file");
        Ok(match flag.map(PathBuf::from).or(variable.map(PathBuf::from)) {
            Some(path) => Some(Self { path, is_explicit: true }),
            None => {
                std::env::home_dir().map(|home| Self { path: home.join(".kube/kuberc"), is_explicit: false })
            }
        })
    }
}

impl File {
    /// Decodes a file, and warns of unknown and duplicate fields. An empty file gives an empty `Preference`.
    pub(crate) fn parse(bytes: &[u8], path: &Path) -> Result<Self> {
        let mut warnings = Vec::new();
        let file =
            Self::decode(bytes, &mut warnings).with_context(|| format!("kuberc {}", path.display()))?;
        if !warnings.is_empty() {
            eprintln!(
                "kuberc: ignoring strict decoding error in {}: {}",
                path.display(),
                warnings.join(", ")
            );
        }
        Ok(file)
    }

    /// Whether the file had no documents.
    pub(super) fn is_empty(&self) -> bool {
        self.documents.is_empty()
    }

    /// The file's text, with the current preference in its place among the other documents.
    pub(crate) fn print(&self) -> String {
        let (before, after) =
            (self.documents.iter().take(self.index), self.documents.iter().skip(self.index + 1));
        before.chain([&self.preference]).chain(after).map(api::yaml::print).collect::<Vec<_>>().join("---\n")
    }

    fn decode(bytes: &[u8], warnings: &mut Vec<String>) -> Result<Self> {
        let text = crate::text::decode(bytes, "the file")?;
        let documents = api::yaml::documents(&text)
            .map_err(|error| anyhow::anyhow!("{error}{}", input::yaml_hint(&text, &error.to_string())))?;
        if documents.is_empty() {
            return Ok(Self {
                preference: json!({"apiVersion": V1BETA1, "kind": "Preference"}),
                documents,
                index: 0,
            });
        }
        warnings.extend(api::yaml::read(text.as_bytes())?.1);
        let is_known = |item: &Value| {
            item["kind"] == "Preference" && [V1BETA1, V1ALPHA1].contains(&item.text("apiVersion"))
        };
        let Some(index) = documents.iter().position(is_known) else {
            bail!("no valid preferences found: expected apiVersion {V1BETA1} and kind Preference");
        };
        let mut preference = documents[index].clone();
        if preference["apiVersion"] == V1ALPHA1 {
            convert_v1alpha1(&mut preference);
        }
        PREFERENCE.check(&preference, "", warnings)?;
        Ok(Self { preference, documents, index })
    }
}

impl Shape {
    fn check(&self, value: &Value, path: &str, warnings: &mut Vec<String>) -> Result<()> {
        match (self, value) {
            (_, Value::Null) | (Text, Value::String(_)) => {}
            (List(shape), Value::Array(items)) => {
                for (index, item) in items.iter().enumerate() {
                    ensure!(!item.is_null(), "{path}[{index}] is empty");
                    shape.check(item, &format!("{path}[{index}]"), warnings)?;
                }
            }
            (Map(known), Value::Object(fields)) => {
                for (key, field) in fields {
                    let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                    match known.iter().find(|(name, _)| name == key) {
                        Some((_, shape)) => shape.check(field, &path, warnings)?,
                        None => warnings.push(format!("unknown field {path:?}")),
                    }
                }
            }
            (Text, _) => bail!("{path} must be a string; put it in quotes"),
            (List(_), _) => bail!("{path} must be a list"),
            (Map(_), _) => bail!("{path} must be a mapping"),
        }
        Ok(())
    }
}

fn convert_v1alpha1(preference: &mut Value) {
    let rename = |object: &mut Value, old: &str, new: &str| {
        if let Some(value) = object.as_object_mut().and_then(|fields| fields.remove(old)) {
            object[new] = value;
        }
    };
    preference["apiVersion"] = V1BETA1.into();
    rename(preference, "overrides", "defaults");
    for section in ["aliases", "defaults"] {
        for entry in preference[section].as_array_mut().into_iter().flatten() {
            rename(entry, "flags", "options");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_documents_and_unknown_fields_are_kept() {
        let text =
            format!("apiVersion: later\n---\napiVersion: {V1BETA1}\nkind: Preference\nnew: 1\n---\na: b\n");
        assert_eq!(File::parse(text.as_bytes(), Path::new("f")).unwrap().print(), text);
    }
}
