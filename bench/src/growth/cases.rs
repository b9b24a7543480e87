//! The objects of `cases.yaml`, with their placeholders filled in.

use anyhow::{Context, Result};
use client::discovery::Discovery;
use k8s_openapi::ByteString;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::objects::Creation;

/// The namespace of all namespaced objects.
const NAMESPACE: &str = "default";

#[derive(Deserialize)]
pub(super) struct Cases {
    crds: Vec<CustomKind>,
    pub(super) cases: Vec<Case>,
}

/// One more object among few and among many.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Case {
    /// Tells a further case of the same kinds from the first.
    name: Option<String>,
    #[serde(default)]
    pub(super) setup: Vec<Template>,
    pub(super) added: Template,
    among: Option<Template>,
}

/// An object with placeholders.
#[derive(Deserialize)]
pub(super) struct Template(Value);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CustomKind {
    api_version: String,
    kind: String,
    plural: String,
    scope: Option<String>,
}

impl Cases {
    pub(super) fn load() -> Result<Self> {
        let key = KeyPair::generate()?;
        let mut parameters = CertificateParams::new(["example.test".to_owned()])?;
        let request = parameters.serialize_request(&key)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let generated = [
            ("PEM_CERTIFICATE", json!(parameters.self_signed(&key)?.pem())),
            ("PEM_KEY", json!(key.serialize_pem())),
            ("PEM_REQUEST", json!(ByteString(request.pem()?.into_bytes()))),
            ("DER_REQUEST", json!(ByteString(request.der().to_vec()))),
        ];

        let mut text = api::yaml::from_str::<Value>(include_str!("cases.yaml"))?.to_string();
        for (placeholder, value) in generated {
            text = text.replace(&format!("\"{placeholder}\""), &value.to_string());
        }
        Ok(serde_json::from_str(&text)?)
    }

    /// The CRDs that a case needs.
    pub(super) fn crds_of(&self, case: &Case) -> Vec<Template> {
        let needed = self.crds.iter().filter(|kind| case.added.0["apiVersion"] == kind.api_version);
        needed.map(CustomKind::crd).collect()
    }

    pub(super) fn named(&self, name: &str) -> Result<&Case> {
        self.cases.iter().find(|case| case.name() == name).with_context(|| format!("{name} is no case"))
    }
}

impl Case {
    pub(super) fn name(&self) -> String {
        match (&self.name, &self.among) {
            (Some(name), _) => name.clone(),
            (None, Some(among)) => format!("{} beside {}", self.added.kind(), among.kind()),
            (None, None) => self.added.kind().to_owned(),
        }
    }

    /// The objects that fill the cluster.
    pub(super) fn among(&self) -> &Template {
        self.among.as_ref().unwrap_or(&self.added)
    }
}

impl Template {
    /// The object with this number. Fails if its kind is not served.
    pub(super) fn instance(&self, served: &Discovery, index: u16) -> Result<Creation> {
        let mut resources = served.resources.iter();
        let resource = resources
            .find(|resource| {
                resource.api.kind == self.kind() && self.0["apiVersion"] == resource.api.api_version
            })
            .with_context(|| format!("{} is not served", self.kind()))?;
        let namespace = if resource.namespaced { NAMESPACE } else { "" };

        let [high, low] = index.to_be_bytes();
        let text = self
            .0
            .to_string()
            .replace("INDEX", &index.to_string())
            .replace("OCTETS", &format!("{high}.{low}"));
        let mut object: Value = serde_json::from_str(&text)?;
        if object["metadata"]["name"].is_null() {
            object["metadata"]["name"] = format!("object-{index}").into();
        }
        Ok((resource.target().in_namespace(namespace), object))
    }

    fn kind(&self) -> &str {
        self.0["kind"].as_str().unwrap_or_default()
    }
}

impl CustomKind {
    fn crd(&self) -> Template {
        let (group, version) = self.api_version.split_once('/').expect("a custom kind has a group");
        Template(json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {
                "name": format!("{}.{group}", self.plural),
                "annotations": {"api-approved.kubernetes.io": "unapproved, for a benchmark"},
            },
            "spec": {
                "group": group, "scope": self.scope.as_deref().unwrap_or("Namespaced"),
                "names": {"kind": self.kind, "plural": self.plural},
                "versions": [{
                    "name": version, "served": true, "storage": true, "subresources": {"status": {}},
                    "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
                }],
            },
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::Cases;

    #[test]
    fn every_kind_that_can_be_watched_has_a_case() {
        let cases = Cases::load().unwrap();
        let builtin = api::resource::builtin_in(api::Release::LATEST).iter();
        let watched = builtin.filter(|resource| resource.verbs.iter().any(|verb| verb == "watch"));
        let kinds =
            watched.map(|resource| &resource.kind).chain(cases.crds.iter().map(|custom| &custom.kind));

        let missing: Vec<_> = kinds.filter(|kind| cases.named(kind).is_err()).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
