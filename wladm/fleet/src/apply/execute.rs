//! Carries out a plan's steps on the hosts.

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use wladm_host::cluster_file::{ClusterFile, HostSpec, Role, State};
use wladm_host::machine::Machine;
use wladm_host::orders::action::Action;

use super::hosts::Hosts;
use super::precondition::Precondition;
use super::remote::{Invitation, Request};
use super::skipped::Skipped;
use super::step::Step;
use crate::model::first_run::{self, FirstRun};
use crate::model::kubeconfig::UserKubeconfig;
use crate::model::observed::Observed;
use crate::model::{Change, spec};
use crate::upgrade::Options;

/// Hosts that are contacted at once; below sshd's default MaxStartups, since all may share a jump host.
const MAX_PARALLEL: usize = 8;

/// What the steps need.
pub(super) struct Executor<'a, H> {
    pub file: &'a ClusterFile,
    pub observed: &'a Observed,
    pub hosts: &'a H,
    pub skipped: &'a Skipped,

    pub options: Options,
    pub move_volumes: bool,
}

/// Runs all `tasks` to their ends, several at once, and fails with all errors.
pub(super) async fn in_parallel<T>(
    tasks: impl Iterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    let results: Vec<_> = stream::iter(tasks).buffer_unordered(MAX_PARALLEL).collect().await;
    let errors =
        Vec::from_iter(results.iter().filter_map(|one| one.as_ref().err()).map(|error| format!("{error:#}")));
    ensure!(errors.is_empty(), errors.join("\n"));
    results.into_iter().collect()
}

/// Runs the first `serial` tasks in turn until one fails, and meanwhile the others [`in_parallel`]. The store takes one
/// learner at a time, but a worker needs only one control plane.
pub(super) async fn overlap<T>(
    mut tasks: impl Iterator<Item = impl Future<Output = Result<T>>>,
    serial: usize,
) -> Result<Vec<T>> {
    let in_turn =
        stream::iter(Vec::from_iter(tasks.by_ref().take(serial))).buffered(1).try_collect::<Vec<_>>();
    match tokio::join!(in_turn, in_parallel(tasks)) {
        (Err(first), Err(others)) => bail!("{first:#}\n{others:#}"),
        (first, others) => Ok(first?.into_iter().chain(others?).collect()),
    }
}

impl<H: Hosts> Executor<'_, H> {
    /// Sends the binaries to all hosts that need them, then runs the steps until one fails. Only joins overlap.
    ///
    /// Returns how many steps were attempted. After a worker's failure, the rest need a new plan.
    pub(super) async fn run(&self, steps: &[Step<'_>]) -> Result<usize> {
        let skipped_before = self.skipped.count();
        let needs_binaries = |host: &&HostSpec| {
            let mut own = steps.iter().filter(|step| step.host.name == host.name);
            own.any(|step| {
                matches!(
                    step.change,
                    Change::Init
                        | Change::Join
                        | Change::Resume
                        | Change::Readmit
                        | Change::Upgrade
                        | Change::Promote
                        | Change::Demote
                )
            })
        };
        let prepare = async |host: &HostSpec| {
            let prepared = self.prepare(host, self.observed.member(&host.name).is_none()).await;
            self.skipped.absorb(host, self.observed, prepared)
        };
        in_parallel(self.file.hosts.iter().filter(needs_binaries).map(prepare)).await?;

        let (mut started, mut upgraded) = (0, Vec::new());
        for batch in steps.chunk_by(|a, b| a.change == Change::Join && b.change == Change::Join) {
            if self.skipped.count() > skipped_before {
                break;
            }

            let tasks = batch.iter().zip(started + 1..).map(|(step, number)| async move {
                eprintln!("[{number}/{}] {step}", steps.len());
                let result = self.step(step, steps).await;
                // The founder's reset must not leave a host of its cluster behind.
                if step.change == Change::StartOver {
                    return result.map(Some).with_context(|| step.host.name.clone());
                }
                self.skipped.absorb_step(step.host, self.observed, result)
            });
            let Step { host, change, has_store, .. } = &batch[0];
            let upgrades_control_plane = *change == Change::Upgrade && *has_store;
            let control_planes = batch.iter().take_while(|step| step.has_store).count();
            started += batch.len();
            match overlap(tasks, control_planes).await {
                Ok(changed) => {
                    upgraded.extend((upgrades_control_plane && changed[0] == Some(true)).then_some(*host))
                }
                Err(error) if upgrades_control_plane => bail!("{error:#}{}", self.roll_back(&upgraded).await),
                Err(error) if self.has_configured_control_planes(&batch[0]).await => {
                    eprintln!(
                        "Warning: {error:#}\nThe control planes have the new configuration, so the run goes on."
                    );
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(started)
    }

    /// Whether `step` is a rollout that has failed only at workers, each of which the next plan configures over SSH. A
    /// control plane's failure restores the earlier configuration.
    async fn has_configured_control_planes(&self, step: &Step<'_>) -> bool {
        let (Change::Configure(_), Some(before)) = (&step.change, &self.observed.cluster) else {
            return false;
        };
        let wanted = spec::config_before_joins(self.file, self.observed);
        // A rollout of another pod network also fails if that network does not work.
        if wanted.changes_backend(&before.record.config) {
            return false;
        }

        let after = self.hosts.view(step.leader).await;
        after.is_ok_and(|view| view.error.is_none() && view.record.config == wanted)
    }

    async fn prepare(&self, host: &HostSpec, is_new: bool) -> Result<()> {
        // The packages include containerd. With a runtime of the user's, the preflight names what else is missing.
        if is_new && host.role != Role::Witness && self.file.config.container_runtime_endpoint.is_none() {
            self.hosts.call::<()>(host, Request::InstallPackages).await?;
        }
        self.hosts.stage(host).await
    }

    /// Returns false for an upgrade that had nothing to do.
    async fn step(
        &self,
        step @ Step { host, change, leader, .. }: &Step<'_>,
        steps: &[Step<'_>],
    ) -> Result<bool> {
        self.ensure_still_due(step).await?;

        let name = host.name.clone();
        match change {
            Change::StartOver => {
                // With the new cluster's CA, it would count as foreign and stay.
                if matches!(
                    self.observed.kubeconfig,
                    Some(UserKubeconfig::Present { is_generated: true, .. })
                ) {
                    self.hosts.remove_kubeconfig()?;
                }
                let founder =
                    first_run::founder(self.file, self.observed).expect("only a first run starts over");
                self.hosts.call::<()>(founder, Request::SetFirstRun(FirstRun::Abandoned)).await?;
                self.hosts.reset(host).await?;
            }
            Change::Init => self.install(step, None).await?,
            Change::Rejoin => {
                self.prepare(host, true).await?;
                self.join(step).await?;
            }
            Change::Promote | Change::Demote => self.change_role(step).await?,
            Change::MoveData => {
                // An interrupted move has stopped the pods already, and perhaps the API.
                let resumes = self.observed.member(&name).is_some_and(|member| member.is_changing_storage);
                if !resumes && !self.options.force {
                    self.hosts.call::<()>(leader, Request::AwaitBudgets(name)).await?;
                }
                self.hosts.call::<()>(host, Request::ChangeStorage(host.settings())).await?;
            }
            Change::Start => self.hosts.call::<()>(host, Request::Start).await?,
            Change::Join | Change::Resume | Change::Readmit => self.join(step).await?,
            Change::Upgrade => {
                let (releases, flags) = (vec![self.hosts.release(host)], self.options.flags());
                return self.hosts.call(host, Request::Perform(Action::Upgrade { releases, flags })).await;
            }
            Change::Configure(_) | Change::MoveIngress => {
                let config = Box::new(match change {
                    Change::MoveIngress => spec::config(self.file, self.observed),
                    _ => spec::config_before_joins(self.file, self.observed),
                });
                self.hosts
                    .call::<()>(leader, Request::ConfigureAll { config, skip: self.other_workers(steps) })
                    .await?;
            }
            Change::Converge => self.hosts.call::<()>(host, Request::Converge(host.settings())).await?,
            Change::Label => self.hosts.call::<()>(leader, Request::Label(name, host.metadata())).await?,
            Change::Forget | Change::Remove => {
                let has_node =
                    self.observed.cluster.as_ref().is_some_and(|view| view.nodes.contains_key(&name));
                if self.move_volumes && has_node && *change == Change::Remove {
                    let timeout = format!("--timeout={}", self.options.timeout.timeout);
                    self.hosts.wladm(leader, &["node", "drain", &name, &timeout]).await?;
                }
                self.hosts
                    .call::<()>(leader, Request::Remove { name, force: *change == Change::Forget })
                    .await?;
            }
            Change::Reset => self.hosts.reset(host).await?,
        }
        Ok(true)
    }

    /// Earlier steps may have taken hours, and the workstation may have been suspended.
    async fn ensure_still_due(&self, Step { host, change, leader, .. }: &Step<'_>) -> Result<()> {
        let ensure =
            async |host, precondition| self.hosts.call::<()>(host, Request::Ensure(precondition)).await;

        match change {
            Change::StartOver => {
                let founder =
                    first_run::founder(self.file, self.observed).expect("only a first run starts over");
                ensure(founder, Precondition::Unused).await?;
                if host.name == founder.name { Ok(()) } else { ensure(host, Precondition::Idle).await }
            }
            Change::Forget if host.state == State::Lost => {
                ensure(leader, Precondition::Lost(host.name.clone())).await
            }
            Change::Reset => {
                ensure(leader, Precondition::Locked).await?;
                ensure(host, Precondition::NoVote).await
            }
            _ => ensure(leader, Precondition::Locked).await,
        }
    }

    /// The workers that are not in the file, unreachable, or about to be drained.
    fn other_workers(&self, steps: &[Step<'_>]) -> Vec<String> {
        let Some(view) = &self.observed.cluster else { return Vec::new() };
        let is_left_out = |name: &&String| {
            let mut earlier = steps
                .iter()
                .take_while(|step| !matches!(step.change, Change::Configure(_) | Change::MoveIngress));
            let has_left = earlier.any(|step| {
                step.host.name == **name && matches!(step.change, Change::Forget | Change::Remove)
            });
            let takes_part = self.file.host(name).is_some_and(|host| !self.observed.is_leaving(host))
                && !self.observed.is_unreachable(name);
            !(view.has_store(name) || has_left || takes_part)
        };
        view.nodes.keys().filter(is_left_out).cloned().collect()
    }

    /// The record lists a control plane only while its host has that role, so that every interruption is recognized.
    async fn change_role(&self, step @ Step { host, leader, .. }: &Step<'_>) -> Result<()> {
        let control_plane = host.has_store();
        let member = self.observed.member(&host.name).context("it is not installed")?;
        let address = *member.addresses.first().context("it has no address")?;
        let assign = async |control_plane| {
            let machine = Machine { name: host.name.clone(), address, control_plane };
            self.hosts.call::<()>(leader, Request::AssignRole(machine)).await
        };

        // A fenced member that the cluster still counts cannot return empty: it would have forgotten its votes.
        if !control_plane || member.fence.is_some() && self.observed.has_store(&host.name) {
            assign(false).await?;
        }
        let servers = self.observed.cluster.as_ref().map(|view| view.record.control_planes.clone());
        self.hosts.call::<()>(host, Request::TakeRole { control_plane, servers }).await?;
        // The join of a witness records it.
        if host.is_control_plane() {
            assign(true).await?;
        }
        self.join(&Step { has_store: control_plane, change: Change::Resume, ..*step }).await
    }

    async fn join(&self, step @ Step { host, leader, has_store, .. }: &Step<'_>) -> Result<()> {
        let invite = Request::Invite { name: host.name.clone(), control_plane: *has_store };
        let mut invitation: Invitation = self.hosts.call(leader, invite).await?;
        if step.change != Change::Rejoin && spec::has_former_ca(&host.name, self.observed) {
            invitation.restored_ca = self.observed.cluster.as_ref().map(|view| view.record.ca.clone());
        }

        let id = invitation.token.split('.').next().unwrap_or_default().to_owned();
        let joined = self.install(step, Some(invitation)).await;
        let revoked = self.hosts.wladm(leader, &["token", "delete", &id]).await;
        joined.and(revoked)?;
        // The file vouches for an address that a worker behind NAT cannot prove.
        let addresses = wladm_host::text::comma_separated(host.addresses());
        if self.file.config.has_wireguard() && !has_store && !addresses.is_empty() {
            self.hosts.wladm(leader, &["address", "allow", &host.name, &addresses]).await?;
        }
        Ok(())
    }

    async fn install(
        &self,
        Step { host, change, has_store, .. }: &Step<'_>,
        invitation: Option<Invitation>,
    ) -> Result<()> {
        // An interrupted host keeps what it began with; later steps change that.
        let is_new = self.observed.member(&host.name).is_none() || *change == Change::Rejoin;
        let mut flags = if is_new { host.settings().flags() } else { Vec::new() };
        flags.push(format!("--name={}", host.name));
        flags.extend(host.addresses().map(|address| format!("--address={address}")));
        flags.extend((invitation.is_some() && *has_store).then(|| "--control-plane".to_owned()));
        let config = (is_new && invitation.is_none()).then(|| Box::new(self.file.config.clone()));
        let implied_address =
            host.implied_public_address(&self.file.config).map(|address| (host.name.clone(), address));
        let request = Request::Install {
            release: self.hosts.release(host),
            flags,
            config,
            invitation,
            implied_address,
            omits_ranges: self.file.omits_ranges,
        };
        self.hosts.call(host, request).await.map_err(|error| {
            anyhow!(
                "{error:#}\nFix that or correct the file, and run the command again. In a cluster that is in use, a new host \
                 resumes with the values that it began with, until you apply the file once with `state: absent` for it."
)
        })
    }

    /// Returns a line for each host.
    async fn roll_back(&self, upgraded: &[&HostSpec]) -> String {
        let mut lines = String::new();
        for host @ HostSpec { name, .. } in upgraded.iter().rev() {
            let request = Request::Perform(Action::RollBack { only_from: None });
            lines += &match self.hosts.call::<bool>(host, request).await {
                Ok(_) => format!("\n{name} was rolled back too."),
                Err(error) => format!("\nThe rollback of {name} failed: {error:#}"),
            };
        }
        lines
    }
}
