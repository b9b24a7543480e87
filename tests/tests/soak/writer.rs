//! Writes ConfigMaps through each API server, and checks every write with reads and a watch.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use client::{Client, ListOptions, RawKind, Target, WriteOptions};
use futures_util::TryStreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};
use windlass_tests::lab::{TIMEOUT, eventually};
use windlass_tests::soak::requests::Destination;
use windlass_tests::soak::writes::{Register, Watched};

use crate::api::{call, metadata, target};
use crate::cluster::Cluster;
use crate::run::Run;

const REGISTERS_PER_SERVER: usize = 16;
/// Large enough that in an hour the store writes checkpoints, and would pass its disk limit if it kept its WAL.
const PADDING_BYTES: usize = 24 << 10;

/// Creates the registers, and returns the resourceVersion of the last.
pub(crate) fn create_registers(cluster: &Cluster) -> Result<String> {
    let mut last = Value::Null;
    for host in cluster.servers.keys() {
        for index in 0..REGISTERS_PER_SERVER {
            last = cluster.api.apply(&config_map(host, index, 0, 0))?;
        }
    }
    Ok(metadata(&last, "resourceVersion").to_owned())
}

/// Writes through the API server of `host`. Each write is read from `other` at once, and from `host` before it is
/// overwritten. The last ones are read from all servers.
pub(crate) fn write(
    cluster: &Cluster,
    run: &Run,
    [host, other]: [&'static str; 2],
    interval: Duration,
) -> Result<()> {
    let mut registers = vec![Register::default(); REGISTERS_PER_SERVER];
    let read = |server: &str, index| cluster.servers[server].find(&target(&config_map(host, index, 0, 0)));
    let mut acknowledged = 0;
    for (value, index) in (1..).zip((0..REGISTERS_PER_SERVER).cycle()).take_while(|_| run.pause(interval)) {
        let register = &mut registers[index];
        let Some(found) = run.request(Destination::Api(host), || read(host, index)) else { continue };
        let current = check(register, found, host)?;
        let mut next = config_map(host, index, number(&current, "value")?, value);
        next["metadata"]["resourceVersion"] = metadata(&current, "resourceVersion").into();
        let (client, options) = (&cluster.servers[host].0, WriteOptions::default());
        let update = || Ok(call(client.update(&target(&next), next.to_string().into(), &options))?);
        if run.request(Destination::Api(host), update).is_none() {
            register.unacknowledged(value);
            continue;
        }
        register.acknowledged(value);
        acknowledged += 1;
        if let Some(found) = run.request(Destination::Api(other), || read(other, index)) {
            check(register, found, other)?;
        }
        let was_created = run.request(Destination::Api(host), || create_again(client, host, index));
        ensure!(was_created != Some(true), "{host} created the existing ConfigMap {host}-{index}");
    }
    for server in cluster.servers.keys() {
        for (index, register) in registers.iter_mut().enumerate() {
            check(register, eventually(&format!("a read from {server}"), || read(server, index))?, server)?;
        }
    }
    run.print(format!("{host} acknowledged {acknowledged} writes, and none is lost"));
    Ok(())
}

/// Watches the registers. A watch that ends or is silent resumes on the next API server, without a list. Once the
/// run has stopped, it must catch up with the stored values.
pub(crate) fn watch(cluster: &Cluster, run: &Run, resource_version: &str) -> Result<()> {
    let target = Target::of::<ConfigMap>().in_namespace("default");
    let mut options = ListOptions {
        labels: "register".into(),
        resource_version: resource_version.into(),
        ..Default::default()
    };
    let (mut watched, mut count, mut last_event) = (Watched::default(), 0, run.now());
    for (host, server) in cluster.servers.iter().cycle() {
        sleep(Duration::from_millis(200));
        if !run.pause(Duration::ZERO) && has_caught_up(cluster, &watched)? {
            break;
        }
        ensure!(
            run.now() < last_event + TIMEOUT,
            "no API server delivers the writes after resourceVersion {}",
            options.resource_version
        );
        let Ok(mut events) = call(server.0.watch(&target, &options)) else { continue };
        while let Ok(Some(event)) = call(events.try_next()) {
            let object: Value = serde_json::from_slice(&event.object)?;
            metadata(&object, "resourceVersion").clone_into(&mut options.resource_version);
            let name = metadata(&object, "name");
            match event.kind {
                RawKind::Modified => {
                    watched
                        .event(name, number(&object, "previous")?, number(&object, "value")?)
                        .context(*host)?;
                    (count, last_event) = (count + 1, run.now());
                }
                // Moves on, so that all servers are checked even without faults.
                RawKind::Bookmark => break,
                kind => bail!("the watch on {host} delivered {kind:?} for {name}"),
            }
        }
    }
    run.print(format!("the watch delivered {count} writes, each once and in order"));
    Ok(())
}

/// Creates a register that exists, and returns whether that succeeded. The rejected transaction fills the WAL but no
/// history: large stored values would make memory vary with each fault, by more than a leak adds.
fn create_again(client: &Client, host: &str, index: usize) -> Result<bool> {
    let mut object = config_map(host, index, 0, 0);
    object["data"]["padding"] = "x".repeat(PADDING_BYTES).into();
    let collection = Target::of::<ConfigMap>().in_namespace("default");
    match call(client.create(&collection, object.to_string().into(), &WriteOptions::default())) {
        Ok(_) => Ok(true),
        Err(error) if error.is_already_exists() => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn has_caught_up(cluster: &Cluster, watched: &Watched) -> Result<bool> {
    let path = "/api/v1/namespaces/default/configmaps?labelSelector=register";
    for object in eventually("the registers", || cluster.api.list(path))? {
        if !watched.has_reached(metadata(&object, "name"), number(&object, "value")?) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn check(register: &mut Register, found: Option<Value>, server: &str) -> Result<Value> {
    let object = found.with_context(|| format!("a ConfigMap is missing on {server}"))?;
    register
        .read(number(&object, "value")?)
        .with_context(|| format!("{} on {server}", metadata(&object, "name")))?;
    Ok(object)
}

fn config_map(host: &str, index: usize, previous: u64, value: u64) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"namespace": "default", "name": format!("{host}-{index}"), "labels": {"register": ""}},
        "data": {"previous": previous.to_string(), "value": value.to_string()},
    })
}

fn number(object: &Value, key: &str) -> Result<u64> {
    let number = object["data"][key].as_str().and_then(|text| text.parse().ok());
    number.with_context(|| format!("{} has no number in {key}", metadata(object, "name")))
}
