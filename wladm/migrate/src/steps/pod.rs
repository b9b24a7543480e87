//! The temporary pod through which a claim of any driver is read or written.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use api::json::JsonExt;
use clap::Args;
use client::{Key, ListOptions, Target, WriteOptions};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use wladm_host::progress::{Progress, Timeout};

use super::super::metadata::Metadata;
use super::cluster::Cluster;

/// Where the pod has the volume's directory or device.
pub(super) const PATH: &str = "/volume";
/// The label of these pods, with the UID of their claim. The plan's scripts know it too.
const LABEL: &str = "windlass.dev/migration";
/// A pod that a killed command has left ends after a week.
const LIFETIME_SECONDS: u32 = 7 * 24 * 3600;

/// The flags of the commands that start such a pod.
#[derive(Args, Debug)]
pub(super) struct PodArgs {
    /// The node that runs the pod [default: any].
    #[arg(long)]
    node: Option<String>,
    /// The pod's image. It needs GNU tar, findutils and coreutils.
    #[arg(long, env = "WLADM_COPY_IMAGE", default_value = "docker.io/library/debian:stable-slim")]
    image: String,
    #[command(flatten)]
    timeout: Timeout,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Access {
    Read,
    Write,
}

impl PodArgs {
    /// Runs `work` while a pod mounts the claim. `work` gets the start of a command line that runs a command there.
    pub(super) async fn run<T>(
        &self,
        cluster: &Cluster,
        claim: &Value,
        access: Access,
        work: impl AsyncFnOnce(Command) -> Result<T>,
    ) -> Result<T> {
        let pods = Target::of::<Pod>().in_namespace(claim.namespace());
        let users = cluster.list(pods.clone(), ListOptions::default()).await?;
        if let Some(user) = users.iter().find(|pod| is_user(pod, claim)) {
            bail!("the pod {} uses the claim {}. Stop it first", user.name(), claim.key());
        }
        self.remove(cluster, claim).await?;

        let in_pod = async {
            let manifest = self.manifest(claim, access).to_string();
            let created = cluster.client.create(&pods, manifest.into(), &WriteOptions::default()).await;
            let pod: Value = client::decode(&created.context("cannot create the pod that copies")?)?;
            self.wait_until_running(cluster, claim, pod.name()).await?;

            let mut exec = cluster.kubectl();
            exec.args(["exec", "--namespace", claim.namespace(), pod.name(), "--container=copy"]);
            work(exec).await
        };
        let result = tokio::select! {
            result = in_pod => result,
            _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
        };

        let removed = self.remove(cluster, claim).await;
        let value = result?;
        removed.map(|()| value)
    }

    fn manifest(&self, claim: &Value, access: Access) -> Value {
        let is_read_only = access == Access::Read;
        let mut container = json!({
            "name": "copy",
            "image": self.image,
            "imagePullPolicy": "IfNotPresent",
            "command": ["sleep", LIFETIME_SECONDS.to_string()],
            "securityContext": {"runAsUser": 0},
        });
        match claim["spec"]["volumeMode"].str() {
            "Block" => container["volumeDevices"] = json!([{"name": "data", "devicePath": PATH}]),
            _ => {
                container["volumeMounts"] =
                    json!([{"name": "data", "mountPath": PATH, "readOnly": is_read_only}])
            }
        }

        let mut spec = json!({
            "containers": [container],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim.name()}}],
            "automountServiceAccountToken": false,
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "tolerations": [{"operator": "Exists"}],
        });
        if let Some(node) = &self.node {
            // The scheduler must see the pod, or a claim that waits for its first consumer gets no volume.
            let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
            spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
                json!({"nodeSelectorTerms": [term]});
        } else if access == Access::Write {
            // A tainted node may lack the driver, or get a volume that the claim's own pods cannot reach.
            spec["tolerations"] = json!([]);
        }

        let metadata =
            json!({"generateName": "windlass-migration-", "labels": {LABEL: claim["metadata"]["uid"]}});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    }

    async fn wait_until_running(&self, cluster: &Cluster, claim: &Value, name: &str) -> Result<()> {
        let target = Target::of::<Pod>().in_namespace(claim.namespace()).named(name);
        let has_started = async || {
            let pod = cluster.get(target.clone()).await?.context("the pod was deleted")?;
            let phase = pod["status"]["phase"].str().to_owned();
            ensure!(phase != "Pending", "the pod is Pending");
            Ok(phase)
        };

        let text = format!("Starting the pod {name} for {}", claim.key());
        let error = match Progress::new(self.timeout).until(&text, has_started).await {
            Ok(phase) if phase == "Running" => return Ok(()),
            Ok(phase) => anyhow::anyhow!("the pod {name} has the phase {phase}"),
            Err(error) => error,
        };
        let warnings = [
            cluster.warning(claim.namespace(), name).await,
            cluster.warning(claim.namespace(), claim.name()).await,
        ];
        bail!(
            "{error:#}{}",
            String::from_iter(warnings.iter().flatten().map(|warning| format!("; {warning}")))
        )
    }

    /// Removes the claim's pod, also that of an earlier run, and waits until it has released the volume.
    async fn remove(&self, cluster: &Cluster, claim: &Value) -> Result<()> {
        let options = ListOptions {
            labels: format!("{LABEL}={}", claim["metadata"]["uid"].str()),
            ..ListOptions::default()
        };
        let list =
            async || cluster.list(Target::of::<Pod>().in_namespace(claim.namespace()), options.clone()).await;

        let pods = list().await?;
        if pods.is_empty() {
            return Ok(());
        }
        for pod in &pods {
            cluster
                .client
                .api::<Pod>()
                .delete(&Key::new(pod.namespace(), pod.name()), pod["metadata"]["uid"].str())
                .await?;
        }

        let is_gone = async || {
            ensure!(list().await?.is_empty(), "it is still terminating");
            Ok(())
        };
        Progress::new(self.timeout).until(&format!("Removing the pod for {}", claim.key()), is_gone).await
    }
}

fn is_user(pod: &Value, claim: &Value) -> bool {
    let mounts = |volume: &Value| volume["persistentVolumeClaim"]["claimName"] == claim.name();

    pod["spec"]["volumes"].items().iter().any(mounts)
        && pod.label(LABEL).is_empty()
        && !matches!(pod["status"]["phase"].str(), "Succeeded" | "Failed")
}
