//! `PodTolerationRestriction`: adds the namespace's default tolerations to pods, and enforces its whitelist.

use anyhow::{Context as _, anyhow, ensure};
use api::Resource;
use api::json::JsonExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Attributes, Context, Operation, Outcome, Plugin, tolerations};
use crate::error::{Error, aggregate};
use crate::offload;

const DEFAULTS: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const WHITELIST: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";
/// The length of a list of defaults or a whitelist. Each toleration of a pod is compared with each entry.
const MAX_TOLERATIONS: usize = 256;
/// The [`offload::charge`] of comparing two tolerations.
const COMPARISON_COST: usize = 16;

/// The lists for namespaces without the annotations.
#[derive(Default)]
pub(super) struct PodTolerationRestriction {
    defaults: Vec<Value>,
    whitelist: Vec<Value>,
}

/// The `Configuration` of `podtolerationrestriction.admission.k8s.io`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Config {
    default: Option<Vec<Toleration>>,
    whitelist: Option<Vec<Toleration>>,
}

/// Strict, because a whitelist entry whose `key` is misspelled would allow every key.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Toleration {
    key: Option<String>,
    operator: Option<String>,
    value: Option<String>,
    effect: Option<String>,
    toleration_seconds: Option<i64>,
}

impl PodTolerationRestriction {
    pub(super) const NAME: &str = "PodTolerationRestriction";

    /// Fails on a toleration that no pod could have.
    pub(super) fn new(config: Config) -> anyhow::Result<Self> {
        Ok(Self {
            defaults: normalize(config.default).and_then(validate).context("default")?,
            whitelist: normalize(config.whitelist).and_then(validate).context("whitelist")?,
        })
    }

    async fn check(&self, annotations: &Value, pod: &Value) -> Outcome {
        let (own, of_namespace) = (pod["spec"]["tolerations"].items(), annotated(annotations, WHITELIST)?);
        let (scope, whitelist) =
            of_namespace.as_ref().map_or(("cluster", &self.whitelist), |list| ("namespace", list));
        offload::charge(own.len() * whitelist.len() * COMPARISON_COST).await;
        let is_allowed =
            |toleration| whitelist.iter().any(|allowed| tolerations::covers(allowed, toleration));
        if whitelist.is_empty() || own.iter().all(is_allowed) {
            return Ok(());
        }
        Err(Error::Opaque(format!(
            "pod tolerations (possibly merged with namespace default tolerations) conflict with its {scope} whitelist"
        )))
    }
}

impl Plugin for PodTolerationRestriction {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is("", "pods") && attributes.writes()
    }

    async fn mutate(&self, context: &Context, attributes: &Attributes<'_>, pod: &mut Value) -> Outcome {
        let annotations = attributes.namespace_annotations(context).await?;
        let mut more = match attributes.operation {
            Operation::Create => annotated(&annotations, DEFAULTS)?.unwrap_or_else(|| self.defaults.clone()),
            _ => Vec::new(),
        };
        if !is_best_effort(attributes.resource, &pod["spec"]) {
            more.push(json!({"key": "node.kubernetes.io/memory-pressure", "operator": "Exists", "effect": "NoSchedule"}));
        }
        tolerations::add(&mut pod["spec"], more);
        self.check(&annotations, pod).await
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, pod: &Value) -> Outcome {
        self.check(&attributes.namespace_annotations(context).await?, pod).await
    }
}

/// A new pod has no `status.qosClass` during admission, so its strategy computes that on a copy.
fn is_best_effort(pods: &Resource, spec: &Value) -> bool {
    let fields = ["containers", "initContainers", "resources"].map(|field| (field, spec[field].clone()));
    let mut pod = json!({"spec": Value::from_iter(fields)});
    (pods.strategy.prepare)("", &mut pod, None);
    pod["status"]["qosClass"] == "BestEffort"
}

/// The list in a namespace's annotation. An empty annotation is an empty list, which overrides the cluster's.
fn annotated(annotations: &Value, key: &str) -> Result<Option<Vec<Value>>, Error> {
    let parse = |text: &str| normalize(if text.is_empty() { None } else { serde_json::from_str(text)? });
    let list = annotations[key].as_str().map(parse).transpose();
    list.map_err(|why| Error::Opaque(format!("namespace annotation {key}: {why}")))
}

/// Tolerations as a decoded pod has them: without empty fields.
fn normalize(list: Option<Vec<Toleration>>) -> anyhow::Result<Vec<Value>> {
    let mut list: Vec<_> = list.iter().flatten().map(|toleration| json!(toleration)).collect();
    ensure!(list.len() <= MAX_TOLERATIONS, "must have at most {MAX_TOLERATIONS} items");
    for fields in list.iter_mut().filter_map(Value::as_object_mut) {
        fields.retain(|_, value| !value.is_null() && *value != "");
    }
    Ok(list)
}

fn validate(list: Vec<Value>) -> anyhow::Result<Vec<Value>> {
    let pods = api::resource::find("", "v1", "pods").expect("pods are built in");
    let errors = api::validation::validate(pods, "", &json!({"spec": {"tolerations": list}}), None);
    let errors = errors.iter().filter(|error| error.field.starts_with("spec.tolerations"));
    aggregate(errors).map_or(Ok(list), |why| Err(anyhow!(why)))
}
