//! Static pods: one for each manifest in `--pod-manifest-path`, shown in the API as read-only mirror pods.
//! Upstream: the file source of `pkg/kubelet/config`.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use api::pod::MIRROR_ANNOTATION;
use client::Object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Toleration};
use process::AtomicFile;
use sha2::{Digest, Sha256};
use tracing::{info, warn};

use crate::host::checkpoint::{self, CheckpointError};
use crate::host::files::optional;
use crate::pods::PodWorkers;
use crate::spec::mirror::{HASH, SEEN, SOURCE};
use crate::spec::{DesiredState, api_references};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CHECKPOINT_FILE: &str = "static-pods.v1.json";

/// Files with their modification time, size and inode; `None` for a link that leads nowhere.
type Files = BTreeMap<PathBuf, Option<(SystemTime, u64, u64)>>;

/// The last valid pod of each manifest.
type Parsed = BTreeMap<PathBuf, Arc<Pod>>;

/// Runs the static pods of a directory. The first scan is done when this returns.
pub(crate) fn start(pods: &PodWorkers, directory: PathBuf, drain: &process::Drain) {
    let parsed = load_checkpoint(&pods.shared().settings.root_dir).unwrap_or_else(|error| {
        warn!(error = process::error_chain(&error), "cannot read the checkpoint of static pods");
        Parsed::new()
    });
    let saved: BTreeMap<_, _> = parsed.values().map(|pod| (pod.uid().to_owned(), pod.clone())).collect();
    let mut manifests = Manifests {
        pods: pods.clone(),
        directory,
        files: None,
        parsed,
        wanted: saved.clone(),
        running: BTreeMap::new(),
    };
    manifests.scan();
    for uid in saved.keys().filter(|uid| !manifests.wanted.contains_key(*uid)) {
        pods.update_pod(uid, DesiredState::Remove(None));
    }
    drain.spawn_until_drain("static pods", async move {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            manifests.scan();
        }
    });
}

struct Manifests {
    pods: PodWorkers,
    directory: PathBuf,
    /// `None` until the directory has been read.
    files: Option<Files>,
    parsed: Parsed,
    /// The pods of the manifests by uid, which is the hash of their manifest.
    wanted: BTreeMap<String, Arc<Pod>>,
    /// The static pods that have a worker.
    running: BTreeMap<String, Arc<Pod>>,
}

impl Manifests {
    fn scan(&mut self) {
        match files(&self.directory) {
            Ok(files) if Some(&files) != self.files.as_ref() => {
                let shared = self.pods.shared();
                self.wanted = read(&files, &mut self.parsed, &shared.node.name, |path, error| {
                    warn!(file = %path.display(), error, "ignoring a static pod manifest");
                    let message = format!("Ignoring {}: {error}", path.display());
                    shared.events.node_normal(&shared.node.name, "InvalidStaticPod", message);
                });
                self.files = Some(files);
                self.save();
            }
            Ok(_) => {}
            Err(error) => {
                warn!(directory = %self.directory.display(), %error, "cannot read --pod-manifest-path")
            }
        }
        for (uid, pod) in self.running.extract_if(.., |uid, _| !self.wanted.contains_key(uid)) {
            info!(pod = %pod.key(), "static pod removed");
            self.pods.update_pod(&uid, DesiredState::Remove(Some(pod)));
        }
        for (uid, pod) in &self.wanted {
            // An older version may still hold what this one needs: its ports, its data.
            if !self.running.contains_key(uid) && !self.pods.is_being_removed(&pod.key()) {
                info!(pod = %pod.key(), "static pod added");
                self.pods.update_pod(uid, DesiredState::Run(pod.clone()));
                self.running.insert(uid.clone(), pod.clone());
            }
        }
        let all_known = self.files.as_ref().is_some_and(|files| files.len() == self.parsed.len());
        self.pods.keep_static_orphans(!all_known);
    }

    fn save(&self) {
        let wanted = self.parsed.iter().filter(|(_, pod)| self.wanted.contains_key(pod.uid()));
        let wanted: Vec<_> = wanted.map(|(path, pod)| (path, &**pod)).collect();
        if let Err(error) = save_checkpoint(&self.pods.shared().settings.root_dir, &wanted) {
            warn!(error = process::error_chain(&error), "cannot checkpoint the static pods");
        }
    }
}

/// The pods to run, by UID. A manifest that became invalid keeps its last pod; of several for one pod, the
/// first by [`precedence`] counts.
fn read(
    files: &Files,
    parsed: &mut Parsed,
    node: &str,
    mut reject: impl FnMut(&Path, String),
) -> BTreeMap<String, Arc<Pod>> {
    parsed.retain(|path, _| files.contains_key(path));
    let mut wanted = BTreeMap::<String, Arc<Pod>>::new();
    let mut paths: Vec<_> = files.keys().collect();
    paths.sort_by_key(|path| precedence(path));
    for path in paths {
        let text = std::fs::read(path).map_err(|error| error.to_string());
        let contained = |text: Vec<u8>| {
            process::contain(|| parse(&text, path, node)).map_err(|panicked| panicked.to_string())?
        };
        match text.and_then(contained) {
            // A running pod keeps its defaults and its QoS class, which another release may compute differently.
            Ok(pod) if parsed.get(path).is_some_and(|known| known.uid() == pod.uid()) => {}
            Ok(pod) => _ = parsed.insert(path.clone(), Arc::new(pod)),
            Err(error) => reject(path, error),
        }
        let Some(pod) = parsed.get(path) else { continue };
        if wanted.values().any(|other| other.key() == pod.key()) {
            reject(path, format!("another manifest already defines pod {}", pod.key()));
        } else {
            wanted.insert(pod.uid().to_owned(), pod.clone());
        }
    }
    wanted
}

/// Sorts a manifest before its backup copies. The path is part of the UID, so a copy that won would replace
/// the running pod and erase its `emptyDir` volumes.
fn precedence(path: &Path) -> (bool, usize) {
    let extension = path.extension().and_then(|extension| extension.to_str());
    (!matches!(extension, Some("yaml" | "yml" | "json")), path.as_os_str().len())
}

/// Lists the manifests. A missing directory has none.
fn files(directory: &Path) -> std::io::Result<Files> {
    let mut files = Files::new();
    for entry in optional(std::fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with('.') {
            continue;
        }
        let version = match std::fs::metadata(entry.path()) {
            Ok(metadata) if metadata.is_file() => {
                Some((metadata.modified()?, metadata.len(), metadata.ino()))
            }
            Ok(_) => continue,
            Err(_) => None,
        };
        files.insert(entry.path(), version);
    }
    Ok(files)
}

/// The pod of a manifest, with defaults filled in as the API server would.
fn parse(bytes: &[u8], path: &Path, node: &str) -> Result<Pod, String> {
    let text = input::decode(bytes).map_err(|error| error.to_string())?;
    let resource = api::resource::find("", "v1", "pods").expect("pods are built in");
    let decoded = api::decode::yaml(text.as_bytes(), &resource.schema, api::decode::FieldValidation::Strict);
    // Errors become Events, and a static pod cannot keep its passwords in a Secret.
    let unquoted = |error: api::decode::DecodeError| match api::yaml::from_str::<serde_json::Value>(&text) {
        Ok(document) => api::yaml::confidential::without_bare_keys(error.to_string(), &document),
        Err(syntax) => syntax.to_string(),
    };
    let mut object = decoded.map_err(unquoted)?.object;
    let hash = Sha256::new()
        .chain_update(node)
        .chain_update(path.to_string_lossy().as_bytes())
        .chain_update(bytes)
        .finalize();
    let uid: String = hash[..16].iter().map(|byte| format!("{byte:02x}")).collect();
    let name = format!("{}-{node}", object["metadata"]["name"].as_str().unwrap_or_default());
    object["metadata"]["name"] = name.into();
    if object["metadata"]["namespace"].is_null() {
        object["metadata"]["namespace"] = "default".into();
    }
    object["spec"]["nodeName"] = node.into();
    api::defaults::apply(resource, &mut object);
    (resource.strategy.prepare)("", &mut object, None);
    api::resource::app_armor::fill_in(&mut object);
    let failures = api::validation::validate(resource, "", &object, None);
    if !failures.is_empty() {
        let messages = failures.iter().map(|failure| match failure.message.split_once(": ") {
            Some((cause, _)) if [".env[", ".httpHeaders"].iter().any(|list| failure.field.contains(list)) => {
                format!("{}: {cause}", failure.field)
            }
            _ => failure.to_string(),
        });
        return Err(messages.collect::<Vec<_>>().join(", "));
    }
    let mut pod: Pod = api::decode::from_value(&object).map_err(|error| error.to_string())?;
    if process::features::Feature::PreventStaticPodAPIReferences.is_enabled()
        && let Some(kind) = pod.spec.as_ref().and_then(api_references::first_referenced_kind)
    {
        return Err(format!("static pods may not reference {kind}"));
    }
    let seen = Timestamp::now().to_string();
    let notes = [(HASH, uid.clone()), (SOURCE, "file".to_owned()), (SEEN, seen)];
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.extend(notes.map(|(name, value)| (name.to_owned(), value)));
    // The manifest may be the output of `kubectl get`.
    annotations.remove(MIRROR_ANNOTATION);
    pod.metadata.resource_version = None;
    pod.metadata.uid = Some(uid);
    // As upstream, no `NoExecute` taint evicts a static pod.
    let stays = Toleration {
        operator: Some("Exists".to_owned()),
        effect: Some("NoExecute".to_owned()),
        ..Toleration::default()
    };
    pod.spec.get_or_insert_default().tolerations.get_or_insert_default().push(stays);
    Ok(pod)
}

/// Loads the static pods of the last run, so that a manifest that is invalid at startup keeps its pod.
fn load_checkpoint(root: &Path) -> Result<Parsed, CheckpointError> {
    let file = root.join(CHECKPOINT_FILE);
    let pods: Vec<(PathBuf, serde_json::Value)> = checkpoint::load(&file)?.unwrap_or_default();
    let pods = pods.into_iter().map(|(path, pod)| Ok((path, Arc::new(api::decode::from_value(&pod)?))));
    pods.collect::<Result<_, _>>().map_err(|error| CheckpointError::Damaged(file, error))
}

/// Replaces the checkpoint atomically. It is private because manifests may hold secrets.
fn save_checkpoint(root: &Path, pods: &[(&PathBuf, &Pod)]) -> io::Result<()> {
    let pods = Vec::from_iter(pods.iter().map(|(path, pod)| (path, crate::spec::raw_json(pod))));
    Ok(AtomicFile::new(&root.join(CHECKPOINT_FILE)).mode(0o600).write(serde_json::to_vec(&pods)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::mirror::{is_mirror, is_static, mirror_of, mirrors};

    #[test]
    fn a_manifest_becomes_a_pod_of_this_node() {
        let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec:\n  containers: [{name: c, image: web}]\n";
        let parse = |text: &str| parse(text.as_bytes(), Path::new("/m/web.yaml"), "n1");
        let pod = parse(text).unwrap();
        assert_eq!((pod.name(), pod.namespace()), ("web-n1", "default"));
        assert_eq!(pod.spec.as_ref().unwrap().restart_policy.as_deref(), Some("Always"));
        assert_eq!(pod.uid().len(), 32);
        assert!(is_static(&pod) && !is_mirror(&pod));
        let mirror = mirror_of(&pod);
        assert!(is_mirror(&mirror) && mirrors(&mirror, &pod));
        let other = parse(&text.replace("image: web", "image: web:2")).unwrap();
        assert!(other.uid() != pod.uid() && !mirrors(&mirror, &other));
        assert!(parse("kind: Pod\napiVersion: v1\nspec: {wrong: 1}").is_err());
    }

    const EXPORTED: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web, resourceVersion: '7'}\n\
                            spec: {containers: [{name: c, image: web}]}";

    #[test]
    fn annotations_do_not_make_a_pod_of_the_api_server_static() {
        let mut pod = parse(EXPORTED.as_bytes(), Path::new("web.yaml"), "n1").unwrap();
        assert!(is_static(&pod));
        pod.metadata.resource_version = Some("7".to_owned());
        assert!(!is_static(&pod));
    }

    #[test]
    fn links_count_duplicates_do_not_and_a_typo_stops_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let mut parsed = Parsed::new();
        let mut scan = || {
            let (files, mut rejected) = (files(directory.path()).unwrap(), Vec::new());
            let wanted = read(&files, &mut parsed, "n1", |path, _| rejected.push(path.to_owned()));
            (wanted.into_keys().collect::<Vec<_>>(), rejected)
        };
        std::fs::write(path(".target"), EXPORTED).unwrap();
        std::os::unix::fs::symlink(".target", path("a")).unwrap();
        let (uids, _) = scan();
        assert_eq!(uids.len(), 1);
        std::fs::write(path("a.bak"), EXPORTED).unwrap();
        std::os::unix::fs::symlink("nowhere", path("b")).unwrap();
        assert_eq!(scan(), (uids.clone(), ["b", "a.bak"].map(path).into()));
        std::fs::write(path(".target"), "spec: [").unwrap();
        assert_eq!(scan(), (uids, ["a", "b", "a.bak"].map(path).into()));
        for name in ["a", "a.bak"] {
            std::fs::remove_file(path(name)).unwrap();
        }
        assert!(scan().0.is_empty());
    }

    #[test]
    fn a_backup_copy_does_not_replace_the_running_pod() {
        let directory = tempfile::tempdir().unwrap();
        let add = |name: &str| {
            std::fs::write(directory.path().join(name), EXPORTED).unwrap();
            let wanted = read(&files(directory.path()).unwrap(), &mut Parsed::new(), "n1", |_, _| {});
            wanted.into_keys().collect::<Vec<_>>()
        };
        let running = add("web.yaml");
        assert_eq!(running.len(), 1);
        for copy in ["web.bak", "#web.yaml#", "web-old.yaml", "web.yaml~"] {
            assert_eq!(add(copy), running, "{copy}");
        }
    }

    #[test]
    fn a_manifest_may_name_no_api_object() {
        let parsed = |container: &str, spec: &str| {
            let spec = format!("{{containers: [{{name: c, image: i, {container}}}], {spec}}}");
            let text = format!("{{apiVersion: v1, kind: Pod, metadata: {{name: p}}, spec: {spec}}}");
            parse(text.as_bytes(), Path::new("p.yaml"), "n1").map(drop)
        };
        assert_eq!(parsed("", "volumes: [{name: v, projected: {sources: [{downwardAPI: {}}]}}]"), Ok(()));
        for (container, spec, kind) in [
            ("", "serviceAccountName: a", "serviceaccounts"),
            ("", "imagePullSecrets: [{name: s}]", "secrets"),
            ("envFrom: [{configMapRef: {name: m}}]", "", "configmaps"),
            ("env: [{name: A, valueFrom: {secretKeyRef: {name: s, key: k}}}]", "", "secrets"),
            ("", "volumes: [{name: v, secret: {secretName: s}}]", "secrets"),
            ("", "volumes: [{name: v, projected: {sources: [{configMap: {name: m}}]}}]", "configmaps"),
            ("", "volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]", "persistentvolumeclaims"),
        ] {
            assert_eq!(parsed(container, spec), Err(format!("static pods may not reference {kind}")));
        }
    }

    #[test]
    fn an_error_names_the_field_and_no_password() {
        for (variable, expected) in [
            ("{name: PW, value: *MARK}", "line 4"),
            ("{name: PW, value: [MARK]}", "env.value"),
            ("{name: PW=MARK}", "env[0].name: Invalid value"),
            ("{name: PW, value:MARK}", "env[0].<key without a value>"),
            ("PW=MARK", "containers.env"),
        ] {
            let text = EXPORTED.replace("image: web", &format!("image: web, env: [{variable}]"));
            let error = parse(text.as_bytes(), Path::new("web.yaml"), "n1").unwrap_err();
            assert!(error.contains(expected) && !error.contains("MARK"), "{error}");
        }
    }

    #[test]
    fn a_raised_release_changes_a_pod_only_with_its_manifest() {
        let (manifests, root) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let text = "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {resources: {requests: {cpu: 1, memory: 1Gi}},
            containers: [{name: c, image: i, resources: {limits: {cpu: 1, memory: 1Gi}}}]}}";
        let start_kubelet = |text: &str| {
            let path = manifests.path().join("p.yaml");
            std::fs::write(&path, text).unwrap();
            let mut parsed = load_checkpoint(root.path()).unwrap();
            read(&files(manifests.path()).unwrap(), &mut parsed, "n1", |_, error| panic!("{error}"));
            save_checkpoint(root.path(), &[(&path, &*parsed[&path])]).unwrap();
            parsed[&path].clone()
        };
        let running = start_kubelet(text);
        assert_eq!(crate::spec::qos(&running), "Burstable");

        api::Release::V1_37.serve();
        assert_eq!(start_kubelet(text), running);
        assert_eq!(crate::spec::qos(&start_kubelet(&format!("{text}\n"))), "Guaranteed");
    }

    #[test]
    fn a_manifest_may_project_no_trust_bundle_or_certificate() {
        api::Release::V1_37.serve();
        for (source, kind) in [
            ("clusterTrustBundle: {name: b, path: p}", "clustertrustbundles"),
            (
                "podCertificate: {signerName: a.io/s, keyType: ED25519, credentialBundlePath: p}",
                "podcertificates",
            ),
        ] {
            let volumes =
                format!("volumes: [{{name: v, projected: {{sources: [{{{source}}}]}}}}], containers");
            let parsed =
                parse(EXPORTED.replace("containers", &volumes).as_bytes(), Path::new("p.yaml"), "n1");
            assert_eq!(parsed.map(drop), Err(format!("static pods may not reference {kind}")));
        }
    }
}
