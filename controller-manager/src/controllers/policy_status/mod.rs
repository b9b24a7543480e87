//! Writes the result of type checking into the status of ValidatingAdmissionPolicies. Upstream:
//! `validatingadmissionpolicystatus.Controller` (`reconcile`).
//!
//! Reads policies, and for each new generation discovery and the OpenAPI documents of the kinds that it names.

mod check;

use std::collections::BTreeSet;
use std::sync::Arc;

use client::{Client, Error, Next};
use k8s_openapi::api::admissionregistration::v1::{
    TypeChecking, ValidatingAdmissionPolicy, ValidatingAdmissionPolicySpec,
};
use tokio::time::Instant;

use self::check::Kind;
use crate::context::Context;
use crate::discovery::ApiResource;
use crate::setup::Setup;

const NAME: &str = "validatingadmissionpolicy-status-controller";
/// A policy is checked against this many of the kinds that it matches.
const MAX_KINDS: usize = 10;

/// The maximum combinations of a policy's groups, versions and resources that are searched for those kinds.
const MAX_MATCHED: usize = 1_000;

pub(super) fn register(setup: &mut Setup) {
    let queue = super::queue_of(&mut setup.informers.admission_policies);
    let ctx = setup.context(NAME);
    setup.workers(NAME, 1, &queue).sync_objects(ctx, sync);
}

/// Group, version and resource of what the policy names outright: no wildcards, no subresources.
fn matched(spec: &ValidatingAdmissionPolicySpec) -> BTreeSet<(&str, &str, &str)> {
    fn exact(names: &Option<Vec<String>>) -> impl Iterator<Item = &str> {
        names.iter().flatten().map(String::as_str).filter(|name| !name.contains(['*', '/']))
    }
    let rules =
        spec.match_constraints.iter().flat_map(|constraints| constraints.resource_rules.iter().flatten());
    let mut matched = BTreeSet::new();
    for rule in rules {
        let [groups, versions, resources] = [&rule.api_groups, &rule.api_versions, &rule.resources]
            .map(|names| BTreeSet::from_iter(exact(names)));
        if versions.is_empty() || resources.is_empty() {
            continue;
        }
        let pairs = groups.iter().flat_map(|group| versions.iter().map(move |version| (*group, *version)));
        let all = pairs
            .flat_map(|(group, version)| resources.iter().map(move |resource| (group, version, *resource)));
        matched.extend(all.take(MAX_MATCHED - matched.len()));
    }
    matched
}

async fn sync(ctx: Arc<Context>, policy: Arc<ValidatingAdmissionPolicy>) -> Result<Next, Error> {
    if policy.status.as_ref().and_then(|status| status.observed_generation) >= policy.metadata.generation {
        return Ok(Next::Wait);
    }
    let spec = policy.spec.clone().unwrap_or_default();
    let start = Instant::now();
    let mut kinds = Vec::new();
    for (group, version, resource) in matched(&spec) {
        let is_named =
            |served: &ApiResource| served.target.group == group && served.target.resource == resource;
        let found = ctx.mapper.find(start, is_named).await?;
        if let Some(found) = found.filter(|_| kinds.len() < MAX_KINDS) {
            kinds.extend(fetch(&ctx.client, group, version, &found.kind).await?);
        }
    }
    let param = spec.param_kind.clone().unwrap_or_default();
    let (api_version, kind) = (param.api_version.unwrap_or_default(), param.kind.unwrap_or_default());
    let kube_core::GroupVersion { group, version } = &api::group_version(&api_version);
    let is_param = |served: &ApiResource| served.target.group == *group && served.kind == kind;
    let is_served = !kind.is_empty() && ctx.mapper.find(start, is_param).await?.is_some();
    let params = if is_served { fetch(&ctx.client, group, version, &kind).await? } else { None };
    let warnings = check::warnings(&spec, &kinds, params.as_ref());
    let mut updated = ValidatingAdmissionPolicy::clone(&policy);
    let status = updated.status.get_or_insert_default();
    status.observed_generation = policy.metadata.generation;
    status.type_checking =
        Some(TypeChecking { expression_warnings: (!warnings.is_empty()).then_some(warnings) });
    ctx.update_status(&updated).await?;
    Ok(Next::Wait)
}

/// Reads a kind's type from the OpenAPI document; `None` if it has no published schema in that version.
async fn fetch(client: &Client, group: &str, version: &str, kind: &str) -> Result<Option<Kind>, Error> {
    // The version is user input, and becomes part of the path.
    if !version.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Ok(None);
    }
    let path = if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") };
    let document = match client.document(&format!("/openapi/v3/{path}"), "application/json").await {
        Err(error) if error.is_not_found() || matches!(error, Error::Protocol(_)) => return Ok(None),
        document => document?,
    };
    let document = serde_json::from_slice(&document).map_err(|error| Error::Protocol(error.to_string()))?;
    Ok(Kind::find(&document, group, version, kind))
}
