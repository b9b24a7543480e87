//! Plays the recorded workloads on the lab and compares what happens with what the reference did.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use client::{Client, DeleteRequest, Error, ListOptions, PatchKind, RawKind, Target, WriteOptions};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc};
use windlass_tests::behaviour::{Observation, Recording, differences, prefix_differences};
use windlass_tests::golden::scenarios;
use windlass_tests::lab::{Lab, TIMEOUT};
use windlass_tests::{recordings, timing};

/// The number of workloads that run concurrently. Most of them only wait, for a back-off or a deadline.
const CONCURRENCY: usize = 8;
/// Observations within this time share one comparison, which takes CPU from the lab.
const BATCH: Duration = Duration::from_millis(250);
/// How long a workload is still watched once it has matched its recording, to catch a late failure or an extra pod.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
async fn workloads_behave_as_recorded() -> Result<()> {
    let client = Lab::open()?.client()?;
    let paths = scenarios(&recordings("reference/behaviour")?)?;
    let mut recordings = paths.iter().map(|path| Recording::read(path)).collect::<Result<Vec<_>>>()?;
    // The longest first: the crash loops pass their shortest back-off before the busy workloads begin.
    let length = |recording: &Recording| recording.times.last().copied().unwrap_or_default();
    recordings.sort_by(|one, other| length(other).total_cmp(&length(one)));
    let permits = Arc::new(Semaphore::new(CONCURRENCY));
    let wanted = std::env::var("WINDLASS_TEST_CASE").unwrap_or_default();
    let mut cases = Vec::new();
    for mut recording in recordings {
        timing::widen(&mut recording);
        for seen in &mut recording.watched {
            // The recorded cluster had OpenShift's ConfigMap beside kube-root-ca.crt.
            if let Some(count) = seen.object.pointer_mut("/status/used/count~1configmaps") {
                *count = "1".into();
            }
        }
        if !recording.name.contains(&wanted) {
            continue;
        }
        let (client, permit) = (client.clone(), permits.clone().acquire_owned().await?);
        cases.push(tokio::spawn(async move {
            let _permit = permit;
            let outcome = outcome(&client, &recording).await;
            anyhow::Ok((recording, outcome))
        }));
    }
    let (count, mut failed) = (cases.len(), Vec::new());
    anyhow::ensure!(count > 0, "no recorded workload matches {wanted:?}");
    for case in cases {
        let (recording, different) = case.await??;
        failed.extend(different.into_iter().map(|difference| format!("{}: {difference}", recording.name)));
    }
    if failed.is_empty() {
        Ok(())
    } else {
        bail!("{count} cases played; differences:\n{}", failed.join("\n"))
    }
}

/// Plays a workload and returns its differences from the recording.
async fn outcome(client: &Client, recording: &Recording) -> Vec<String> {
    let started = Instant::now();
    let played = play(client, recording).await;
    let different = played.unwrap_or_else(|error| vec![format!("cannot be played: {error:#}")]);
    match different.as_slice() {
        [] => eprintln!("{}: equal after {} s", recording.name, started.elapsed().as_secs()),
        _ => eprintln!("{}: different\n    {}", recording.name, different.join("\n    ")),
    }
    different
}

/// The request target of a kind's collection.
fn target(kind: &str) -> Result<Target> {
    let (group, version, resource) = match kind {
        "Pod" => ("", "v1", "pods"),
        "Event" => ("", "v1", "events"),
        "Service" => ("", "v1", "services"),
        "ResourceQuota" => ("", "v1", "resourcequotas"),
        "PersistentVolume" => ("", "v1", "persistentvolumes"),
        "PersistentVolumeClaim" => ("", "v1", "persistentvolumeclaims"),
        "ReplicaSet" => ("apps", "v1", "replicasets"),
        "Deployment" => ("apps", "v1", "deployments"),
        "DaemonSet" => ("apps", "v1", "daemonsets"),
        "StatefulSet" => ("apps", "v1", "statefulsets"),
        "ControllerRevision" => ("apps", "v1", "controllerrevisions"),
        "Job" => ("batch", "v1", "jobs"),
        "CronJob" => ("batch", "v1", "cronjobs"),
        "EndpointSlice" => ("discovery.k8s.io", "v1", "endpointslices"),
        "PodDisruptionBudget" => ("policy", "v1", "poddisruptionbudgets"),
        "HorizontalPodAutoscaler" => ("autoscaling", "v2", "horizontalpodautoscalers"),
        _ => bail!("a recording has the kind {kind}, which this test does not know"),
    };
    Ok(Target {
        group: group.into(),
        version: version.into(),
        resource: resource.into(),
        ..Target::default()
    })
}

async fn play(client: &Client, recording: &Recording) -> Result<Vec<String>> {
    let namespace = format!("beh-{}", recording.name);
    prepare(client, &namespace).await?;
    let mut kinds: Vec<_> =
        recording.watched.iter().filter_map(|seen| seen.object["kind"].as_str()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let (sender, mut updates) = mpsc::channel(10_000);
    let (mut watches, everything) = (Vec::new(), ListOptions::default());
    for kind in kinds {
        let collection = target(kind)?.in_namespace(&namespace);
        let options = ListOptions {
            resource_version: client.list(&collection, &everything).await?.resource_version,
            ..Default::default()
        };
        watches.push(tokio::spawn(watch(client.clone(), collection, options, sender.clone())));
    }
    // The reference's binder saw the new volume only when it looked again, after everything else.
    let (volumes, others): (Vec<_>, Vec<_>) =
        recording.manifests.iter().partition(|manifest| manifest["kind"] == "PersistentVolume");
    let mut actual = Vec::new();
    for manifest in others {
        create(client, &namespace, manifest).await?;
        while !timing::is_settled(manifest, &actual) {
            let seen = tokio::time::timeout(TIMEOUT, updates.recv()).await.ok().flatten();
            actual.push(seen.with_context(|| format!("no controller reconciled the {}", manifest["kind"]))?);
        }
    }
    for action in &recording.actions {
        let early = observe(
            |actual| prefix_differences(&recording.watched[..action.after], actual),
            &mut actual,
            &mut updates,
        )
        .await;
        if !early.is_empty() {
            return Ok(early);
        }
        act(client, &namespace, &action.words).await?;
    }
    for volume in volumes {
        create(client, &namespace, volume).await?;
    }
    let compare = |actual: &[Observation]| differences(&recording.watched, actual);
    let mut different = observe(compare, &mut actual, &mut updates).await;
    if different.is_empty() {
        tokio::time::sleep(QUIET_PERIOD).await;
        actual.extend(std::iter::from_fn(|| updates.try_recv().ok()));
        different = observe(compare, &mut actual, &mut updates).await;
    }
    watches.iter().for_each(tokio::task::JoinHandle::abort);
    clean_up(client, &namespace, recording).await?;
    Ok(different)
}

/// Collects observations until `compare` finds no difference, or until the timeout.
async fn observe(
    compare: impl Fn(&[Observation]) -> Vec<String>,
    actual: &mut Vec<Observation>,
    updates: &mut mpsc::Receiver<Observation>,
) -> Vec<String> {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let different = compare(actual);
        if different.is_empty() || tokio::time::Instant::now() > deadline {
            return different;
        }
        let Ok(Some(seen)) = tokio::time::timeout_at(deadline, updates.recv()).await else {
            return different;
        };
        actual.push(seen);
        tokio::time::sleep(BATCH).await;
        while let Ok(seen) = updates.try_recv() {
            actual.push(seen);
        }
    }
}

async fn watch(
    client: Client,
    target: Target,
    mut options: ListOptions,
    sender: mpsc::Sender<Observation>,
) -> Result<()> {
    loop {
        let mut events = client.watch(&target, &options).await?;
        // A broken watch resumes from the last resourceVersion.
        while let Some(Ok(event)) = events.next().await {
            let object: Value = serde_json::from_slice(&event.object)?;
            options.resource_version =
                object["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned();
            let change = match event.kind {
                RawKind::Added => "ADDED",
                RawKind::Modified => "MODIFIED",
                RawKind::Deleted => "DELETED",
                RawKind::Bookmark => continue,
            };
            sender.send(Observation { change: change.to_owned(), object }).await?;
        }
    }
}

async fn prepare(client: &Client, namespace: &str) -> Result<()> {
    let namespaces = Target { version: "v1".into(), resource: "namespaces".into(), ..Target::default() };
    let started = Instant::now();
    let _ = client.delete(&namespaces.clone().named(namespace), &DeleteRequest::default()).await;
    let manifest = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
    while let Err(error) =
        client.create(&namespaces, manifest.to_string().into(), &WriteOptions::default()).await
    {
        anyhow::ensure!(started.elapsed() < TIMEOUT, "cannot create {namespace}: {error}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    for (resource, name) in [("serviceaccounts", "default"), ("configmaps", "kube-root-ca.crt")] {
        let wanted = Target { version: "v1".into(), resource: resource.into(), ..Target::default() };
        let wanted = wanted.in_namespace(namespace).named(name);
        while let Err(error) = client.get(&wanted).await {
            anyhow::ensure!(started.elapsed() < TIMEOUT, "no {resource}/{name} in {namespace}: {error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

async fn create(client: &Client, namespace: &str, manifest: &Value) -> Result<()> {
    let kind = manifest["kind"].as_str().unwrap_or_default();
    let collection = target(kind)?;
    let is_cluster_wide = kind == "PersistentVolume";
    if is_cluster_wide {
        let name = manifest["metadata"]["name"].as_str().unwrap_or_default();
        let _ = client.delete(&collection.clone().named(name), &DeleteRequest::default()).await;
    }
    let collection = if is_cluster_wide { collection } else { collection.in_namespace(namespace) };
    let (started, options) = (Instant::now(), WriteOptions::default());
    loop {
        match client.create(&collection, manifest.to_string().into(), &options).await {
            // An object from an earlier run is still terminating.
            Err(error) if error.is_already_exists() && started.elapsed() < TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            result => return result.map(|_| ()).map_err(Into::into),
        }
    }
}

async fn act(client: &Client, namespace: &str, words: &str) -> Result<()> {
    let parts: Vec<_> = words.split(' ').collect();
    match parts.as_slice() {
        ["delete", pod] => {
            let pod = target("Pod")?.in_namespace(namespace).named(pod.trim_start_matches("pod/"));
            client.delete(&pod, &DeleteRequest::default()).await?;
        }
        ["release", pod] => {
            let pod = target("Pod")?.in_namespace(namespace).named(pod.trim_start_matches("pod/"));
            let patch = json!({"metadata": {"annotations": {timing::RELEASED: "yes"}}});
            client
                .patch(&pod, PatchKind::Strategic, patch.to_string().into(), &WriteOptions::default())
                .await?;
        }
        ["suspend", name] => {
            let cron_job =
                target("CronJob")?.in_namespace(namespace).named(name.trim_start_matches("cronjob/"));
            let patch = json!({"spec": {"suspend": true}});
            client
                .patch(&cron_job, PatchKind::Strategic, patch.to_string().into(), &WriteOptions::default())
                .await?;
        }
        ["delete-foreground", path] => {
            let name = path.rsplit('/').next().unwrap_or_default();
            let options = serde_json::from_value(json!({"propagationPolicy": "Foreground"}))?;
            let set = target("ReplicaSet")?.in_namespace(namespace).named(name);
            client.delete(&set, &DeleteRequest { options: Some(options) }).await?;
        }
        ["set-image", object, change] => {
            let (container, image) = change.split_once('=').context("set-image takes CONTAINER=IMAGE")?;
            let patch = json!({"spec": {"template": {"spec": {"containers": [{"name": container, "image": image}]}}}});
            let deployment = target("Deployment")?
                .in_namespace(namespace)
                .named(object.trim_start_matches("deployments/"));
            client
                .patch(&deployment, PatchKind::Strategic, patch.to_string().into(), &WriteOptions::default())
                .await?;
        }
        _ => bail!("a recording has the action {words:?}, which this test does not know"),
    }
    Ok(())
}

async fn clean_up(client: &Client, namespace: &str, recording: &Recording) -> Result<()> {
    let namespaces = Target { version: "v1".into(), resource: "namespaces".into(), ..Target::default() };
    let namespace = namespaces.named(namespace);
    let request = DeleteRequest::default();
    client.delete(&namespace, &request).await?;
    for manifest in recording.manifests.iter().filter(|manifest| manifest["kind"] == "PersistentVolume") {
        let name = manifest["metadata"]["name"].as_str().unwrap_or_default();
        match client.delete(&target("PersistentVolume")?.named(name), &DeleteRequest::default()).await {
            Err(error @ Error::Api(_)) if !error.is_not_found() => bail!(error),
            _ => {}
        }
    }
    Ok(())
}
