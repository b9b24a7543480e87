//! `wlctl top`: usage from `metrics.k8s.io`.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use anyhow::{Context, Result, ensure};
use api::quantity::Quantity;
use clap::{Args, Subcommand};
use client::ListOptions;
use serde_json::Value;

use crate::discovery::{Kind, Kinds};
use crate::failures::Failures;
use crate::lookup::Lookup;
use crate::manifests::ensure_name;
use crate::output::columns::Columns;
use crate::output::{show, warn_no_resources};
use crate::selection::{ResourceInfo, ResourceQuery};
use crate::session::Session;

/// The versions of `metrics.k8s.io` that are read, the preferred one first.
const VERSIONS: [&str; 2] = ["metrics.k8s.io/v1", "metrics.k8s.io/v1beta1"];
const RESOURCES: [&str; 3] = ["cpu", "memory", "swap"];

#[derive(Debug, Subcommand)]
pub(crate) enum TopCommand {
    /// Show the CPU and memory usage of nodes.
    #[command(aliases = ["nodes", "no"])]
    Node(NodeArgs),
    /// Show the CPU and memory usage of pods.
    #[command(aliases = ["pods", "po"])]
    Pod(PodArgs),
}

#[derive(Args, Debug)]
struct SharedArgs {
    /// Name of the node or pod to show (default: all).
    name: Option<String>,
    /// Label selector, such as app=web.
    #[arg(short = 'l', long, default_value = "", hide_default_value = true, value_name = "LABELS")]
    selector: String,
    /// Sort by cpu or memory, highest usage first.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "RESOURCE")]
    sort_by: String,
    /// Omit the header row.
    #[arg(long)]
    no_headers: bool,
    /// Also show swap usage.
    #[arg(long)]
    show_swap: bool,
}

#[derive(Args, Debug)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    shared: SharedArgs,
    /// Show percentages of the node's capacity instead of its allocatable resources.
    #[arg(long)]
    show_capacity: bool,
}

#[derive(Args, Debug)]
pub(crate) struct PodArgs {
    #[command(flatten)]
    shared: SharedArgs,
    /// Show pods in all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Field selector, such as spec.nodeName=worker-1.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "FIELDS")]
    field_selector: String,
    /// Show a row for each container.
    #[arg(long)]
    containers: bool,
    /// Add a row with the total usage.
    #[arg(long)]
    sum: bool,
}

/// The usage of each of [`RESOURCES`]: CPU in nanocores, the others in bytes.
type Usage = [i64; 3];

fn usage(resources: &Value) -> Usage {
    RESOURCES.map(|name| {
        let text = resources[name].as_str().unwrap_or("0");
        let nanocores = text.strip_suffix('n').and_then(|digits| digits.parse().ok());
        let parsed = || {
            Quantity::parse(text).map_or(0, |amount| {
                if name == "cpu" { amount.milli().saturating_mul(1_000_000) } else { amount.value() }
            })
        };
        nanocores.unwrap_or_else(parsed)
    })
}

fn sum(all: impl Iterator<Item = Usage>) -> Usage {
    all.fold([0; 3], |total: Usage, item| {
        std::array::from_fn(|index| total[index].saturating_add(item[index]))
    })
}

/// Converts the CPU usage to millicores, rounded up.
fn rounded([cpu, memory, swap]: Usage) -> Usage {
    [cpu.saturating_add(999_999) / 1_000_000, memory, swap]
}

fn amounts(usage: Usage) -> [String; 3] {
    let [cpu, memory, swap] = rounded(usage);
    [format!("{cpu}m"), format!("{}Mi", memory >> 20), format!("{}Mi", swap >> 20)]
}

fn metrics_kind<'a>(kinds: &'a Kinds, plural: &str) -> Option<&'a Kind> {
    VERSIONS.iter().find_map(|version| {
        kinds.0.iter().find(|kind| kind.plural == plural && kind.api_version() == *version)
    })
}

/// Whether a field selector names only metadata. Metrics have no other field of their pod.
fn selects_by_metadata(fields: &str) -> bool {
    fields.split(',').all(|term| term.is_empty() || term.starts_with("metadata."))
}

impl TopCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let mut lines = match self {
            Self::Node(args) => args.lines(session).await?,
            Self::Pod(args) => args.lines(session).await?,
        };
        // kubectl pads the last column too.
        lines.iter_mut().for_each(|line| line.push(String::new()));
        show(Columns::default().render(&lines))
    }
}

impl SharedArgs {
    /// Returns a resource's kind in `metrics.k8s.io`, and its own kind.
    async fn kinds<'a>(&self, session: &'a Session, plural: &str) -> Result<(&'a Kind, &'a Kind)> {
        ensure!(
            ["", "cpu", "memory"].contains(&self.sort_by.as_str()),
            "--sort-by accepts only cpu or memory"
        );
        let kinds = session.kinds().await?;
        Ok((metrics_kind(kinds, plural).context("Metrics API not available")?, kinds.resolve(plural)?[0]))
    }

    async fn read(
        &self,
        session: &Session,
        kind: &Kind,
        namespace: &str,
        fields: &str,
    ) -> Result<Vec<ResourceInfo>> {
        self.name.as_deref().map_or(Ok(()), ensure_name)?;
        let wanted = ResourceQuery {
            kind: kind.clone(),
            namespace: namespace.to_owned(),
            names: self.name.iter().cloned().collect(),
        };
        let options =
            ListOptions { labels: self.selector.clone(), fields: fields.to_owned(), ..Default::default() };
        let mut failures = Failures::default();
        let mut found = wanted.read(session, &options, &mut failures).await?;
        found.sort_by(|a, b| (a.namespace(), a.name()).cmp(&(b.namespace(), b.name())));
        failures.into_result().map(|()| found)
    }

    fn order(&self, usage: Usage) -> Reverse<Option<i64>> {
        Reverse(RESOURCES.iter().position(|name| *name == self.sort_by).map(|index| usage[index]))
    }

    /// How many of [`RESOURCES`] are shown.
    fn count(&self) -> usize {
        2 + usize::from(self.show_swap)
    }

    fn headings(&self, names: &[&str]) -> Vec<Vec<String>> {
        if self.no_headers { Vec::new() } else { vec![names.iter().map(|name| (*name).to_owned()).collect()] }
    }
}

impl NodeArgs {
    async fn lines(&self, session: &Session) -> Result<Vec<Vec<String>>> {
        let shared = &self.shared;
        ensure!(
            shared.name.is_none() || shared.selector.is_empty(),
            "only one of NAME or --selector can be provided"
        );
        let (of_metrics, of_nodes) = shared.kinds(session, "nodes").await?;
        let mut metrics = shared.read(session, of_metrics, "", "").await?;
        ensure!(!metrics.is_empty(), "metrics not available yet");
        metrics.sort_by_key(|info| shared.order(usage(&info.object["usage"])));
        let nodes = shared.read(session, of_nodes, "", "").await?;
        let headings =
            ["NAME", "CPU(cores)", "CPU(%)", "MEMORY(bytes)", "MEMORY(%)", "SWAP(bytes)", "SWAP(%)"];
        let mut lines = shared.headings(&headings[..=2 * shared.count()]);
        let statuses: HashMap<_, _> =
            nodes.iter().map(|node| (node.name(), &node.object["status"])).collect();
        let measured: HashSet<_> = metrics.iter().map(ResourceInfo::name).collect();
        for info in &metrics {
            let status = statuses.get(info.name()).copied().unwrap_or(&Value::Null);
            let available =
                rounded(usage(&status[if self.show_capacity { "capacity" } else { "allocatable" }]));
            let available =
                [Some(available[0]), Some(available[1]), status["nodeInfo"]["swap"]["capacity"].as_i64()];
            let used = usage(&info.object["usage"]);
            let mut line = vec![info.name().to_owned()];
            for ((text, used), available) in
                amounts(used).into_iter().zip(rounded(used)).zip(available).take(shared.count())
            {
                line.extend(match available {
                    Some(available) => [
                        text,
                        format!("{}%", (i128::from(used) * 100).checked_div(available.into()).unwrap_or(0)),
                    ],
                    None => ["<unknown>"; 2].map(str::to_owned),
                });
            }
            lines.push(line);
        }
        for node in nodes.iter().filter(|node| !measured.contains(node.name())) {
            lines.push(
                [vec![node.name().to_owned()], vec!["<unknown>".to_owned(); 2 * shared.count()]].concat(),
            );
        }
        Ok(lines)
    }
}

impl PodArgs {
    async fn lines(&self, session: &Session) -> Result<Vec<Vec<String>>> {
        let shared = &self.shared;
        let has_selector = !shared.selector.is_empty() || !self.field_selector.is_empty();
        ensure!(shared.name.is_none() || !has_selector, "only one of NAME or selector can be provided");
        let (of_metrics, of_pods) = shared.kinds(session, "pods").await?;
        let namespace = if self.all_namespaces { "" } else { &session.namespace };

        let metrics = if selects_by_metadata(&self.field_selector) {
            shared.read(session, of_metrics, namespace, &self.field_selector).await?
        } else {
            let pods = shared.read(session, of_pods, namespace, &self.field_selector).await?;
            let selected: HashSet<_> = pods.iter().map(|pod| (pod.namespace(), pod.name())).collect();
            let all = shared.read(session, of_metrics, namespace, "").await?;
            all.into_iter()
                .filter(|metrics| selected.contains(&(metrics.namespace(), metrics.name())))
                .collect()
        };
        if metrics.is_empty() {
            ensure!(
                shared.read(session, of_pods, namespace, &self.field_selector).await?.is_empty(),
                "metrics not available yet"
            );
            warn_no_resources((!self.all_namespaces).then_some(namespace));
            return Ok(Vec::new());
        }
        Ok(self.table(&metrics))
    }

    fn table(&self, metrics: &[ResourceInfo]) -> Vec<Vec<String>> {
        let shared = &self.shared;
        let first = usize::from(!self.all_namespaces);
        let names: &[&str] =
            if self.containers { &["NAMESPACE", "POD", "NAME"] } else { &["NAMESPACE", "NAME"] };
        let names = &names[first..];
        let mut lines = shared
            .headings(&[names, &["CPU(cores)", "MEMORY(bytes)", "SWAP(bytes)"][..shared.count()]].concat());
        let line = |names: &[&str], values: [String; 3]| {
            names.iter().map(ToString::to_string).chain(values).take(names.len() + shared.count()).collect()
        };
        let mut pods = Vec::new();
        for pod in metrics {
            let containers = pod.object.items("containers").iter();
            let mut containers: Vec<_> =
                containers.map(|item| (item.text("name"), usage(&item["usage"]))).collect();
            containers.sort_by_key(|(name, usage)| (shared.order(*usage), *name));
            pods.push((sum(containers.iter().map(|(_, usage)| *usage)), pod, containers));
        }
        pods.sort_by_key(|(total, ..)| shared.order(*total));
        for (total, pod, containers) in &pods {
            if self.containers {
                lines.extend(containers.iter().map(|(name, usage)| {
                    line(&[pod.namespace(), pod.name(), name][first..], amounts(*usage))
                }));
            } else {
                lines.push(line(&[pod.namespace(), pod.name()][first..], amounts(*total)));
            }
        }
        if self.sum {
            let blank = vec![""; names.len()];
            lines.push(line(&blank, ["________"; 3].map(str::to_owned)));
            lines.push(line(&blank, amounts(sum(pods.iter().map(|(total, ..)| *total)))));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_uses_the_sum_of_its_containers_rounded_once() {
        let matches =
            PodArgs::augment_args(Command::new("pod")).get_matches_from(["pod", "--sort-by=memory", "--sum"]);
        let pod = |name: &str, memory: &str| {
            let container = json!({"name": "c", "usage": {"cpu": "1200000n", "memory": memory}});
            let object = json!({"metadata": {"name": name}, "containers": [container, container]});
            ResourceInfo { kind: crate::discovery::tests::some().0.remove(0), object }
        };
        let lines = PodArgs::from_arg_matches(&matches).unwrap().table(&[pod("a", "512Ki"), pod("b", "1Gi")]);
        assert_eq!(
            lines[1..],
            [["b", "3m", "2048Mi"], ["a", "3m", "1Mi"], ["", "________", "________"], ["", "5m", "2049Mi"]]
        );
    }

    #[test]
    fn huge_amounts_saturate() {
        let huge = usage(&json!({"cpu": "1e30", "memory": "1e30"}));
        assert_eq!(rounded(sum([huge, huge].into_iter())), [i64::MAX / 1_000_000, i64::MAX, 0]);
    }

    #[test]
    fn metrics_come_from_v1_or_else_from_v1beta1() {
        for (served, expected) in
            [(&["v1beta1", "v1"][..], Some("v1")), (&["v2", "v1beta1"], Some("v1beta1")), (&[], None)]
        {
            let mut kinds = crate::discovery::tests::some();
            let pods = kinds.0[0].clone();
            let in_version = |version: &&str| Kind {
                group: "metrics.k8s.io".to_owned(),
                version: (*version).to_owned(),
                ..pods.clone()
            };
            kinds.0.extend(served.iter().map(in_version));

            assert_eq!(metrics_kind(&kinds, "pods").map(|kind| kind.version.as_str()), expected);
        }
    }

    #[test]
    fn only_a_selector_of_metadata_goes_to_the_metrics_api() {
        let selectors = ["", "metadata.name=a", "spec.nodeName=n", "metadata.name=a,status.phase=Running"];
        assert_eq!(selectors.map(selects_by_metadata), [true, true, false, false]);
    }
}
