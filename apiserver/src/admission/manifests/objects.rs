//! Decodes and validates the objects of a `staticManifestsDir`. They may not depend on any object in the API.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use api::decode::{self, FieldValidation};
use api::json::JsonExt;
use api::{Gate, Resource, defaults, validation};
use serde_json::Value;
use tracing::warn;

use crate::error::Error;
use crate::registry::admission_configuration::{STATIC_SUFFIX, excluded_rules};
use crate::registry::meta;
use crate::storage::Object;

const GROUP: &str = "admissionregistration.k8s.io";

/// The objects of a directory, by name.
#[derive(Default)]
pub(in crate::admission) struct Objects {
    /// Webhook configurations, or policies.
    pub(in crate::admission) configurations: BTreeMap<String, Arc<Object>>,
    pub(in crate::admission) bindings: BTreeMap<String, Arc<Object>>,
}

impl Objects {
    /// Parses the texts of files. Their objects must be of the resources `plurals`.
    pub(super) fn parse(files: &[(PathBuf, String)], plurals: &[&str]) -> anyhow::Result<Self> {
        let find =
            |plural: &&str| &**api::resource::find(GROUP, "v1", plural).expect("the resource is built in");
        let resources: Vec<&Resource> = plurals.iter().map(find).collect();
        let mut objects = Self::default();
        for (path, text) in files {
            let context = || format!("in {}", path.display());
            for document in api::yaml::documents(text).with_context(context)? {
                objects.add(document, &resources).with_context(context)?;
            }
        }

        for (name, binding) in &objects.bindings {
            let binding = binding.value();
            let policy = binding["spec"]["policyName"].str();
            ensure!(
                objects.configurations.contains_key(policy),
                "binding {name:?} references policy {policy:?} which does not exist in the manifest directory"
            );
        }
        Ok(objects)
    }

    /// Adds an object, or the items of a list.
    fn add(&mut self, document: Value, resources: &[&Resource]) -> anyhow::Result<()> {
        let kind = document["kind"].str();
        if let Some(item_kind) = kind.strip_suffix("List") {
            for mut item in document["items"].items().iter().cloned() {
                if !item_kind.is_empty() && item.is_object() && item["kind"].is_null() {
                    item["kind"] = item_kind.into();
                    item["apiVersion"] = document["apiVersion"].clone();
                }
                self.add(item, resources)?;
            }
            return Ok(());
        }

        let is_its =
            |resource: &&&Resource| resource.kind == kind && document["apiVersion"] == resource.api_version();
        let Some(resource) = resources.iter().find(is_its) else {
            let kinds: Vec<_> = resources.iter().map(|resource| resource.kind.as_str()).collect();
            bail!("unsupported kind {kind:?}: this plugin takes {} of {GROUP}/v1", kinds.join(" and "));
        };
        let name = meta::text(&document, "name");
        let object = admit(resource, &document).with_context(|| format!("{kind} {name:?}"))?;

        let known = if kind.ends_with("Binding") { &mut self.bindings } else { &mut self.configurations };
        ensure!(known.insert(name.to_owned(), Arc::new(object)).is_none(), "duplicate name {name:?}");
        Ok(())
    }
}

/// Defaults and validates an object as a create would.
fn admit(resource: &Resource, document: &Value) -> anyhow::Result<Object> {
    let mut object =
        decode::json(&serde_json::to_vec(document)?, &resource.schema, FieldValidation::Strict)?.object;
    defaults::apply(resource, &mut object);

    let name = meta::text(&object, "name");
    ensure!(name.ends_with(STATIC_SUFFIX), "the name must end with {STATIC_SUFFIX:?}");
    for field in ["paramKind", "paramRef"] {
        ensure!(object["spec"][field].is_null(), "spec.{field} is not supported for static manifests");
    }
    ensure!(
        object["webhooks"].items().iter().all(|hook| hook["clientConfig"]["service"].is_null()),
        "clientConfig.service is not supported for static manifests; use clientConfig.url instead"
    );
    let errors = validation::validate(resource, "", &object, None);
    if !errors.is_empty() {
        return Err(Error::invalid(resource, name, errors).into());
    }

    if Gate::ExcludeAdmissionWebhookVirtualResources.is_enabled() {
        for warning in excluded_rules(&object) {
            warn!(configuration = name, warning, "a webhook in staticManifestsDir has a rule without effect");
        }
    }
    Ok(Object::from_value(&object, 0)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICIES: &[&str] = &["validatingadmissionpolicies", "validatingadmissionpolicybindings"];
    const POLICY: &str = "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, \
        metadata: {name: p.static.k8s.io}, spec: {validations: [{expression: 'true'}], matchConstraints: \
        {resourceRules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}]}}}";
    const BINDING: &str = "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, \
        metadata: {name: b.static.k8s.io}, spec: {policyName: p.static.k8s.io, validationActions: [Deny]}}";
    const WEBHOOK: &str = "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, \
        metadata: {name: w.static.k8s.io}, webhooks: [{name: w.example.com, sideEffects: None, \
        admissionReviewVersions: [v1], clientConfig: {service: {namespace: a, name: b}}}]}";

    fn parse(text: &str, plurals: &[&str]) -> Result<Objects, String> {
        Objects::parse(&[("a.yaml".into(), text.to_owned())], plurals).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn documents_and_lists_are_loaded_with_their_defaults() {
        let list = format!("{{apiVersion: v1, kind: List, items: [{BINDING}, {POLICY}]}}");
        for text in [format!("{POLICY}\n---\n{BINDING}"), list] {
            let objects = parse(&text, POLICIES).unwrap();
            assert_eq!(objects.configurations["p.static.k8s.io"].value()["spec"]["failurePolicy"], "Fail");
            assert_eq!(objects.bindings.len(), 1);
        }
    }

    #[test]
    fn what_is_invalid_or_depends_on_the_api_is_an_error() {
        for (text, expected) in [
            (POLICY.replace(".static.k8s.io", ""), "must end with"),
            (POLICY.replace("'true'", "'1 +'"), "spec.validations[0].expression"),
            (POLICY.replace("spec: {", "spec: {typo: 1, "), "unknown field"),
            (
                POLICY.replace("spec: {", "spec: {paramKind: {apiVersion: v1, kind: Pod}, "),
                "spec.paramKind is not",
            ),
            (format!("{POLICY}\n---\n{POLICY}"), "duplicate name"),
            (BINDING.to_owned(), "does not exist"),
            (WEBHOOK.to_owned(), "unsupported kind"),
        ] {
            let error = parse(&text, POLICIES).err().unwrap();
            assert!(error.contains(expected), "{error}");
        }
        assert!(
            parse(WEBHOOK, &["validatingwebhookconfigurations"])
                .err()
                .unwrap()
                .contains("clientConfig.service")
        );
    }
}
