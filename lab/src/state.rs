//! What a lab consists of, and where it is kept.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use base16ct::HexDisplay;
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wladm_host::cluster::generations::CURRENT_DEFAULTS;
use wladm_host::config::{ClusterConfig, Component, Registry};
use wladm_host::files;
use wladm_host::format::Format;
use wladm_host::machine::{API_PORT, Machine};
use wladm_host::node::Binaries;
use wladm_host::text::{Text, comma_separated};

use super::autoscaling::Autoscaling;
use super::family::IpFamilies;
use super::node_group::{NodeGroup, Stage};
use super::port::{Port, Protocol};
use super::subnet::{host, to_ipv4};
use super::volume::Volume;
use super::{sudo, suggest};

/// The most control planes that a lab's subnet has addresses for.
pub(crate) const MAX_CONTROL_PLANES: u8 = 9;
/// The most fixed workers that a lab's subnet has addresses for.
pub(crate) const MAX_WORKERS: u8 = 100;
/// The controller manager's flag for `node_grace_seconds`.
pub(crate) const GRACE_FLAG: &str = "node-monitor-grace-period";
const FIRST_CONTROL_PLANE: u8 = 11;
const FIRST_WORKER: u8 = 21;
const PROVIDER_PORT: u16 = 8086;
const LOAD_BALANCER_RANGE: [u8; 2] = [200, 250];
/// The format of `lab.json` and of the directory around it. Version 2 added [`Setup`], `worker_subnet`, `config`
/// and each node's host state. Version 3 added `autoscaling`, version 4 `ports`, `volumes` and `registry`, version 5
/// UDP ports, and version 6 IPv6. A lab is written in the oldest version that holds its settings, so that the
/// previous release can take it back.
const FORMAT: Format = Format { name: "lab state", version: 6 };

/// The state of a lab, in `lab.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Lab {
    /// Distinguishes the labs on one machine.
    pub name: String,
    /// Addresses of the machines; this machine has the first. IPv6 addresses are derived from these.
    #[serde(with = "wladm_host::text")]
    pub subnet: Ipv4Net,
    /// The families in which the machines have addresses. `machines` has those of the primary one.
    #[serde(default, skip_serializing_if = "IpFamilies::is_default")]
    pub ip_families: IpFamilies,
    /// The cluster-wide settings.
    pub cluster: Cluster,
    /// All nodes. The file lacks those of `group`.
    pub machines: Vec<Machine>,
    /// The binaries that the nodes run.
    #[serde(rename = "programs")]
    pub binaries: Binaries,
    /// Whether the nodes reach nothing outside.
    pub isolated: bool,
    /// Whether this machine routes between this lab and other peered labs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub peered: bool,
    /// Whether to start without the binaries that are not built yet.
    pub partial: bool,
    /// The kubeconfig into which `lab up` merges the lab's context.
    pub kubeconfig: Option<PathBuf>,
    /// Other kubeconfigs that `lab down` removes the context from.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub earlier_kubeconfigs: BTreeSet<PathBuf>,
    /// Whether IPv4 forwarding was on before the lab was created.
    pub forwarded_before: bool,
    /// Whether IPv6 forwarding was on before a lab with IPv6 was created.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forwarded_ipv6_before: bool,
    /// How the machines become nodes.
    #[serde(default)]
    pub setup: Setup,
    /// The generation of defaults for [`Setup::Direct`]. The labs of 0.1.0, and partial ones up to 0.5.0, have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defaults: Option<u32>,
    /// Where the workers are, if not in `subnet`; this machine routes between the two.
    pub worker_subnet: Option<Text<Ipv4Net>>,
    /// The configuration from `--config`.
    pub config: Option<ClusterConfig>,
    /// The settings from `--max-workers` and `--scale-down-after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscaling: Option<Autoscaling>,
    /// The ports from `--port`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<Port>,
    /// The directories from `--volume`, in the order of mounting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Volume>,
    /// The empty directories that mounting volumes has created on this machine.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub mount_points: BTreeSet<PathBuf>,
    /// Where the lab's registry listens. Nodes reach it on the same port of the gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<SocketAddr>,
    /// The workers that the autoscaler has added, from their own file.
    #[serde(skip)]
    pub group: NodeGroup,
    /// The lab's state directory; not part of the file.
    #[serde(skip)]
    pub directory: PathBuf,
}

/// The cluster-wide settings of a lab.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Cluster {
    /// The cluster's name in kubeconfig files.
    pub name: String,
    /// The address of the load balancer for the API servers.
    pub endpoint: SocketAddr,
    /// The control planes.
    pub members: Vec<Machine>,
    /// The primary pod CIDR.
    #[serde(with = "wladm_host::text")]
    pub pod_range: IpNet,
    /// The primary Service CIDR.
    #[serde(with = "wladm_host::text")]
    pub service_range: IpNet,
    /// Addresses for services of type LoadBalancer, as `first-last` for each IP family.
    pub load_balancer_range: String,
    /// The controller manager's `--node-monitor-grace-period`, in seconds.
    pub node_grace_seconds: u32,
}

/// How a lab's machines become nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Setup {
    /// `wladm init` and `wladm join` run on them.
    Join,
    /// The lab keeps the CAs and writes their files, which needs no running control plane: labs of the first
    /// release, and `--partial`.
    #[default]
    Direct,
    /// The machines stay empty hosts.
    Empty,
}

/// The options of a new lab; [`Lab`] documents the fields of the same names.
#[derive(Clone, Debug)]
pub(crate) struct LabOptions {
    pub subnet: Ipv4Net,
    pub ip_families: IpFamilies,
    pub control_planes: u8,
    pub workers: u8,
    pub binaries: Binaries,
    pub isolated: bool,
    pub partial: bool,
    pub node_grace_seconds: u32,
    pub setup: Setup,
    pub worker_subnet: Option<Ipv4Net>,
    pub config: Option<ClusterConfig>,
}

impl Lab {
    /// Plans a lab's names and addresses, and creates nothing.
    pub(crate) fn plan(directory: PathBuf, name: &str, options: LabOptions) -> Result<Self> {
        let subnet = options.subnet.trunc();
        ensure!(subnet.prefix_len() == 24, "--subnet must be a /24, as 10.211.0.0/24, not {subnet}");
        ensure!(
            (1..=MAX_CONTROL_PLANES).contains(&options.control_planes),
            "--control-planes goes from 1 to {MAX_CONTROL_PLANES}"
        );
        ensure!(options.workers <= MAX_WORKERS, "a lab has at most {MAX_WORKERS} workers");
        let worker_subnet = options.worker_subnet.map(|workers| workers.trunc());
        let is_apart = |workers: Ipv4Net| workers.prefix_len() == 24 && workers != subnet;
        ensure!(worker_subnet.is_none_or(is_apart), "--worker-subnet must be another /24 than --subnet");
        let primary = options.ip_families.primary();
        let machine = |role: &str, first: u8, control_plane: bool| {
            let role = role.to_owned();
            let subnet = worker_subnet.filter(|_| !control_plane).unwrap_or(subnet);
            move |n: u8| Machine {
                name: format!("{role}{}", n + 1),
                address: primary.address(host(subnet, first + n)),
                control_plane,
            }
        };
        let members: Vec<_> =
            (0..options.control_planes).map(machine("cp", FIRST_CONTROL_PLANE, true)).collect();
        let workers = (0..options.workers).map(machine("worker", FIRST_WORKER, false));
        let machines = members.iter().cloned().chain(workers).collect();
        let config = options.config.clone().unwrap_or_else(|| options.ip_families.default_config());
        let load_balancer_ranges = options.ip_families.all().map(|family| {
            let [first, last] = LOAD_BALANCER_RANGE.map(|number| family.address(host(subnet, number)));
            format!("{first}-{last}")
        });
        let cluster = Cluster {
            name: format!("windlass-{name}"),
            endpoint: SocketAddr::new(primary.address(host(subnet, 1)), API_PORT),
            members,
            pod_range: config.pod_ranges[0].0,
            service_range: config.service_ranges[0].0,
            load_balancer_range: comma_separated(load_balancer_ranges),
            node_grace_seconds: options.node_grace_seconds,
        };
        Ok(Self {
            name: name.to_owned(),
            subnet,
            ip_families: options.ip_families,
            cluster,
            machines,
            binaries: options.binaries,
            isolated: options.isolated,
            peered: false,
            partial: options.partial,
            kubeconfig: None,
            earlier_kubeconfigs: BTreeSet::new(),
            forwarded_before: false,
            forwarded_ipv6_before: false,
            setup: options.setup,
            defaults: (options.setup == Setup::Direct).then_some(CURRENT_DEFAULTS),
            worker_subnet: worker_subnet.map(Text),
            config: options.config,
            autoscaling: None,
            ports: Vec::new(),
            volumes: Vec::new(),
            mount_points: BTreeSet::new(),
            registry: None,
            group: NodeGroup::default(),
            directory,
        })
    }

    /// Loads the lab in `directory`, if there is one.
    pub(crate) fn find(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join("lab.json");
        let Some(text) = files::read_optional(&path)? else { return Ok(None) };
        let mut lab: Self = FORMAT.decode(text.as_bytes(), &path.to_string_lossy())?;
        directory.clone_into(&mut lab.directory);
        lab.group = NodeGroup::open(directory)?;
        lab.machines.extend(lab.group.members.iter().map(|member| member.machine.clone()));
        Ok(Some(lab))
    }

    /// Loads the lab in `directory`, and fails if there is none.
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        match Self::find(directory)? {
            Some(lab) => Ok(lab),
            None => bail!(
                "there is no lab in {}; `{}` creates one",
                directory.display(),
                suggest::lab(directory, "up")
            ),
        }
    }

    /// Loads each lab of a state directory, in the order of their names.
    pub(crate) fn all(state_directory: &Path) -> Result<Vec<Result<Self>>> {
        let entries = match state_directory.read_dir() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.with_context(|| format!("cannot read {}", state_directory.display()))?,
        };
        let paths = BTreeSet::from_iter(entries.flatten().map(|entry| entry.path()));
        Ok(paths.iter().filter(|path| path.join("lab.json").exists()).map(|path| Self::open(path)).collect())
    }

    /// The other readable labs of this lab's state directory.
    pub(crate) fn others(&self) -> Vec<Self> {
        let all = Self::all(&self.directory.with_file_name("")).unwrap_or_default();
        all.into_iter().flatten().filter(|other| other.name != self.name).collect()
    }

    /// Writes `lab.json` atomically.
    pub(crate) fn save(&self) -> Result<()> {
        let version = match self.autoscaling {
            _ if !self.ip_families.is_default() => 6,
            _ if self.ports.iter().any(|port| port.protocol == Protocol::Udp) => 5,
            _ if self.published().next().is_some() || !self.volumes.is_empty() => 4,
            Some(_) => 3,
            None => 2,
        };
        let text = Format { version, ..FORMAT }.encode(&self.clone().without_autoscaled())?;
        sudo::write_secret(&self.directory.join("lab.json"), &text, self.owner())
    }

    /// The user who created the lab, and who may read its state and credentials.
    pub(crate) fn owner(&self) -> Option<u32> {
        sudo::owner(&self.directory.join("lab.json"))
    }

    /// Returns the lab without the machines that the autoscaler has added.
    pub(crate) fn without_autoscaled(mut self) -> Self {
        self.machines.retain(|one| self.group.stage(&one.name).is_none());
        self
    }

    /// Returns the lab without the autoscaled machines that are being created or deleted, or have failed.
    pub(crate) fn without_transient(mut self) -> Self {
        self.machines.retain(|one| self.group.stage(&one.name).is_none_or(|stage| *stage == Stage::Running));
        self
    }

    /// Counts the workers that the autoscaler did not add.
    pub(crate) fn fixed_workers(&self) -> usize {
        self.machines.iter().filter(|one| !one.control_plane && self.group.stage(&one.name).is_none()).count()
    }

    /// The initial cluster configuration: the user's, with the lab's additions.
    pub(crate) fn cluster_config(&self) -> ClusterConfig {
        let cluster = &self.cluster;
        let mut config = self.config.clone().unwrap_or_else(|| {
            let mut config = self.ip_families.default_config();
            config.pod_ranges[0] = Text(cluster.pod_range);
            config.service_ranges[0] = Text(cluster.service_range);
            config.taint_control_planes = true;
            config
        });
        config.name.clone_from(&cluster.name);
        config.extra_sans.push(cluster.endpoint.ip().to_string());
        if config.cloud_provider.is_none() && config.node_load_balancer.is_none() {
            config.load_balancer_range.get_or_insert_with(|| cluster.load_balancer_range.clone());
        }
        if let Some(autoscaling) = self.autoscaling {
            autoscaling.configure(&mut config, self.config.as_ref());
        }
        if config.extra_flag(Component::ControllerManager, GRACE_FLAG).is_none() {
            let flags = config.extra_flags.entry(Component::ControllerManager).or_default();
            flags.push(format!("--{GRACE_FLAG}={}s", cluster.node_grace_seconds));
        }
        self.trust_registry(&mut config);
        config
    }

    /// Makes nodes pull from the lab's registry by the names under which this machine and pods push to it.
    pub(crate) fn trust_registry(&self, config: &mut ClusterConfig) {
        let Some(address) = self.registry else { return };
        let port = address.port();
        let on_gateway = SocketAddr::new(self.gateway(), port);
        let mirrors = vec![format!("http://{on_gateway}")];
        let registry = Registry { mirrors, plain_http: true, ..Registry::default() };
        for host in [format!("localhost:{port}"), format!("127.0.0.1:{port}"), on_gateway.to_string()] {
            config.registries.insert(host, registry.clone());
        }
    }

    /// Whether the lab was created without encryption of Secrets, which it then keeps.
    pub(crate) fn has_plain_secrets(&self) -> bool {
        self.setup == Setup::Direct && self.defaults.is_none()
    }

    /// Whether the lab was created without `--empty` and `--partial`.
    pub(crate) fn has_whole_cluster(&self) -> bool {
        self.setup != Setup::Empty && !self.partial
    }

    /// The addresses of this machine that `--port` and `--registry` listen on.
    pub(crate) fn published(&self) -> impl Iterator<Item = (SocketAddr, Protocol)> {
        self.ports
            .iter()
            .map(|port| (port.listen, port.protocol))
            .chain(self.registry.map(|address| (address, Protocol::Tcp)))
    }

    /// The command `wladm lab SUBCOMMAND` for this lab, as the user has to type it.
    pub(crate) fn suggest(&self, subcommand: &str) -> String {
        suggest::lab(&self.directory, subcommand)
    }

    /// The URL of the API servers' load balancer.
    pub(crate) fn server(&self) -> String {
        format!("https://{}", self.cluster.endpoint)
    }

    /// The administrator's kubeconfig for this lab alone.
    pub(crate) fn own_kubeconfig(&self) -> PathBuf {
        self.directory.join("kubeconfig")
    }

    /// The kubeconfigs that have been given the lab's context.
    pub(crate) fn kubeconfigs(&self) -> impl Iterator<Item = &PathBuf> {
        self.kubeconfig.iter().chain(&self.earlier_kubeconfigs)
    }

    /// The lab's subnets; this machine has the first address of each.
    pub(crate) fn subnets(&self) -> impl Iterator<Item = Ipv4Net> {
        std::iter::once(self.subnet).chain(self.worker_subnet.map(|workers| workers.0))
    }

    /// The directory that holds a machine's own `etc`, `var/lib` and `var/log`.
    pub(crate) fn root(&self, name: &str) -> PathBuf {
        self.machine_directory(name).join("root")
    }

    /// This machine's primary address in the lab.
    pub(crate) fn gateway(&self) -> IpAddr {
        self.ip_families.primary().address(host(self.subnet, 1))
    }

    /// A machine's addresses, the primary one first.
    pub(crate) fn addresses(&self, machine: &Machine) -> impl Iterator<Item = IpAddr> {
        self.ip_families.all().map(|family| family.address(to_ipv4(machine.address)))
    }

    /// Where the lab's cloud provider listens.
    pub(crate) fn provider_address(&self) -> SocketAddr {
        SocketAddr::new(self.gateway(), PROVIDER_PORT)
    }

    /// The name of the lab's bridge, within the kernel's limit of 15 characters.
    pub(crate) fn bridge(&self) -> String {
        match self.name.as_str() {
            "lab" => "wlbr0".to_owned(),
            name if name.len() <= 10 => format!("wlbr-{name}"),
            name => format!("wlbr_{:x}", HexDisplay(&Sha256::digest(name)[..5])),
        }
    }

    /// The machine of that name.
    pub(crate) fn machine(&self, name: &str) -> Result<&Machine> {
        let names = || self.machines.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(", ");
        self.machines
            .iter()
            .find(|one| one.name == name)
            .with_context(|| format!("the lab has no node {name:?}; its nodes are {}", names()))
    }

    /// Where a machine's files are.
    pub(crate) fn machine_directory(&self, name: &str) -> PathBuf {
        self.directory.join("nodes").join(name)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn plan(control_planes: u8, workers: u8) -> Result<Lab> {
        plan_in(IpFamilies::Ipv4, control_planes, workers)
    }

    fn plan_in(ip_families: IpFamilies, control_planes: u8, workers: u8) -> Result<Lab> {
        Lab::plan("/lab".into(), "lab", LabOptions { ip_families, control_planes, workers, ..options() })
    }

    fn options() -> LabOptions {
        LabOptions {
            subnet: "10.9.8.0/24".parse().unwrap(),
            ip_families: IpFamilies::Ipv4,
            control_planes: 1,
            workers: 2,
            binaries: Binaries { directory: "/bin".into(), store: "etcd".into() },
            isolated: true,
            partial: false,
            node_grace_seconds: 20,
            setup: Setup::Join,
            worker_subnet: None,
            config: None,
        }
    }

    impl Lab {
        pub(crate) fn example() -> Self {
            plan(1, 2).unwrap()
        }

        pub(crate) fn example_with(setup: Setup) -> Self {
            Self::plan("/lab".into(), "lab", LabOptions { setup, ..options() }).unwrap()
        }
    }

    #[test]
    fn state_of_versions_4_to_6_is_saved_as_it_was_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lab.json");
        for stored in [
            include_str!("../../wladm/testdata/lab-v4.json"),
            include_str!("../../wladm/testdata/lab-v5.json"),
            include_str!("../../wladm/testdata/lab-v6.json"),
        ] {
            fs::write(&path, stored).unwrap();
            Lab::open(directory.path()).unwrap().save().unwrap();
            let parse = |text: &str| text.parse::<serde_json::Value>().unwrap();
            assert_eq!(parse(&fs::read_to_string(&path).unwrap()), parse(stored));
        }
    }

    #[test]
    fn long_names_get_distinct_bridges_within_the_kernels_limit() {
        let [a, b] =
            ["a", "b"].map(|end| Lab { name: format!("feature-branch-{end}"), ..Lab::example() }.bridge());
        assert_eq!(a, "wlbr_2e17ee154c", "an existing lab has its bridge under this name");
        assert!(a != b && a.len() == 15, "{a} {b}");
    }

    #[test]
    fn state_of_the_first_release_opens_whole_and_a_newer_one_is_rejected_by_name() {
        let directory = tempfile::tempdir().unwrap();
        let (path, released) =
            (directory.path().join("lab.json"), include_str!("../../wladm/testdata/lab-v1.json"));
        fs::write(&path, released).unwrap();
        Lab::open(directory.path()).unwrap().save().unwrap();
        let mut expected: serde_json::Value = serde_json::from_str(released).unwrap();
        expected["version"] = 2.into();
        expected["setup"] = "Direct".into();
        (expected["worker_subnet"], expected["config"]) = Default::default();
        assert_eq!(expected, serde_json::from_slice::<serde_json::Value>(&fs::read(&path).unwrap()).unwrap());

        for (text, why) in
            [(r#"{"version": 7, "hosts": []}"#, "lab state version 7 is newer"), ("{", "is damaged")]
        {
            fs::write(&path, text).unwrap();
            let error = Lab::open(directory.path()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_save_neither_stores_nor_loses_the_machines_of_the_node_group() {
        let directory = tempfile::tempdir().unwrap();
        let mut lab = Lab { directory: directory.path().to_owned(), ..plan(1, 1).unwrap() };
        lab.autoscaling = Some(Autoscaling { max_workers: 3, scale_down_seconds: 1 });
        lab.save().unwrap();
        lab.group.add(lab.subnet, lab.ip_families.primary()).unwrap();
        lab.group.save(&lab.directory).unwrap();
        Lab::open(&lab.directory).unwrap().save().unwrap();
        let opened = Lab::open(&lab.directory).unwrap();
        assert_eq!(Vec::from_iter(opened.machines.iter().map(|one| &one.name)), ["cp1", "worker1", "auto1"]);
        assert_eq!((opened.autoscaling, opened.fixed_workers()), (lab.autoscaling, 1));
    }

    #[test]
    fn adding_workers_changes_nothing_for_those_there_are() {
        let (small, large) = (plan(3, 2).unwrap(), plan(3, 100).unwrap());
        assert_eq!(large.machines[..5], small.machines[..]);
        let balanced = "10.9.8.200".parse::<IpAddr>().unwrap();
        assert!(large.machines.iter().all(|machine| machine.address < balanced));
        assert_eq!(small.cluster.endpoint.to_string(), "10.9.8.1:6443");
    }

    #[test]
    fn addresses_and_ranges_follow_the_order_of_the_families() {
        for (families, worker, pods, load_balancers) in [
            (IpFamilies::Ipv4, "10.9.8.21", "10.244.0.0/16", "10.9.8.200-10.9.8.250"),
            (IpFamilies::Ipv6, "fd77:10:9:8::21", "fd00:10:244::/56", "fd77:10:9:8::200-fd77:10:9:8::250"),
            (
                IpFamilies::DualIpv6,
                "fd77:10:9:8::21,10.9.8.21",
                "fd00:10:244::/56,10.244.0.0/16",
                "fd77:10:9:8::200-fd77:10:9:8::250,10.9.8.200-10.9.8.250",
            ),
        ] {
            let lab = plan_in(families, 1, 1).unwrap();
            let config = lab.cluster_config();

            assert_eq!(comma_separated(lab.addresses(&lab.machines[1])), worker);
            assert_eq!(comma_separated(config.pod_ranges.iter().map(|range| range.0)), pods);
            assert_eq!(config.load_balancer_range.as_deref(), Some(load_balancers));
        }
    }

    #[test]
    fn node_counts_are_limited() {
        assert!(plan(0, 2).is_err() && plan(10, 2).is_err() && plan(1, 101).is_err());
    }
}
