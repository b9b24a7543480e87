//! What the simulated administrator has and knows: the cluster file, the archives and the databases.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use serde_json::{Value, json};
use windlass_tests::lab::{binary, call, eventually};
use windlass_tests::lifecycle::sequence::Disturbance;

use super::hosts::{HOSTS, Host, Hosts, Invocation};
use super::layout;
use super::writers::{Database, Ledgers, Target, Writers};

const IMAGE: &str = "docker.io/library/busybox:1";
/// The share of clusters that encrypt their backups and upload them.
const BUCKET_SHARE: f64 = 0.7;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Role {
    ControlPlane,
    Witness,
    Worker,
}

/// A host's entry in the cluster file.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Entry {
    pub role: Role,
    pub data_dir: Option<String>,
    pub labels: BTreeMap<String, String>,
}

impl From<Role> for Entry {
    fn from(role: Role) -> Self {
        Self { role, data_dir: None, labels: BTreeMap::new() }
    }
}

#[derive(Clone)]
pub(super) struct Archive {
    pub path: String,
    /// The writes that were acknowledged before the backup began.
    pub ledgers: Ledgers,
    pub places: Places,
}

/// Where each database's data is: its node, and how often a restore or a recovery has replaced it.
pub(super) type Places = BTreeMap<Database, (Option<Host>, usize)>;

/// The command that a restore has printed for the volumes. It is run once the nodes have joined.
pub(super) struct PrintedRecovery {
    pub command: String,
    /// The archive that was restored, if the command can do no better than to take its copies.
    pub source: Option<Archive>,
}

pub(super) struct Admin<'a> {
    pub hosts: &'a Hosts<'a>,
    pub writers: &'a Writers<'a>,
    pub random: StdRng,
    /// The directory of the installed package, on the workstation and on all hosts.
    pub release: PathBuf,
    /// Whether the cluster has yet to be upgraded to the binaries under test.
    pub is_previous_release: bool,
    pub config: Value,
    /// The hosts that should be in the cluster.
    pub entries: BTreeMap<Host, Entry>,
    /// The hosts that once were in the file. A restore can bring their Nodes back.
    pub retired: BTreeSet<Host>,
    /// Whether the file has yet to be applied successfully.
    pub must_apply: bool,
    /// The file as it was before each step.
    pub earlier_files: Vec<Value>,
    /// The control planes that are known to have the history that the administrator wants.
    pub trusted: Vec<Host>,
    pub archives: Vec<Archive>,
    pub databases: BTreeSet<Database>,
    /// The databases whose only copy was destroyed.
    pub destroyed: BTreeSet<Database>,
    /// How often a restore or a recovery has replaced each database's data.
    pub replacements: BTreeMap<Database, usize>,
    /// The writes that are in a consistent copy in the bucket, and that a recovery must therefore bring back.
    pub uploaded: Ledgers,
    pub printed_recovery: Option<PrintedRecovery>,
    /// What goes wrong with the current step's main command.
    pub disturbance: Option<Disturbance>,
}

impl<'a> Admin<'a> {
    /// Creates a cluster with two databases, and backs it up. The seed chooses the hosts' roles.
    pub(super) fn create(
        hosts: &'a Hosts<'a>,
        writers: &'a Writers<'a>,
        seed: u64,
        previous: Option<&Path>,
    ) -> Result<Self> {
        use Role::{ControlPlane, Witness, Worker};
        let roles: &[_] = match seed % 3 {
            0 => &[("cp1", ControlPlane), ("worker1", Worker), ("worker2", Worker)],
            1 => &[("cp1", ControlPlane), ("cp2", ControlPlane), ("cp3", Witness), ("worker1", Worker)],
            _ => &[("cp1", ControlPlane), ("cp2", ControlPlane), ("cp3", ControlPlane), ("worker1", Worker)],
        };
        hosts.announce(&format!("Seed {seed}: {roles:?} in {:?}", hosts.site.network().layout()));

        let mut random = StdRng::seed_from_u64(seed);
        let config = layout::config(hosts.site.network(), &mut random);
        let mut admin = Self {
            hosts,
            writers,
            random,
            release: previous.map_or_else(|| binary(""), Path::to_owned),
            is_previous_release: previous.is_some(),
            config,
            entries: roles.iter().map(|(host, role)| (*host, Entry::from(*role))).collect(),
            retired: BTreeSet::new(),
            must_apply: false,
            earlier_files: Vec::new(),
            trusted: vec!["cp1"],
            archives: Vec::new(),
            databases: [Database(0), Database(1)].into(),
            destroyed: BTreeSet::new(),
            replacements: BTreeMap::new(),
            uploaded: Ledgers::new(),
            printed_recovery: None,
            disturbance: None,
        };

        let context = hosts.site.path("image");
        fs::create_dir(&context)?;
        fs::write(format!("{context}/Dockerfile"), "FROM busybox\n")?;
        call("wladm", &["image", "build", &context, "-t", IMAGE, "-o", &hosts.site.path("image.tar")], "")?;

        hosts.run(&admin.apply(&admin.file())?)?.checked()?;
        admin
            .wlctl("-n kube-system create configmap windlass-backup --from-literal consistentCopies=true")?;
        if admin.random.random_bool(BUCKET_SHARE) {
            admin.add_bucket()?;
        }
        admin.settle()?;
        admin.back_up()?.checked()?;
        Ok(admin)
    }

    /// The current cluster file. A retired host is `absent` until it is reset, and `lost` from then on.
    pub(super) fn file(&self) -> Value {
        let installed = self.hosts.installed();
        let entry = |host: Host| {
            let mut entry = match self.entries.get(host) {
                Some(entry) => json!(entry),
                None if !self.retired.contains(host) => return None,
                None => json!({ "state": if installed.contains(&host) { "absent" } else { "lost" } }),
            };
            entry["name"] = json!(host);
            entry["ssh"] = json!(format!("root@{}", self.hosts.address(host)));
            Some(entry)
        };
        let hosts = Vec::from_iter(HOSTS.into_iter().filter_map(entry));
        json!({ "apiVersion": "wladm/v1", "kind": "Cluster", "config": self.config, "hosts": hosts })
    }

    /// The current cluster file, with one field of one host changed.
    pub(super) fn file_with(&self, host: Host, field: &str, value: &str) -> Value {
        let mut file = self.file();
        let entries = file["hosts"].as_array_mut().into_iter().flatten();
        entries.filter(|entry| entry["name"] == host).for_each(|entry| entry[field] = json!(value));
        file
    }

    /// Writes `file`, and returns the command that applies it.
    pub(super) fn apply(&self, file: &Value) -> Result<Invocation> {
        self.hosts.log(&format!("The file has {} and {}", file["config"], file["hosts"]));
        let arguments = self.hosts.site.apply_arguments(file, "--move-volumes --yes")?;
        Ok(Invocation { host: None, line: format!("{} {arguments}", self.release.join("wladm").display()) })
    }

    pub(super) fn wladm(&self, host: Host, arguments: &str) -> Invocation {
        Invocation { host: Some(host), line: format!("{} {arguments}", self.release.join("wladm").display()) }
    }

    /// Runs an idempotent command of wlctl until the API server takes it.
    pub(super) fn wlctl(&self, arguments: &str) -> Result<String> {
        self.hosts.log(&format!("$ wlctl {arguments}"));
        eventually(arguments, || self.hosts.wlctl(self.trusted[0], arguments))
    }

    pub(super) fn deploy(&self, manifest: &str) -> Result<()> {
        let path = self.hosts.site.path("manifest.yaml");
        fs::write(&path, manifest)?;
        self.wlctl(&format!("apply -f {path}")).map(drop)
    }

    pub(super) fn places(&self) -> Places {
        let place = |database: &Database| {
            (self.writers.node_of(*database), self.replacements.get(database).copied().unwrap_or_default())
        };
        self.databases.iter().map(|database| (*database, place(database))).collect()
    }

    /// Records that the user agrees to return a database to the writes in `earlier`.
    pub(super) fn give_up_writes(&mut self, database: Database, earlier: &Ledgers) {
        self.writers.roll_back(Target::Volume(database), earlier);
        *self.replacements.entry(database).or_default() += 1;
    }

    /// Stands in for a registry. A host without a running runtime gets the image in a later call.
    pub(super) fn load_image(&self, host: Host) -> Result<()> {
        let listed = self.hosts.query(&self.wladm(host, "image list"))?;
        if listed.is_success && !listed.output.contains("busybox") {
            self.hosts
                .run(&self.wladm(host, &format!("image load {}", self.hosts.site.path("image.tar"))))?;
        }
        Ok(())
    }

    pub(super) fn choose<T>(&mut self, candidates: impl IntoIterator<Item = T>) -> Result<T> {
        candidates
            .into_iter()
            .choose(&mut self.random)
            .context("the operation is not possible in this cluster")
    }

    /// A name that no earlier step has used.
    pub(super) fn unique(&self, prefix: &str) -> String {
        format!("{prefix}{}", self.earlier_files.len())
    }

    pub(super) fn control_planes(&self) -> Vec<Host> {
        self.with_role(|role| role == Role::ControlPlane)
    }

    pub(super) fn store_members(&self) -> Vec<Host> {
        self.with_role(|role| role != Role::Worker)
    }

    pub(super) fn nodes(&self) -> Vec<Host> {
        self.with_role(|role| role != Role::Witness)
    }

    pub(super) fn listed(&self) -> Vec<Host> {
        self.with_role(|_| true)
    }

    pub(super) fn spares(&self) -> Vec<Host> {
        Vec::from_iter(HOSTS.into_iter().filter(|host| !self.entries.contains_key(host)))
    }

    fn with_role(&self, is_wanted: impl Fn(Role) -> bool) -> Vec<Host> {
        self.entries.iter().filter(|(_, entry)| is_wanted(entry.role)).map(|(host, _)| *host).collect()
    }
}

pub(super) fn without(mut hosts: Vec<Host>, excluded: Host) -> Vec<Host> {
    hosts.retain(|host| *host != excluded);
    hosts
}
