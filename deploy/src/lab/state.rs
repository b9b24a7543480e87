//! What a lab consists of, and where it is kept.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::node::{API_PORT, Cluster, Machine, Programs};

/// Room in the subnet for so many machines of each role.
pub(crate) const CONTROL_PLANES: u8 = 9;
/// See [`CONTROL_PLANES`].
pub(crate) const WORKERS: u8 = 100;
const FIRST_CONTROL_PLANE: u8 = 11;
const FIRST_WORKER: u8 = 21;
const BALANCED: (u8, u8) = (200, 250);
/// The format of `lab.json` and of the directory around it.
const FORMAT_VERSION: u64 = 1;

/// A lab as `lab up` was asked for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Lab {
    /// Tells labs on one machine apart.
    pub name: String,
    /// Addresses of the machines; this machine has the first.
    #[serde(with = "crate::text")]
    pub subnet: Ipv4Net,
    /// What the nodes agree on.
    pub cluster: Cluster,
    /// All nodes.
    pub machines: Vec<Machine>,
    /// What they run.
    pub programs: Programs,
    /// Whether the nodes reach nothing outside.
    pub isolated: bool,
    /// Whether to do without programs that are not built yet.
    pub partial: bool,
    /// The kubeconfig we wrote outside our folder.
    pub kubeconfig: Option<PathBuf>,
    /// Whether this machine forwarded packets before.
    pub forwarded_before: bool,
    /// Where all this is kept; not part of the file.
    #[serde(skip)]
    pub folder: PathBuf,
}

/// `lab.json`. The first release wrote no version.
#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: Option<u64>,
    #[serde(flatten)]
    state: T,
}

/// What can be chosen about a new lab.
#[derive(Clone, Debug)]
pub(crate) struct Wishes {
    /// See [`Lab::subnet`].
    pub subnet: Ipv4Net,
    /// How many nodes run the control plane.
    pub control_planes: u8,
    /// How many nodes do not.
    pub workers: u8,
    /// See [`Lab::programs`].
    pub programs: Programs,
    /// See [`Lab::isolated`].
    pub isolated: bool,
    /// See [`Lab::partial`].
    pub partial: bool,
    /// See [`Cluster::node_grace_seconds`].
    pub node_grace_seconds: u32,
}

impl Lab {
    /// Lays out a lab; nothing is made yet.
    pub(crate) fn plan(folder: PathBuf, name: &str, wishes: Wishes) -> Result<Self> {
        let subnet = wishes.subnet.trunc();
        ensure!(subnet.prefix_len() == 24, "--subnet must be a /24, as 10.211.0.0/24, not {subnet}");
        ensure!(
            (1..=CONTROL_PLANES).contains(&wishes.control_planes),
            "--control-planes goes from 1 to {CONTROL_PLANES}"
        );
        ensure!(wishes.workers <= WORKERS, "a lab has at most {WORKERS} workers");
        let machine = |role: &str, first: u8, control_plane: bool| {
            let role = role.to_owned();
            move |n: u8| Machine {
                name: format!("{role}{}", n + 1),
                address: IpAddr::V4(host(subnet, first + n)),
                control_plane,
            }
        };
        let members: Vec<_> =
            (0..wishes.control_planes).map(machine("cp", FIRST_CONTROL_PLANE, true)).collect();
        let workers = (0..wishes.workers).map(machine("worker", FIRST_WORKER, false));
        let machines = members.iter().cloned().chain(workers).collect();
        let cluster = Cluster {
            name: format!("windlass-{name}"),
            endpoint: SocketAddr::new(host(subnet, 1).into(), API_PORT),
            members,
            pod_range: "10.244.0.0/16".parse().context("pod range")?,
            service_range: "10.96.0.0/16".parse().context("service range")?,
            load_balancer_range: format!("{}-{}", host(subnet, BALANCED.0), host(subnet, BALANCED.1)),
            node_grace_seconds: wishes.node_grace_seconds,
        };
        Ok(Self {
            name: name.to_owned(),
            subnet,
            cluster,
            machines,
            programs: wishes.programs,
            isolated: wishes.isolated,
            partial: wishes.partial,
            kubeconfig: None,
            forwarded_before: false,
            folder,
        })
    }

    /// The lab kept in `folder`, if there is one.
    pub(crate) fn find(folder: &Path) -> Result<Option<Self>> {
        let path = folder.join("lab.json");
        if !path.exists() {
            return Ok(None);
        }
        let text = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let damaged = || format!("{} is damaged", path.display());
        let Versioned { version, state } = serde_json::from_slice(&text).with_context(damaged)?;
        let version = version.unwrap_or(1);
        ensure!(
            version <= FORMAT_VERSION,
            "{}: lab state version {version} is newer than this wladm supports (version {FORMAT_VERSION}); \
             use the release that wrote it, or a later one",
            path.display()
        );
        let mut lab: Self = serde_json::from_value(state).with_context(damaged)?;
        folder.clone_into(&mut lab.folder);
        Ok(Some(lab))
    }

    /// The lab kept in `folder`.
    pub(crate) fn open(folder: &Path) -> Result<Self> {
        match Self::find(folder)? {
            Some(lab) => Ok(lab),
            None => bail!("there is no lab in {}; `wladm lab up` raises one", folder.display()),
        }
    }

    /// Keeps it. The file appears whole or not at all.
    pub(crate) fn save(&self) -> Result<()> {
        write_json(&self.folder.join("lab.json"), &Versioned { version: Some(FORMAT_VERSION), state: self })
    }

    /// This machine's address in the lab.
    pub(crate) fn gateway(&self) -> Ipv4Addr {
        host(self.subnet, 1)
    }

    /// The lab's bridge on this machine: at most 15 letters, as the kernel wants.
    pub(crate) fn bridge(&self) -> String {
        if self.name == "lab" { "wlbr0".to_owned() } else { format!("wlbr-{}", self.name) }
    }

    /// The machine of that name.
    pub(crate) fn machine(&self, name: &str) -> Result<&Machine> {
        let names = || self.machines.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(", ");
        self.machines
            .iter()
            .find(|one| one.name == name)
            .with_context(|| format!("the lab has no node {name:?}, but {}", names()))
    }

    /// Where a machine's files are.
    pub(crate) fn machine_folder(&self, name: &str) -> PathBuf {
        self.folder.join("nodes").join(name)
    }
}

/// Writes `value` to `path`, which appears whole or not at all.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    let fresh = path.with_extension("new");
    let write = || {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }
        fs::write(&fresh, serde_json::to_vec_pretty(value)?)?;
        fs::rename(&fresh, path)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

fn host(subnet: Ipv4Net, last: u8) -> Ipv4Addr {
    let [a, b, c, _] = subnet.network().octets();
    Ipv4Addr::new(a, b, c, last)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(control_planes: u8, workers: u8) -> Result<Lab> {
        let programs = Programs { folder: "/bin".into(), store: "etcd".into() };
        let wishes = Wishes {
            subnet: "10.9.8.0/24".parse()?,
            control_planes,
            workers,
            programs,
            isolated: true,
            partial: false,
            node_grace_seconds: 20,
        };
        Lab::plan("/lab".into(), "lab", wishes)
    }

    #[test]
    fn state_of_the_first_release_opens_whole_and_a_newer_one_is_rejected_by_name() {
        let directory = tempfile::tempdir().unwrap();
        let (path, released) =
            (directory.path().join("lab.json"), include_str!("../../testdata/lab-v1.json"));
        fs::write(&path, released).unwrap();
        Lab::open(directory.path()).unwrap().save().unwrap();
        let mut expected: serde_json::Value = serde_json::from_str(released).unwrap();
        expected["version"] = 1.into();
        assert_eq!(expected, serde_json::from_slice::<serde_json::Value>(&fs::read(&path).unwrap()).unwrap());

        for (text, why) in
            [(r#"{"version": 2, "hosts": []}"#, "lab state version 2 is newer"), ("{", "is damaged")]
        {
            fs::write(&path, text).unwrap();
            let error = Lab::open(directory.path()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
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
    fn a_lab_has_a_control_plane_and_its_room_has_an_end() {
        assert!(plan(0, 2).is_err() && plan(10, 2).is_err() && plan(1, 101).is_err());
    }
}
