//! Plays the recordings of kube-apiserver, with the player that comes with them, on our store and on etcd.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use windlass_tests::golden::scenarios;
use windlass_tests::recordings;
use windlass_tests::server::{ApiServer, Store};

/// The number of concurrent servers. Each plays its scenarios in sequence, as some change cluster-wide defaults.
const SERVERS: usize = 3;

/// Metrics missing from the recorded list: upstream had not emitted them yet, or its library has no such metric.
const UNLISTED: [&str; 4] = [
    "aggregator_unavailable_apiservice_total",
    "apiserver_audit_error_total",
    "apiserver_flowcontrol_rejected_requests_total",
    "process_threads",
];

/// What upstream's dashboards and alerts query, and every server has after a few requests.
const REQUIRED: [&str; 10] = [
    "apiserver_current_inflight_requests",
    "apiserver_flowcontrol_dispatched_requests_total",
    "apiserver_request_duration_seconds",
    "apiserver_request_sli_duration_seconds",
    "apiserver_request_total",
    "apiserver_resource_objects",
    "authentication_attempts",
    "process_cpu_seconds_total",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
];

#[test]
#[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
fn conversations_are_as_recorded_on_our_store() -> Result<()> {
    play(Store::Windlass)
}

#[test]
#[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
fn conversations_are_as_recorded_on_etcd() -> Result<()> {
    play(Store::Etcd)
}

fn play(store: Store) -> Result<()> {
    let (files, documented) = (scenarios(&recordings("golden")?)?, field_descriptions()?);
    let failures: Vec<_> = std::thread::scope(|scope| {
        let shares = files.chunks(files.len().div_ceil(SERVERS));
        let players: Vec<_> =
            shares.map(|share| scope.spawn(|| play_share(store, share, &documented))).collect();
        let errors = players.into_iter().filter_map(|player| player.join().expect("no panic").err());
        errors.map(|error| format!("{error:#}")).collect()
    });
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn play_share(store: Store, files: &[PathBuf], documented: &BTreeSet<String>) -> Result<()> {
    let (root, copies, server) = (recordings("golden")?, tempfile::tempdir()?, ApiServer::start(store)?);
    for file in files {
        let name = file.strip_prefix(&root)?.to_string_lossy().replace('/', ".");
        let mut text = fs::read_to_string(file)?;
        if name.starts_with("machinery.tables.") {
            text = comparable_tables(&text, documented)?;
        } else if name == "machinery.watch.live.json" {
            // The watch has to outlast the writes that follow it.
            text = text.replace(r#""timeoutSeconds": "2""#, r#""timeoutSeconds": "20""#);
        }
        fs::write(copies.path().join(name), text)?;
    }
    let mut command = Command::new("python3");
    command
        .arg("-B")
        .arg(root.join("replay.py"))
        .args(["--server", &server.url, "--tokens"])
        .arg(server.tokens()?);
    let output = command.arg(copies.path()).output().context("cannot start python3")?;
    let report = String::from_utf8([output.stderr, output.stdout].concat())?;
    ensure!(report.lines().last() == Some(&format!("{} passed, 0 failed", files.len())), "{report}");
    check_metrics(&server)
}

/// The description of every field in upstream's OpenAPI document.
fn field_descriptions() -> Result<BTreeSet<String>> {
    fn members(value: &Value) -> impl Iterator<Item = &Value> {
        value.as_object().into_iter().flat_map(|object| object.values())
    }
    let document: Value = serde_json::from_slice(&fs::read(recordings("reference/swagger.json")?)?)?;
    let fields = members(&document["definitions"]).flat_map(|schema| members(&schema["properties"]));
    Ok(fields.filter_map(|field| Some(field["description"].as_str()?.to_owned())).collect())
}

/// Our columns always carry the description of an API field. Where upstream's printers have a sentence of their
/// own instead, that one string is left out of the comparison. So is an age that was recorded as a literal `0s`.
fn comparable_tables(scenario: &str, documented: &BTreeSet<String>) -> Result<String> {
    let mut scenario: Value = serde_json::from_str(scenario)?;
    for step in scenario["steps"].as_array_mut().into_iter().flatten() {
        let mut ignored = step["ignore"].as_array().cloned().unwrap_or_default();
        let columns = step.pointer_mut("/expect/body/columnDefinitions").and_then(Value::as_array_mut);
        for (index, column) in columns.into_iter().flatten().filter_map(Value::as_object_mut).enumerate() {
            if column["description"].as_str().is_some_and(|text| !documented.contains(text)) {
                column.remove("description");
                ignored.push(format!("columnDefinitions[{index}].description").into());
            }
        }
        let rows = step.pointer_mut("/expect/body/rows").and_then(Value::as_array_mut);
        for (index, row) in rows.into_iter().flatten().enumerate() {
            let Some(cells) = row["cells"].as_array_mut() else { continue };
            if let Some(age) = cells.iter().position(|cell| cell == "0s") {
                cells.remove(age);
                ignored.push(format!("rows[{index}].cells[{age}]").into());
            }
        }
        step["ignore"] = ignored.into();
    }
    Ok(scenario.to_string())
}

/// Checks that each metric has upstream's name, type and labels, and that those which dashboards need exist.
fn check_metrics(server: &ApiServer) -> Result<()> {
    let known = fs::read_to_string(recordings("reference/metrics/apiserver.txt")?)?;
    let known: BTreeMap<_, _> = known
        .lines()
        .filter_map(|line| {
            let (name, rest) = line.split_once(' ')?;
            let (kind, labels) = rest.split_once(" {")?;
            let labels: BTreeSet<_> = labels.trim_end_matches('}').split(',').collect();
            Some((name, (kind, labels)))
        })
        .collect();
    let mut command = Command::new("curl");
    command.args(["-sf", "-H", "Authorization: Bearer admin-token", "--cacert"]).arg(server.certificate());
    let response = command.arg(format!("{}/metrics", server.url)).output().context("cannot start curl")?;
    let text = String::from_utf8(response.stdout)?;
    let (mut missing, mut unexpected) = (BTreeSet::from(REQUIRED), BTreeSet::new());
    let mut expected = &BTreeSet::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            missing.remove(name);
            match known.get(name).filter(|(known, _)| *known == kind) {
                Some((_, labels)) => expected = labels,
                None => drop(unexpected.insert(format!("{name}: {kind}"))),
            }
        } else if let Some((name, rest)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let labels = rest.split("\",").filter_map(|label| Some(label.split_once('=')?.0));
            let labels = labels.filter(|label| *label != "le" && !expected.contains(label));
            unexpected.extend(labels.map(|label| format!("{name}: label {label}")));
        }
    }
    unexpected
        .retain(|one| !one.starts_with("windlass_") && !UNLISTED.iter().any(|name| one.starts_with(name)));
    ensure!(
        missing.is_empty() && unexpected.is_empty(),
        "missing: {missing:?}; not upstream's: {unexpected:#?}"
    );
    Ok(())
}
