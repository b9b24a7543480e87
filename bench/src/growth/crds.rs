//! The CPU time that an API server and its store take to install large CRDs, and their memory once those are in use.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use client::discovery::Discovery;
use client::{Client, Target};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::helm;
use super::host::rest;
use crate::cost;
use crate::lab::Measurements;
use crate::objects::{self, Summary};
use crate::servers::{Peer, Servers};

const GENERATED: usize = 150;
/// Operators have several kinds in a group.
const KINDS_PER_GROUP: usize = 10;
/// With [`helm::create_releases`], 20 MB.
const RELEASES: u16 = 400;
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

/// Installs the CRDs on new servers, and then does what operators, kubectl and Helm would.
pub(super) async fn measure(peer: &Peer, crds: &[Value]) -> Result<Measurements> {
    let servers = Servers::start(peer, &std::env::temp_dir()).await?;
    let client = servers.rest_client()?;
    let seconds = install(&servers, &client, crds).await.context(peer.name)?;

    list_each_kind(&client).await?;
    read_openapi(&client).await?;
    helm::create_releases(&client, RELEASES).await?;
    rest(|| servers.cpu_seconds(), ESTABLISH_TIMEOUT).await?;

    let (server, store) = servers.memory()?;
    let anonymous = cost::anonymous(servers.server.pid())? + cost::anonymous(servers.store.pid())?;
    Ok(vec![
        (format!("install {} CRDs, CPU s", crds.len()), seconds),
        (format!("in use, with {RELEASES} Helm releases, resident MiB"), server + store),
        ("of which anonymous".to_owned(), anonymous),
    ])
}

/// Creates the CRDs in turn, as `kubectl create` does. Returns the CPU seconds until all are established and the
/// servers are at rest.
async fn install(servers: &Servers, client: &Client, crds: &[Value]) -> Result<f64> {
    let target = Target::of::<CustomResourceDefinition>();
    let cpu_seconds = || servers.cpu_seconds();
    rest(cpu_seconds, ESTABLISH_TIMEOUT).await?;

    let before = cpu_seconds()?;
    for crd in crds {
        objects::create_all(client, [(target.clone(), crd.clone())]).await?;
    }

    // A list is itself costly, so it follows the measurement. It is repeated only if that ended too soon.
    let deadline = Instant::now() + ESTABLISH_TIMEOUT;
    loop {
        rest(cpu_seconds, ESTABLISH_TIMEOUT).await?;
        let used = cpu_seconds()? - before;
        if objects::list::<Summary>(client, &target, "").await?.iter().all(|crd| crd.is("Established")) {
            return Ok(used);
        }
        ensure!(Instant::now() < deadline, "not all CRDs are established");
    }
}

/// Lists the preferred version of each resource, as the garbage collector's informers do.
async fn list_each_kind(client: &Client) -> Result<()> {
    let mut listed = HashSet::new();
    for resource in Discovery::read(client).await?.resources {
        let target = resource.target();
        // Only a resource that can be watched is stored. A list of ComponentStatuses would probe other components.
        let is_stored = resource.verbs.iter().any(|verb| verb == "watch");
        if is_stored && listed.insert((target.group.clone(), target.resource.clone())) {
            objects::list::<IgnoredAny>(client, &target, "").await?;
        }
    }
    Ok(())
}

/// Reads each OpenAPI v3 document, as kubectl does for the groups that it applies.
async fn read_openapi(client: &Client) -> Result<()> {
    let index: Value = serde_json::from_slice(&client.document("/openapi/v3", "application/json").await?)?;
    for entry in index["paths"].as_object().context("the OpenAPI index has no paths")?.values() {
        let url = entry["serverRelativeURL"].as_str().context("an OpenAPI document has no URL")?;
        client.document(url, "application/json").await.with_context(|| format!("cannot read {url}"))?;
    }
    Ok(())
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
