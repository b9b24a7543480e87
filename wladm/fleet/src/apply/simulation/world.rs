//! The simulated hosts, and their cluster.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster_file::labels::NodeMetadata;
use wladm_host::cluster_file::{ClusterFile, HostSpec, Role, State};
use wladm_host::config::ClusterConfig;
use wladm_host::health::host_report::HostReport;
use wladm_host::machine::Machine;
use wladm_host::node::leaves::KUBELET_CLIENT;
use wladm_host::node::settings::HostSettings;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::orders::action::Action;
use wladm_host::orders::staging::Manifest;

use crate::apply::hosts::Hosts;
use crate::apply::precondition::Precondition;
use crate::apply::remote::Request;
use crate::model::certificates::HostCertificate;
use crate::model::first_run::FirstRun;
use crate::model::kubeconfig::UserKubeconfig;
use crate::model::observed::{
    ClusterView, ControlPlaneView, HostState, Member, NodeView, ReleaseState, ServiceView,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Installation {
    pub has_store: bool,
    pub is_moving: bool,
    pub first_run: FirstRun,
    pub joined: bool,
    pub is_finished: bool,
    /// Whether its store member and API server, or on a worker its kubelet, were stopped.
    pub is_stopped: bool,
    pub is_expired: bool,
    /// Whether a restore elsewhere has stopped its store member.
    pub is_fenced: bool,
    pub release: u32,
    pub config: Option<ClusterConfig>,
    pub settings: HostSettings,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct World {
    pub installed: BTreeMap<String, Installation>,
    pub off: BTreeSet<String>,
    pub staged: BTreeMap<String, u32>,
    /// The stored configuration; `None` before the cluster exists.
    pub config: Option<ClusterConfig>,
    pub voters: BTreeSet<String>,
    /// The store members that are in the record, and have no vote yet.
    pub learners: BTreeSet<String>,
    /// Whether a user has put something into the cluster.
    pub is_used: bool,
    pub nodes: BTreeMap<String, NodeMetadata>,
    /// The server in the user's kubeconfig.
    pub kubeconfig: Option<String>,
    /// The workstation's release.
    pub release: u32,
    /// How many more changes the hosts complete before the run is killed.
    pub fuel: usize,
    pub locked: BTreeSet<String>,
    /// What a second user's run makes of the world while this run asks its question or waits for the lock.
    pub meanwhile: Option<Box<World>>,
    /// Whether the user refuses further plans.
    pub declines: bool,
    /// The hosts on which every installation and upgrade fails.
    pub broken: BTreeSet<String>,
}

fn machine(name: &str) -> Machine {
    Machine { name: name.to_owned(), address: [192, 0, 2, name.as_bytes()[1]].into(), control_plane: true }
}

impl World {
    fn runs(&self, name: &str) -> bool {
        !self.off.contains(name)
            && self
                .installed
                .get(name)
                .is_some_and(|one| !one.is_stopped && !one.is_expired && !one.is_moving && !one.is_fenced)
    }

    fn has_quorum_without(&self, name: &str) -> bool {
        self.voters.iter().filter(|one| *one != name && self.runs(one)).count() > self.voters.len() / 2
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.installed.values().any(|one| one.first_run == FirstRun::Abandoned)
    }

    fn has_quorum(&self) -> bool {
        self.has_quorum_without("")
    }

    fn serves(&self, name: &str) -> bool {
        self.voters.contains(name) && self.runs(name) && self.has_quorum()
    }

    fn kubeconfig_works(&self) -> bool {
        self.voters.iter().any(|name| {
            self.serves(name)
                && !self.installed[name].settings.witness
                && self.kubeconfig == Some(machine(name).url(6443))
        })
    }

    /// Whether nothing differs from `file`, decided without the model.
    pub(super) fn matches(&self, file: &ClusterFile) -> bool {
        let has = |host: &HostSpec| {
            let name = &host.name;
            let is_out = !self.nodes.contains_key(name)
                && !self.voters.contains(name)
                && !self.learners.contains(name);
            match (host.state, self.installed.get(name)) {
                (State::Lost, _) => is_out,
                (State::Absent, own) => is_out && own.is_none() && !self.off.contains(name),
                (State::Present, None) => false,
                (State::Present, Some(own)) => {
                    own.is_finished
                        && self.runs(name)
                        && (own.release, &own.config, &own.settings)
                            == (self.release, &self.config, &host.settings())
                        && self.nodes.get(name) == (host.role != Role::Witness).then_some(&host.metadata())
                        && [own.has_store, self.voters.contains(name)] == [host.has_store(); 2]
                }
            }
        };
        self.config.as_ref() == Some(&file.config)
            && file.hosts.iter().all(has)
            && self.kubeconfig_works()
            && !self.is_abandoned()
    }

    pub(super) fn own(&mut self, name: &str) -> &mut Installation {
        self.installed.get_mut(name).unwrap()
    }

    /// A moment at which the run may be killed.
    fn tick(&mut self) -> Result<()> {
        ensure!(self.fuel > 0, "killed");
        self.fuel -= 1;
        Ok(())
    }

    fn restart(&self, name: &str) {
        let all_run = self.voters.iter().all(|one| self.runs(one));
        assert!(all_run || self.has_quorum_without(name), "restarting {name} loses the quorum");
    }

    fn configure(&mut self, name: &str, config: Option<ClusterConfig>) -> Result<()> {
        ensure!(self.runs(name), "{name} takes no order");
        if self.own(name).config.take() != config {
            self.restart(name);
        }
        self.tick()?;
        self.own(name).config = config;
        Ok(())
    }

    fn install(
        &mut self,
        host: &HostSpec,
        config: Option<Box<ClusterConfig>>,
        joined: bool,
        has_store: bool,
    ) -> Result<()> {
        let name = &host.name;
        assert_eq!(self.staged.get(name), Some(&self.release));
        if let Some(config) = config {
            assert!(self.config.replace(*config).is_none(), "{name} creates a second cluster");
            self.voters.insert(name.clone());
        }
        let new = Installation {
            joined,
            has_store,
            first_run: if joined { FirstRun::Over } else { FirstRun::Open },
            release: self.release,
            settings: host.settings(),
            ..Installation::default()
        };
        self.installed.entry(name.clone()).or_insert(new).is_finished = false;
        assert_eq!(self.installed[name].has_store, has_store, "{name} joins in another role");
        self.tick()?;
        self.own(name).is_expired = false;
        self.own(name).is_stopped = false;
        self.learners.remove(name);
        self.voters.extend(has_store.then(|| name.clone()));
        self.tick()?;
        if !self.installed[name].settings.witness {
            self.nodes.entry(name.clone()).or_default();
        }
        self.own(name).config = self.config.clone();
        self.tick()?;
        self.own(name).is_finished = true;
        Ok(())
    }

    fn view(&self, observer: &str) -> ClusterView {
        let plane = |name: &String| {
            let error = (!self.serves(name)).then(|| name.clone());
            ControlPlaneView {
                name: name.clone(),
                is_witness: self.installed.get(name).is_some_and(|one| one.settings.witness),
                api_error: error.clone(),
                is_unauthorized: false,
                store_error: error,
                store_runs: self.runs(name),
                lacks_vote: self.learners.contains(name),
            }
        };
        let node = |(name, metadata): (&String, &NodeMetadata)| {
            (
                name.clone(),
                NodeView {
                    is_ready: self.runs(name),
                    present: metadata.clone(),
                    applied: metadata.clone(),
                    report: Some(HostReport {
                        release: env!("CARGO_PKG_VERSION").to_owned(),
                        configured: true,
                    }),
                    ..NodeView::default()
                },
            )
        };
        let members = || self.voters.iter().chain(&self.learners);
        let (witnesses, control_planes) = members()
            .map(|name| machine(name))
            .partition(|one| self.installed.get(&one.name).is_some_and(|own| own.settings.witness));
        ClusterView {
            observer: observer.to_owned(),
            error: (!self.has_quorum()).then(String::new),
            record: ClusterRecord {
                config: self.config.clone().unwrap(),
                control_planes,
                witnesses,
                ..ClusterRecord::default()
            },
            control_planes: members().map(plane).collect(),
            is_unused: !self.is_used,
            nodes: self.nodes.iter().filter(|_| self.has_quorum()).map(node).collect(),
            ..ClusterView::default()
        }
    }

    fn remove_member(&mut self, name: &str) {
        self.voters.remove(name);
        self.learners.remove(name);
        assert!(self.has_quorum(), "removing {name} loses the quorum");
        assert!(
            self.voters.iter().any(|one| !self.installed[one].settings.witness),
            "{name} was the last control plane"
        );
    }

    fn respond(&mut self, host: &HostSpec, request: Request) -> Result<Value> {
        let name = &host.name;
        assert!(!self.off.contains(name), "{name} is off");
        if request.is_inspection() {
            return Ok(Value::Null);
        }

        let needs_lock = !matches!(request, Request::Run(_) | Request::SetFirstRun(FirstRun::Over));
        let is_locked = self.locked.contains(name) || !self.locked.is_empty() && !self.voters.contains(name);
        assert!(is_locked || !needs_lock, "{name} is changed without the lock");
        if let Request::Ensure(Precondition::NoVote) = request {
            assert!(!self.voters.contains(name), "a plan resets the voter {name}");
        }
        if matches!(request, Request::Ensure(_) | Request::AwaitBudgets(_)) {
            return Ok(Value::Null);
        }

        let is_fenced = self.installed.get(name).is_some_and(|own| own.is_fenced);
        assert!(
            !is_fenced || matches!(request, Request::TakeRole { .. }),
            "{name} is used while it is fenced"
        );
        self.tick()?;
        let installs = matches!(request, Request::Install { .. } | Request::Perform(Action::Upgrade { .. }));
        ensure!(!(installs && self.broken.contains(name)), "a broken disk");
        match request {
            Request::InstallPackages => {}
            Request::Start => {
                assert!(
                    !self.own(name).has_store || self.has_quorum() && self.voters.contains(name),
                    "{name} may form a second quorum"
                );
                self.own(name).is_stopped = false;
            }
            Request::Install { config, invitation, flags, .. } => {
                let has_store = invitation.is_none() || flags.iter().any(|flag| flag == "--control-plane");
                self.install(host, config, invitation.is_some(), has_store)?
            }
            Request::SetFirstRun(state) => self.own(name).first_run = state,
            Request::ChangeStorage(settings) => {
                if self.runs(name) && self.voters.contains(name) {
                    self.restart(name);
                }
                self.own(name).is_moving = true;
                self.tick()?;
                self.own(name).settings.data_dir = settings.data_dir;
                self.tick()?;
                self.own(name).is_moving = false;
                self.own(name).is_stopped = false;
            }
            // For `kubeconfig`, that is the server.
            Request::Run(arguments) => return Ok(json!(arguments.last())),
            _ if !self.has_quorum() => panic!("{name} is asked to change a cluster that has no quorum"),
            Request::TakeRole { control_plane, servers } => {
                let knows_server = servers.iter().flatten().any(|server| self.serves(&server.name));
                assert!(knows_server || !control_plane, "{name} dials only former control planes");
                assert!(!self.voters.contains(name), "{name} deletes a voter's data");
                self.own(name).joined = true;
                self.own(name).first_run = FirstRun::Over;
                self.own(name).is_finished = false;
                self.tick()?;
                self.own(name).has_store = control_plane;
                self.tick()?;
                self.own(name).is_fenced = false;
            }
            Request::AssignRole(Machine { name, control_plane: true, .. }) => self.learners.extend([name]),
            Request::AssignRole(machine) => self.remove_member(&machine.name),
            Request::Invite { .. } => return Ok(json!({ "server": "192.0.2.1:6443", "token": "id.secret" })),
            Request::Perform(Action::Upgrade { .. }) => {
                assert_eq!(self.staged.get(name), Some(&self.release));
                let is_new = self.installed[name].release != self.release;
                if is_new {
                    assert!(self.runs(name), "{name} is upgraded while it is down");
                    self.restart(name);
                }
                let is_served = || self.voters.iter().all(|one| self.installed[one].release == self.release);
                assert!(self.installed[name].has_store || is_served(), "{name} is ahead of a control plane");
                self.own(name).release = self.release;
                return Ok(json!(is_new));
            }
            Request::ConfigureAll { config, skip } => {
                assert!(
                    skip.iter().all(|one| self.nodes.contains_key(one) && !self.voters.contains(one)),
                    "{skip:?}"
                );
                self.configure(name, Some((*config).clone()))?;
                self.config = Some(*config);
                for other in BTreeSet::from_iter(
                    self.nodes.keys().chain(&self.voters).filter(|one| !skip.contains(one)).cloned(),
                ) {
                    self.configure(&other, self.config.clone())?;
                }
            }
            Request::Converge(settings) => {
                self.own(name).settings = self.installed[name].settings.converged_to(settings);
                self.configure(name, self.config.clone())?;
            }
            Request::Label(node, metadata) => *self.nodes.get_mut(&node).unwrap() = metadata,
            Request::Remove { name, force } => {
                assert!(
                    force || self.runs(&name) || !self.nodes.contains_key(&name),
                    "{name} cannot be drained"
                );
                self.remove_member(&name);
                self.tick()?;
                self.nodes.remove(&name);
            }
            _ => panic!("an unexpected request to {name}"),
        }
        Ok(Value::Null)
    }
}

impl Hosts for RefCell<World> {
    async fn inspect(&self, host: &HostSpec) -> Result<HostState> {
        let world = self.borrow();
        let name = &host.name;
        if world.off.contains(name) {
            return Ok(HostState::Unreachable("off".to_owned()));
        }
        let Some(own) = world.installed.get(name).cloned() else { return Ok(HostState::Empty) };
        let service = ServiceView {
            name: if own.has_store { "store" } else { "kubelet" }.to_owned(),
            state: if own.is_stopped { "dead" } else { "running" }.to_owned(),
            is_up: !own.is_stopped,
            unready: (own.has_store && !world.serves(name)).then(String::new),
            ..ServiceView::default()
        };
        let problem = own.is_expired.then(String::new);
        Ok(HostState::Member(Box::new(Member {
            name: name.clone(),
            control_plane: own.has_store,
            joined: own.joined,
            addresses: vec![machine(name).address],
            is_changing_storage: own.is_moving,
            first_run: own.first_run,
            store_members: world.voters.iter().chain(&world.learners).cloned().collect(),
            history: own.has_store.then_some(own.is_fenced.into()),
            fence: own.is_fenced.then(Fence::default),
            cas: vec![String::new()],
            settings: own.settings,
            config: own.config,
            is_unfinished: !own.is_finished,
            release: if own.release == world.release { ReleaseState::Same } else { ReleaseState::Other },
            services: vec![service],
            certificates: vec![HostCertificate {
                name: KUBELET_CLIENT.to_owned(),
                problem,
                ..HostCertificate::default()
            }],
            ..Member::default()
        })))
    }

    async fn view(&self, host: &HostSpec) -> Result<ClusterView> {
        Ok(self.borrow().view(&host.name))
    }

    async fn confirm(&self) -> Result<()> {
        assert!(self.borrow().locked.is_empty(), "a question holds up other commands");
        ensure!(!self.borrow().declines, "declined");
        Ok(())
    }

    async fn lock(&self, host: &HostSpec) -> Result<()> {
        let world = &mut *self.borrow_mut();
        if let Some(changed) = world.meanwhile.take() {
            *world = *changed;
        }
        world.locked.insert(host.name.clone());
        Ok(())
    }

    async fn unlock(&self) {
        self.borrow_mut().locked.clear();
    }

    async fn reset(&self, HostSpec { name, .. }: &HostSpec) -> Result<()> {
        let world = &mut *self.borrow_mut();
        world.tick()?;
        let is_member = world.nodes.contains_key(name) || world.voters.contains(name);
        assert!(!is_member || world.is_abandoned() && !world.is_used, "{name} is reset as a member");
        world.staged.remove(name);
        if world.installed.remove(name).unwrap().first_run == FirstRun::Abandoned {
            assert_eq!(world.kubeconfig, None, "the kubeconfig outlives its CA");
            let World { off, release, fuel, locked, .. } = std::mem::take(world);
            *world = World { off, release, fuel, locked, ..World::default() };
        }
        Ok(())
    }

    fn release(&self, _: &HostSpec) -> Manifest {
        Manifest::default()
    }

    async fn stage(&self, host: &HostSpec) -> Result<()> {
        let world = &mut *self.borrow_mut();
        world.staged.insert(host.name.clone(), world.release);
        Ok(())
    }

    async fn send(&self, host: &HostSpec, request: Request) -> Result<Value> {
        self.borrow_mut().respond(host, request)
    }

    async fn kubeconfig(&self, _: &ClusterRecord) -> Option<UserKubeconfig> {
        let world = self.borrow();
        let error = (!world.kubeconfig_works()).then(String::new);
        let present =
            |server| UserKubeconfig::Present { server, is_generated: true, is_outdated: false, error };
        Some(world.kubeconfig.clone().map_or(UserKubeconfig::Missing, present))
    }

    fn remove_kubeconfig(&self) -> Result<()> {
        self.borrow_mut().kubeconfig = None;
        Ok(())
    }

    fn write_kubeconfig(&self, text: &str) -> Result<()> {
        self.borrow_mut().kubeconfig = Some(text.to_owned());
        Ok(())
    }
}
