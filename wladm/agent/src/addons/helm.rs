//! Installs `HelmChart` documents with the host's Helm. The labels of a release's newest revision say what it was
//! made from, so all control planes see without running Helm that it is current.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::{Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::yaml::confidential;
use client::{Client, ListOptions, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use tokio::time::Instant;
use tracing::info;
use wladm_data::backups::framing::HashingWriter;
use wladm_host::machine::ETC;
use wladm_host::node::host::Host;
use wladm_host::node::runtime::installed;
use wladm_host::node::supervisor::SERVICE_PATH;
use wladm_host::node::{http_proxy, services};
use wladm_host::text::{comma_separated, hex};

use super::directory::Listing;
use super::helm_record::Record;
use super::manifest::{ObjectId, PRUNE};
use super::objects::{CREATED, deleted_kind, reason_to_keep};
use super::summary;

/// A label with the value `REVISION-DIGEST`. Helm copies labels to later revisions, such as a user's.
pub(crate) const SOURCE: &str = "addons.windlass.dev/source";
/// Above Helm's own five minutes for a hook.
const TIMEOUT: Duration = Duration::from_secs(360);
/// A revision that was seen pending for so long can no longer have a Helm that works on it.
const ABANDONED_AFTER: Duration = Duration::from_secs(420);
/// What each revision adds to the back-off. It counts from the failed revision's start, so it exceeds [`TIMEOUT`].
const BACKOFF_STEP_MINUTES: u64 = 10;
const MAX_BACKOFF_MINUTES: u64 = 60;
/// Helm's limit for a release's name.
const MAX_NAME_BYTES: usize = 53;
/// Helm's list of repositories, in its working directory.
const REPOSITORIES: &str = ".repositories";

/// The `spec` of a `HelmChart`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Chart {
    chart: String,
    repo: Option<String>,
    version: Option<String>,
    values: Option<Map<String, Value>>,
    /// Helm acts on the manifests and hooks in a release's Secrets, which its namespace's editors can forge.
    #[serde(default, rename = "trustNamespace")]
    trusts_namespace: bool,
    #[serde(skip)]
    prune: Option<String>,
}

/// What a release needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Nothing,
    /// Creates the revision with this number.
    Upgrade(u64),
    /// The same document has failed, and is retried this many minutes after that attempt began.
    BackOff(u64),
    /// Replaces the revision that failed for a missing dependency. A further revision would be an upgrade, which skips
    /// the install hooks, and would push a working one out of the history.
    Repeat,
    /// Another Helm is at work.
    Wait,
    /// Deletes the pending revision of an agent that was interrupted, which blocks all others.
    Unlock,
}

/// One release.
pub(crate) struct Release<'a> {
    pub client: &'a Client,
    pub host: &'a Host,
    pub id: &'a ObjectId,
}

/// The UID of a release's newest revision, and when this agent first saw it. Its creationTimestamp is by another clock.
#[derive(Default)]
pub(crate) struct Sighting(Option<(String, Instant)>);

impl Sighting {
    /// Notes the newest revision, and returns for how long it has been the newest.
    pub(crate) fn observe(&mut self, uid: &str, now: Instant) -> Duration {
        self.0.take_if(|(seen, _)| seen != uid);
        now - self.0.get_or_insert_with(|| (uid.to_owned(), now)).1
    }
}

impl Chart {
    /// Validates a document of a file in `directory`.
    pub(crate) fn parse(id: &ObjectId, document: &Value, directory: &Path) -> Result<Self> {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
        ensure!(
            id.name.len() <= MAX_NAME_BYTES && id.name.chars().all(is_allowed) && !id.name.starts_with('-'),
            "a release's name has up to {MAX_NAME_BYTES} lower-case letters, digits, '-' and '.'"
        );
        for (part, known) in [
            (document, &["apiVersion", "kind", "metadata", "spec"][..]),
            (&document["metadata"], &["name", "annotations"][..]),
        ] {
            for key in part.as_object().into_iter().flat_map(Map::keys) {
                let shown = if confidential::is_name(key) && !part[key].is_null() { key } else { "..." };
                ensure!(known.contains(&key.as_str()), "a HelmChart has no field {shown:?} beside {known:?}");
            }
        }
        let mut spec: Self = confidential::from_value(&document["spec"]).context("spec")?;
        spec.prune = document["metadata"]["annotations"][PRUNE].as_str().map(str::to_owned);
        ensure!(!spec.chart.is_empty(), "spec.chart is empty");
        ensure!(
            !spec.chart.starts_with("oci://") || !has_credentials(&spec.chart),
            "spec.chart: Helm takes no password in an oci:// reference; run `helm registry login` as root"
        );
        let is_versioned = spec.repo.is_some() || spec.chart.starts_with("oci://");
        ensure!(
            spec.version.is_some() == is_versioned,
            "spec.version is required with spec.repo or an oci:// chart, and has no effect on others"
        );
        ensure!(
            spec.trusts_namespace || id.namespace == "kube-system",
            "whoever may write Secrets in the release's namespace could act as the cluster's administrator through Helm: \
             use kube-system, or set spec.trustNamespace: true if only administrators may"
        );
        if spec.is_local() {
            spec.chart = std::path::absolute(directory.join(&spec.chart))?.display().to_string();
        }
        Ok(spec)
    }

    /// The digest of a local chart's files; empty for a remote chart.
    pub(crate) fn content_digest(&self) -> Result<String> {
        if !self.is_local() {
            return Ok(String::new());
        }
        let listing = Listing::of(Path::new(&self.chart));
        ensure!(!listing.is_missing, "the path in spec.chart does not exist; a remote chart needs spec.repo");

        let mut digest = HashingWriter { out: std::io::sink(), sum: Sha256::new() };
        for (name, stamp) in &listing.files {
            stamp.as_ref().map_err(|why| anyhow!("cannot read {name} of the chart: {why}"))?;
            write!(digest, "\0{name}\0")?;
            std::io::copy(&mut File::open(listing.path(name))?, &mut digest)?;
        }
        Ok(hex(&digest.sum.finalize()))
    }

    /// If the chart's URL has credentials, makes it a repository in `scratch` and returns the chart's name there.
    /// Every user of the host can read Helm's arguments.
    pub(super) fn alias(&self, scratch: &Path) -> Result<Option<String>> {
        let url = self.repo.as_ref().unwrap_or(&self.chart);
        if !has_credentials(url) {
            return Ok(None);
        }
        let write = |name: &str, content: Value| std::fs::write(scratch.join(name), content.to_string());
        write(REPOSITORIES, json!({"repositories": [{"name": "addon", "url": url}]}))?;
        if self.repo.is_some() {
            return Ok(Some(format!("addon/{}", self.chart)));
        }
        let entry = json!({"name": "archive", "version": "1.0.0", "urls": [url]});
        write("addon-index.yaml", json!({"apiVersion": "v1", "entries": {"archive": [entry]}}))?;
        Ok(Some("addon/archive".to_owned()))
    }

    fn is_local(&self) -> bool {
        self.repo.is_none() && !self.chart.contains("://")
    }
}

/// Compares the newest revision of a release with the digest of its document. While add-ons are starting, a missing
/// dependency gets no back-off. `watched` is the result of [`Sighting::observe`].
pub(crate) fn plan(
    newest: Option<&Secret>,
    digest: &str,
    now: Timestamp,
    watched: Duration,
    is_starting: bool,
) -> Action {
    let Some(newest) = newest else { return Action::Upgrade(1) };
    let source = label(newest, SOURCE).strip_prefix(&format!("{}-", revision(newest)));
    let created = newest.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0);
    let minutes = revision(newest).saturating_mul(BACKOFF_STEP_MINUTES).min(MAX_BACKOFF_MINUTES);
    let is_due = now.duration_since(created).unsigned_abs().as_secs() >= minutes * 60;
    let upgrade = Action::Upgrade(revision(newest).saturating_add(1));
    match label(newest, "status") {
        "failed" if source == Some(digest) && !is_due && !is_starting => Action::BackOff(minutes),
        "failed" if source == Some(digest) => {
            match Record::decode(newest).filter(Record::lacked_dependency) {
                Some(record) if record.is_repeatable() => Action::Repeat,
                None if !is_due => Action::BackOff(minutes),
                _ => upgrade,
            }
        }
        "deployed" if source == Some(digest) => Action::Nothing,
        status if !status.starts_with("pending-") => upgrade,
        _ if source.is_some() && watched > ABANDONED_AFTER => Action::Unlock,
        _ => Action::Wait,
    }
}

impl Release<'_> {
    /// Installs or upgrades the release, unless it is current.
    pub(crate) async fn apply(
        &self,
        chart: &Chart,
        digest: &str,
        sighting: &mut Sighting,
        is_starting: bool,
    ) -> Result<()> {
        let newest = self.newest().await?;
        let watched = sighting.observe(newest.as_ref().map_or("", |newest| newest.uid()), Instant::now());
        let action = plan(newest.as_ref(), digest, Timestamp::now(), watched, is_starting);
        let revision = match (action, &newest) {
            (Action::Nothing, _) => return Ok(()),
            (Action::Upgrade(revision), _) => revision,
            (Action::BackOff(minutes), _) => {
                bail!("helm failed, and is retried after {minutes} minutes; see `helm history`")
            }
            (Action::Repeat, Some(failed)) => revision(failed),
            (Action::Unlock, Some(pending)) => {
                self.client.api::<Secret>().delete(&pending.key(), pending.uid()).await?;
                revision(pending)
            }
            _ => bail!("another Helm operation on the release is in progress; see `helm history`"),
        };
        let mut labels = vec![format!("{SOURCE}={revision}-{digest}")];
        if newest.as_ref().is_none_or(|newest| !label(newest, CREATED).is_empty()) {
            labels.push(format!("{CREATED}=true"));
        }
        // Always set, since Helm would keep the previous value.
        labels.push(format!("{PRUNE}={}", chart.prune.as_deref().unwrap_or("default")));
        let mut flags = vec![format!("--labels={}", comma_separated(labels))];
        let is_helm_3 = self.helm(&["version", "--short"]).await?.starts_with("v3.");
        let scratch = scratch()?;
        let alias = chart.alias(scratch.path())?;
        if alias.is_none() {
            flags.extend(chart.repo.iter().map(|repo| format!("--repo={repo}")));
        } else if chart.repo.is_some() {
            let mut update = vec!["repo", "update"];
            update.extend(is_helm_3.then_some("--fail-on-repo-update-fail"));
            self.helm_in(&scratch, &update, &Value::Null).await?;
        }
        flags.extend(chart.version.iter().map(|version| format!("--version={version}")));
        // Helm 4 applies on the server, where a field that somebody has edited is a conflict.
        if !is_helm_3 {
            flags.extend(["--server-side=true", "--force-conflicts"].map(str::to_owned));
        }
        let mut arguments =
            vec!["upgrade", "--install", "--create-namespace", "--reset-values", "--values=-"];
        let name = alias.as_ref().unwrap_or(&chart.chart);
        arguments.extend(flags.iter().map(String::as_str).chain(["--", &self.id.name, name]));
        let values = Value::from(chart.values.clone().unwrap_or_default());
        if let Some(failed) = newest.filter(|_| action == Action::Repeat) {
            self.set_aside(failed).await?;
        }
        let outcome = self.helm_in(&scratch, &arguments, &values).await;
        self.put_back().await?;
        outcome?;
        info!(release = %self.id, revision, "installed a chart");
        Ok(())
    }

    /// Uninstalls the release, or returns the reason to keep it.
    pub(crate) async fn prune(&self) -> Result<Option<String>> {
        self.put_back().await?;
        let Some(newest) = self.newest().await? else { return Ok(None) };
        let mut marks: BTreeMap<_, _> = newest.metadata.labels.unwrap_or_default();
        marks.retain(|_, value| value != "default");
        let objects = confidential::documents(&self.helm(&["get", "manifest", &self.id.name]).await?)?;
        let deleted = objects
            .iter()
            .filter(|object| object["metadata"]["annotations"]["helm.sh/resource-policy"] != "keep")
            .flat_map(|object| {
                object["items"].as_array().map_or(std::slice::from_ref(object), Vec::as_slice)
            });
        let kinds =
            deleted.filter_map(|object| Some(deleted_kind(object["kind"].as_str()?, &object["spec"])));
        let reason = reason_to_keep(&marks, &Vec::from_iter(kinds));
        if reason.is_none() {
            self.helm(&["uninstall", &self.id.name]).await?;
        }
        Ok(reason)
    }

    /// Hides a failed revision from Helm, which then creates it again and adopts its objects.
    async fn set_aside(&self, failed: Secret) -> Result<()> {
        self.put_back().await?;
        self.rename(failed, self.aside_name(), "wladm").await
    }

    /// Undoes [`Self::set_aside`], unless Helm has created the revision again. A failed download or an agent that died
    /// leaves none, and without one the objects could not be pruned.
    async fn put_back(&self) -> Result<()> {
        let key = client::Key::new(&self.id.namespace, self.aside_name());
        let Some(aside) = self.client.api::<Secret>().get(&key).await? else { return Ok(()) };
        let name = format!("sh.helm.release.v1.{}.v{}", self.id.name, revision(&aside));
        self.rename(aside, name, "helm").await
    }

    fn aside_name(&self) -> String {
        format!("windlass.failed-release.{}", self.id.name)
    }

    /// A Secret that has the new name already stays as it is.
    async fn rename(&self, old: Secret, name: String, owner: &str) -> Result<()> {
        let secrets = self.client.api::<Secret>();
        let mut new = old.clone();
        new.metadata.name = Some(name);
        new.metadata.resource_version = None;
        new.metadata.uid = None;
        new.metadata.labels.get_or_insert_default().insert("owner".to_owned(), owner.to_owned());
        match secrets.create(&new).await {
            Err(error) if !error.is_already_exists() => Err(error.into()),
            _ => Ok(secrets.delete(&old.key(), old.uid()).await?),
        }
    }

    async fn newest(&self) -> Result<Option<Secret>> {
        let labels = format!("owner=helm,name={},status!=superseded", self.id.name);
        let options = ListOptions { labels, ..ListOptions::default() };
        Ok(self
            .client
            .api::<Secret>()
            .list(&self.id.namespace, &options)
            .await?
            .into_iter()
            .max_by_key(revision))
    }

    async fn helm(&self, arguments: &[&str]) -> Result<String> {
        self.helm_in(&scratch()?, arguments, &Value::Null).await
    }

    async fn helm_in(&self, scratch: &TempDir, arguments: &[&str], values: &Value) -> Result<String> {
        let binary = installed::find("helm")
            .with_context(|| format!("charts need Helm 3.13 or later in {SERVICE_PATH}"))?;
        // Values may be secret: the file has no name, and is in memory.
        let mut stdin = tempfile::tempfile_in("/run")?;
        stdin.write_all(values.to_string().as_bytes())?;
        stdin.rewind()?;
        let mut command = tokio::process::Command::new(binary);
        command.args(arguments).current_dir(scratch.path()).stdin(stdin).kill_on_drop(true).env_clear();
        command.envs([("PATH", SERVICE_PATH), ("HOME", "/root"), ("HELM_NAMESPACE", &self.id.namespace)]);
        command.env("KUBECONFIG", self.host.path(ETC).join("admin.conf"));
        command
            .env("HELM_CACHE_HOME", scratch.path().join(".helm"))
            .env("HELM_REPOSITORY_CONFIG", scratch.path().join(REPOSITORIES))
            .env("HELM_REPOSITORY_CACHE", scratch.path())
            .env("KUBECACHEDIR", scratch.path().join(".kube"));
        // Charts are downloaded through the same proxy as images.
        command.envs(http_proxy::variables(services::CONTAINERD)?);
        let output = tokio::time::timeout(TIMEOUT, command.output()).await;
        let output = output.map_err(|_| anyhow!("helm did not finish within {} s", TIMEOUT.as_secs()))?;
        let output = output.context("cannot run helm")?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        // `helm repo update` prints its cause to standard output.
        ensure!(output.status.success(), summary::of_helm(format!("{stderr}{stdout}"), values));
        Ok(stdout.into_owned())
    }
}

/// A private working directory. Helm prefers a path in it to a repository's chart of that name.
fn scratch() -> std::io::Result<TempDir> {
    tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()
}

/// Whether a URL has a user, or a query, which may be a token.
fn has_credentials(url: &str) -> bool {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    rest.contains('?') || rest.split('/').next().is_some_and(|host| host.contains('@'))
}

fn label<'a>(secret: &'a Secret, name: &str) -> &'a str {
    secret.metadata.labels.as_ref().and_then(|labels| labels.get(name)).map_or("", String::as_str)
}

fn revision(secret: &Secret) -> u64 {
    label(secret, "version").parse().unwrap_or_default()
}
