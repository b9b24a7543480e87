//! The CPU time that an API server and its store take to install large CRDs.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use client::Target;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::{Map, Value, json};

use super::host::rest;
use crate::objects::{self, Summary};
use crate::servers::{Peer, Servers};

const GENERATED: usize = 150;
/// Operators have several kinds in a group.
const KINDS_PER_GROUP: usize = 10;
const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(120);

/// The CRDs of a YAML file, or else generated ones of about 37 kB, which is the mean of public operators'.
pub(super) fn load(file: Option<&Path>) -> Result<Vec<Value>> {
    let Some(file) = file else { return Ok((0..GENERATED).map(generate).collect()) };

    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let crds = api::yaml::documents(&text).with_context(|| format!("cannot parse {}", file.display()))?;
    let are_crds = !crds.is_empty() && crds.iter().all(|crd| crd["kind"] == "CustomResourceDefinition");
    ensure!(are_crds, "{} must hold CRDs, and nothing else", file.display());
    Ok(crds)
}

/// Creates the CRDs in turn, as `kubectl create` does. Returns the CPU seconds until all are established and the
/// servers are at rest.
pub(super) async fn install(peer: &Peer, crds: &[Value]) -> Result<f64> {
    let servers = Servers::start(peer, &std::env::temp_dir()).await?;
    let client = servers.rest_client()?;
    let target = Target::of::<CustomResourceDefinition>();
    let cpu_seconds = || servers.cpu_seconds();
    rest(cpu_seconds, ESTABLISH_TIMEOUT).await?;

    let before = cpu_seconds()?;
    for crd in crds {
        objects::create_all(&client, [(target.clone(), crd.clone())]).await?;
    }

    // A list is itself costly, so it follows the measurement. It is repeated only if that ended too soon.
    let deadline = Instant::now() + ESTABLISH_TIMEOUT;
    loop {
        rest(cpu_seconds, ESTABLISH_TIMEOUT).await?;
        let used = cpu_seconds()? - before;
        if objects::list::<Summary>(&client, &target, "").await?.iter().all(|crd| crd.is("Established")) {
            return Ok(used);
        }
        ensure!(Instant::now() < deadline, "{} has not established all CRDs", peer.name);
    }
}

fn generate(index: usize) -> Value {
    let group = format!("g{}.example.test", index / KINDS_PER_GROUP);
    let section = |section: usize| {
        let field = |field: usize| {
            let description = format!("Field {field} of section {section} of kind {index}. ").repeat(3);
            (format!("field{field}"), json!({"type": "string", "maxLength": 253, "description": description}))
        };
        let mut schema = json!({"type": "object", "properties": Map::from_iter((0..20).map(field))});
        if section.is_multiple_of(4) {
            let rule = format!("!has(self.field0) || self.field0 != 'reserved-{index}-{section}'");
            schema["x-kubernetes-validations"] = json!([{"rule": rule}]);
        }
        (format!("section{section}"), schema)
    };

    let spec = json!({"type": "object", "properties": Map::from_iter((0..11).map(section))});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("kind{index}s.{group}")},
        "spec": {
            "group": group, "scope": "Namespaced",
            "names": {"plural": format!("kind{index}s"), "kind": format!("Kind{index}")},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    })
}
