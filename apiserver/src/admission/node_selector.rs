//! `PodNodeSelector`: adds the namespace's node selector to new pods, and limits the labels that they may select.

use std::collections::BTreeMap;

use anyhow::anyhow;
use api::json::{JsonExt, entries};
use api::validation::{label_value, qualified_name};
use serde_json::Value;

use super::{Attributes, Context, Operation, Outcome, Plugin};
use crate::error::Error;

const ANNOTATION: &str = "scheduler.alpha.kubernetes.io/node-selector";
const CLUSTER_DEFAULT: &str = "clusterDefaultNodeSelector";

type Selector = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct PodNodeSelector {
    /// For namespaces without the annotation.
    default: Selector,
    /// By namespace. An empty one allows all labels.
    whitelists: BTreeMap<String, Selector>,
}

impl PodNodeSelector {
    pub(super) const NAME: &str = "PodNodeSelector";

    /// Parses the entries of `podNodeSelectorPluginConfig`.
    pub(super) fn new(config: BTreeMap<String, Option<String>>) -> anyhow::Result<Self> {
        let mut whitelists = BTreeMap::new();
        for (name, text) in config {
            anyhow::ensure!(
                name == CLUSTER_DEFAULT || api::validation::dns_label(&name).is_empty(),
                "{name}: must be {CLUSTER_DEFAULT} or the name of a namespace"
            );
            let selector = parse(&text.unwrap_or_default()).map_err(|why| anyhow!("{name}: {why}"))?;
            whitelists.insert(name, selector);
        }
        Ok(Self { default: whitelists.remove(CLUSTER_DEFAULT).unwrap_or_default(), whitelists })
    }

    async fn of_namespace(&self, context: &Context, attributes: &Attributes<'_>) -> Result<Selector, Error> {
        match attributes.namespace_annotations(context).await?[ANNOTATION].as_str() {
            Some(text) => {
                parse(text).map_err(|why| Error::Opaque(format!("namespace annotation {ANNOTATION}: {why}")))
            }
            None => Ok(self.default.clone()),
        }
    }

    fn check(&self, attributes: &Attributes<'_>, required: &Selector, pod: &Value) -> Outcome {
        let own = || pod["spec"]["nodeSelector"].members();
        let reject = |why| Err(attributes.forbidden(pod, why));
        if own().any(|(key, value)| required.get(key).is_some_and(|required| value != required)) {
            return reject("pod node label selector conflicts with its namespace node label selector");
        }
        if let Some(whitelist) = self.whitelists.get(attributes.namespace).filter(|list| !list.is_empty())
            && own().any(|(key, value)| whitelist.get(key).is_none_or(|allowed| value != allowed))
        {
            return reject("pod node label selector labels conflict with its namespace whitelist");
        }
        Ok(())
    }
}

impl Plugin for PodNodeSelector {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is("", "pods") && attributes.operation == Operation::Create
    }

    async fn mutate(&self, context: &Context, attributes: &Attributes<'_>, pod: &mut Value) -> Outcome {
        let required = self.of_namespace(context, attributes).await?;
        for (key, value) in &required {
            entries(&mut pod["spec"], "nodeSelector").entry(key).or_insert_with(|| value.as_str().into());
        }
        self.check(attributes, &required, pod)
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, pod: &Value) -> Outcome {
        self.check(attributes, &self.of_namespace(context, attributes).await?, pod)
    }
}

/// Parses `key=value,key=value`.
fn parse(text: &str) -> Result<Selector, String> {
    let label = |term: &str| match term.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
        Some((key, value)) if qualified_name(key).is_empty() && label_value(value).is_empty() => {
            Ok((key.to_owned(), value.to_owned()))
        }
        _ => Err(format!("invalid selector: {term:?} is not a label's key=value")),
    };
    text.split_terminator(',').map(label).collect()
}
