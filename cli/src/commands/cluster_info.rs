//! `wlctl cluster-info`, and its `dump`.

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use api::jsonpath::plain;
use clap::{Args, Subcommand};
use client::ListOptions;
use client::rest::escape;
use serde_json::json;

use super::containers::{CONTAINER_LISTS, names};
use crate::lookup::Lookup;
use crate::output::{OutputFormat, PrintArgs, drop_managed_fields, render_value, show, show_raw};
use crate::selection::{ResourceInfo, all, list};
use crate::session::Session;

/// The resources dumped for each namespace, as file name and resource.
const DUMPED: [(&str, &str); 7] = [
    ("events", "events"),
    ("replication-controllers", "replicationcontrollers"),
    ("services", "services"),
    ("daemonsets", "daemonsets.apps"),
    ("deployments", "deployments.apps"),
    ("replicasets", "replicasets.apps"),
    ("pods", "pods"),
];

#[derive(Args, Debug)]
pub(crate) struct ClusterInfoArgs {
    #[command(subcommand)]
    command: Option<ClusterInfoCommand>,
}

#[derive(Debug, Subcommand)]
enum ClusterInfoCommand {
    /// Dump nodes, workloads, events and container logs for debugging.
    Dump(DumpArgs),
}

#[derive(Args, Debug)]
struct DumpArgs {
    /// Namespaces to dump (default: kube-system and the current one).
    #[arg(long, value_delimiter = ',')]
    namespaces: Vec<String>,
    /// Dump all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Write files into this directory instead of to standard output.
    #[arg(long, value_name = "DIRECTORY")]
    output_directory: Option<PathBuf>,
    #[command(flatten)]
    print: PrintArgs,
}

impl ClusterInfoArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        if let Some(ClusterInfoCommand::Dump(args)) = self.command {
            return args.run(session).await;
        }
        let namespace = if session.is_namespace_given { &session.namespace } else { "kube-system" };
        let options =
            ListOptions { labels: "kubernetes.io/cluster-service=true".to_owned(), ..Default::default() };
        let services = list(session, "services", namespace, &options).await?;
        let mut text = format!("Kubernetes control plane is running at {}\n", session.server);
        for service in &services {
            let label = service.object["metadata"]["labels"]["kubernetes.io/name"].as_str();
            text += &format!(
                "{} is running at {}\n",
                label.unwrap_or(service.name()),
                link(&session.server, service)
            );
        }
        show(text + "\nTo further debug and diagnose cluster problems, use 'wlctl cluster-info dump'.\n")
    }
}

/// The addresses of a Service's load balancer, else its path below the API server's proxy.
fn link(server: &str, service: &ResourceInfo) -> String {
    let ports = service.object.items("spec.ports");
    let ingress = &service.object["status"]["loadBalancer"]["ingress"][0];
    if let Some(host) = ingress["ip"].as_str().or(ingress["hostname"].as_str()) {
        return ports.iter().map(|port| format!("http://{host}:{} ", port["port"])).collect();
    }
    let port = ports.first().map(|port| (plain(&port["name"]), port["port"] == 443)).unwrap_or_default();
    let name = match port {
        (port, is_443) if is_443 || port == "https" => format!("https:{}:{port}", service.name()),
        (port, _) if port.is_empty() => service.name().to_owned(),
        (port, _) => format!("{}:{port}", service.name()),
    };
    format!("{server}/api/v1/namespaces/{}/services/{name}/proxy", service.namespace())
}

impl DumpArgs {
    async fn run(mut self, session: &Session) -> Result<()> {
        self.output_directory = self.output_directory.filter(|directory| directory != Path::new("-"));
        if !self.print.is_given() {
            "json".clone_into(&mut self.print.output);
        }
        self.dump(session, "nodes", "", "nodes").await?;
        let mut namespaces = self.namespaces.clone();
        if self.all_namespaces {
            namespaces = list(session, "namespaces", "", &ListOptions::default())
                .await?
                .iter()
                .map(|item| item.name().to_owned())
                .collect();
        } else if namespaces.is_empty() {
            namespaces = vec!["kube-system".to_owned(), session.namespace.clone()];
            namespaces.dedup();
        }
        for namespace in &namespaces {
            let mut last = Vec::new();
            for (file, resource) in DUMPED {
                last = self.dump(session, resource, namespace, &format!("{namespace}/{file}")).await?;
            }
            for pod in &last {
                self.write(&format!("{namespace}/{}/logs.txt", pod.name()), &logs(session, pod).await)?;
            }
        }
        self.output_directory
            .map_or(Ok(()), |directory| show(format!("Cluster info dumped to {}\n", directory.display())))
    }

    async fn dump(
        &self,
        session: &Session,
        resource: &str,
        namespace: &str,
        file: &str,
    ) -> Result<Vec<ResourceInfo>> {
        let kind = session.kinds().await?.resolve(resource)?[0];
        let found = all(session, kind, namespace, &ListOptions::default()).await?;
        let mut items: Vec<_> = found.iter().map(|info| info.object.clone()).collect();
        items.iter_mut().filter(|_| !self.print.show_managed_fields).for_each(drop_managed_fields);
        let list = json!({"kind": format!("{}List", kind.kind), "apiVersion": kind.api_version(), "metadata": {}, "items": items});
        let format = self.print.format()?;
        let (extension, start) = match format {
            OutputFormat::Json => ("json", ""),
            OutputFormat::Yaml => ("yaml", if self.output_directory.is_none() { "---\n" } else { "" }),
            _ => ("txt", ""),
        };
        self.write(
            &format!("{file}.{extension}"),
            format!("{start}{}", render_value(&format, &list)?).as_bytes(),
        )?;
        Ok(found)
    }

    fn write(&self, file: &str, content: &[u8]) -> Result<()> {
        let Some(directory) = &self.output_directory else { return show_raw(content) };
        anyhow::ensure!(
            file.split('/').all(|part| !matches!(part, "" | "..")),
            "{file:?} is not a valid file name"
        );
        let path = directory.join(file);
        write_private(&path, content).with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Creates the file and its directories for their owner alone, because logs and pods may hold credentials.
fn write_private(path: &Path, content: &[u8]) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name(""))?;
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all(content)
}

async fn logs(session: &Session, pod: &ResourceInfo) -> Vec<u8> {
    let mut text = Vec::new();
    for container in CONTAINER_LISTS.iter().flat_map(|list| names(pod, list)) {
        let title = format!("logs for container {container} of pod {}/{}", pod.namespace(), pod.name());
        let path = format!("{}?container={}", pod.target().sub("log").path(), escape(&container));
        let log = session.client.rest().document(&path, "*/*").await;
        text.extend(format!("==== START {title} ====\n").bytes());
        text.extend(log.unwrap_or_else(|error| format!("Request log error: {error}\n").into()));
        text.extend(format!("==== END {title} ====\n").bytes());
    }
    text
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_dump_is_private_and_replaces_an_earlier_one() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("dump/default/pods.json");

        write_private(&file, b"earlier").unwrap();
        write_private(&file, b"new").unwrap();

        let modes = file.ancestors().take(3).map(|path| path.metadata().unwrap().mode() & 0o777);
        assert_eq!(Vec::from_iter(modes), [0o600, 0o700, 0o700]);
        assert_eq!(std::fs::read(&file).unwrap(), b"new");
    }
}
