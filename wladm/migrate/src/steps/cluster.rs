//! The connection to one of the two clusters.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use api::json::JsonExt;
use clap::Args;
use client::kubeconfig::Kubeconfig;
use client::{Client, ListOptions, Target};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use serde_json::Value;
use wladm_data::volumes::objects;
use wladm_host::setup::user_kubeconfig;

use super::super::metadata::Metadata;
use super::super::settings::K3S_ARGUMENTS;

/// The flag that names the new cluster.
#[derive(Args, Debug)]
pub(super) struct NewCluster {
    /// An administrator's kubeconfig of the new cluster [default: ~/.kube/config].
    #[arg(long, env = "KUBECONFIG", value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

pub(super) struct Cluster {
    pub client: Client,
    kubeconfig: PathBuf,
    context: Option<String>,
}

impl NewCluster {
    /// Fails at a cluster of k3s or kubeadm, since the user's kubeconfig may still be the old one.
    pub(super) async fn connect(self) -> Result<Cluster> {
        let path =
            self.kubeconfig.or_else(user_kubeconfig).context("name the new cluster with --kubeconfig")?;
        let cluster = Cluster::new(path, None)?;

        let nodes = cluster.list(Target::of::<Node>(), ListOptions::default()).await?;
        let kubeadm = cluster
            .get(Target::of::<ConfigMap>().in_namespace("kube-system").named("kubeadm-config"))
            .await?;
        ensure!(
            kubeadm.is_none() && nodes.iter().all(|node| node.annotation(K3S_ARGUMENTS).is_empty()),
            "{} is for a cluster of k3s or kubeadm. Set KUBECONFIG to the new cluster's",
            cluster.kubeconfig.display()
        );
        Ok(cluster)
    }
}

impl Cluster {
    pub(super) fn new(kubeconfig: PathBuf, context: Option<String>) -> Result<Self> {
        let config = Kubeconfig::read(&kubeconfig)?.config(context.as_deref())?;
        Ok(Self { client: Client::new(&config)?, kubeconfig, context })
    }

    pub(super) async fn get(&self, target: Target) -> Result<Option<Value>> {
        objects::get(&self.client, &target).await
    }

    pub(super) async fn list(&self, target: Target, options: ListOptions) -> Result<Vec<Value>> {
        let page = self.client.list(&target, &options).await?;
        page.items.iter().map(|item| Ok(client::decode(item)?)).collect()
    }

    /// The last warning about an object.
    pub(super) async fn warning(&self, namespace: &str, name: &str) -> Option<String> {
        let options = ListOptions {
            fields: format!("involvedObject.name={name},type=Warning"),
            ..ListOptions::default()
        };
        let target = Target::of::<k8s_openapi::api::core::v1::Event>().in_namespace(namespace);
        Some(self.list(target, options).await.ok()?.last()?["message"].str().to_owned())
    }

    pub(super) fn kubectl(&self) -> Command {
        let mut command = Command::new("kubectl");
        command.arg("--kubeconfig").arg(&self.kubeconfig);
        command.args(self.context.iter().map(|context| format!("--context={context}")));
        command
    }
}
