//! Says where the disks and the API differ, and which command settles it. All commands are for a control plane.

use std::collections::{BTreeMap, BTreeSet};

use process::terminal::built;
use wladm_host::health::Failure;
use wladm_host::text::comma_separated;

use super::{Replica, Silence, Survey, Verdict};
use crate::volumes::finding::{Finding, Impact};
use crate::volumes::location::WORK_PREFIX;
use crate::volumes::location::report::Contents;
use crate::volumes::model::{self, Volume};

impl Survey {
    pub fn findings(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        for volume in &self.volumes {
            found.extend(self.misplaced(volume));
            found.extend(self.leftovers(volume));
            found.extend(kept(volume));
        }
        found.extend(
            self.unclaimed().into_iter().map(|(name, replica)| self.describe_unclaimed(name, replica)),
        );
        if self.volumes.iter().any(|volume| volume.node().is_some()) {
            found.extend(self.reports.keys().filter_map(|node| self.host_down(node)));
            found.extend(self.silent());
        }
        found
    }

    /// The data that no PersistentVolume stands for, by the volume's former name.
    pub fn unclaimed(&self) -> Vec<(&str, Replica<'_>)> {
        let known = BTreeSet::from_iter(self.volumes.iter().filter_map(Volume::directory_name));
        let held =
            BTreeSet::from_iter(self.reports.values().flatten().flat_map(|report| report.volumes.keys()));

        held.into_iter()
            .filter(|name| !known.contains(name.as_str()) && !self.changing.contains(*name))
            .flat_map(|name| self.candidates(name).into_iter().map(|replica| (name.as_str(), replica)))
            .filter(|(_, replica)| replica.contents != Contents::Empty)
            .collect()
    }

    /// What is wrong, unless the volume's data is where its PersistentVolume says, or may be.
    pub fn misplaced(&self, volume: &Volume) -> Option<Finding> {
        let home = volume.node().filter(|_| !volume.is_being_reclaimed())?;
        let label = volume.label();
        let holders = || Vec::from_iter(self.ranked(volume).iter().map(|entry| entry.copy.node.to_owned()));

        let failure = match self.verdict(volume) {
            Verdict::InPlace if volume.awaits_verification() && !volume.is_unverified() => Failure::new(
                "VolumeHeld",
                format!(
                    "an earlier release has verified {label} after a restore, and has not let its pods start"
                ),
                format!(
                    "run `{}` on a control plane",
                    command!("wladm volume adopt {} --node {}", volume.name(), home)
                ),
            ),
            Verdict::InPlace | Verdict::Unknown | Verdict::Changing => return None,
            Verdict::Proven(Replica { node, .. }) => Failure::new(
                "VolumeMoved",
                format!("a move has left {label} on {node}, and its PersistentVolume has not followed yet"),
                format!(
                    "if this lasts, run `{adopt}` on a control plane",
                    adopt = command!("wladm volume adopt {} --node {}", volume.name(), node)
                ),
            ),
            Verdict::GivenUp => Failure::new(
                "VolumeCopyGivenUp",
                format!(
                    "the restored PersistentVolume of {label} leads to a copy that was given up since, so its pods wait"
                ),
                self.choice(volume),
            ),
            Verdict::Contested => Failure::new(
                "VolumeCopiesDiffer",
                format!(
                    "{label} is reported by {}, and its PersistentVolume names {home}. No records vouch for another copy",
                    comma_separated(holders())
                ),
                self.choice(volume),
            ),
            Verdict::Elsewhere => Failure::new(
                "VolumeElsewhere",
                format!(
                    "the PersistentVolume of {label} names {home}, but data is reported by {}, and no records prove it current",
                    comma_separated(holders())
                ),
                self.choice(volume),
            ),
            Verdict::Departed(node) => self.departed(volume, node),
            Verdict::Missing => self.missing(volume, home),
        };
        let impact = if volume.claim().is_some() { Impact::Fault } else { Impact::Stray };
        Some(Finding { impact, nodes: holders(), failure })
    }

    /// Why an archive must not fill the volume unasked: newer data is elsewhere, or may be. The user has given up the
    /// `lost` nodes.
    pub(crate) fn objection_to_restore(&self, volume: &Volume, lost: &[String]) -> Option<String> {
        if !matches!(self.verdict(volume), Verdict::Missing | Verdict::Unknown) {
            return self.misplaced(volume).map(|finding| finding.failure.to_string());
        }
        // The host may have died in the middle of a move, whose other node still has a whole copy.
        let mut copies =
            self.ranked(volume).into_iter().filter(|entry| !entry.is_given_up).map(|entry| entry.copy);
        if let Some(Replica { node, .. }) =
            copies.find(|copy| copy.contents != Contents::Empty && volume.node() != Some(copy.node))
        {
            return Some(format!(
                "{node} reports a copy, which may be newer than a backup. Remedy: {}",
                self.choice(volume)
            ));
        }
        if let Some(failure) = self.superseded(volume) {
            return Some(failure.to_string());
        }

        // Unless the API was rolled back, it knows of all moves.
        let is_other = |node: &&String| {
            ![volume.node(), volume.recovered_from()].contains(&Some(node)) && !lost.contains(node)
        };
        let mut others = self.reports.keys().filter(|_| volume.is_unverified()).filter(is_other);
        let (node, why) = others.find_map(|node| Some((node, self.silence(node)?)))?;
        Some(format!(
            "it may have moved since the backup, and the volumes of {node} are unknown ({why}). Remedy: {}. Or {}",
            end_silence(node, why),
            self.use_backup(volume)
        ))
    }

    /// Whether adopting the copy on `node` gives up data that the volume's own node has, or may have.
    pub(crate) fn needs_force(&self, volume: &Volume, node: &str) -> bool {
        let Some(home) = volume.node().filter(|home| *home != node) else { return false };
        self.is_hidden(volume)
            || self.holding(home, volume.name()).is_some_and(|holding| holding.live.is_some())
    }

    /// Offers the disks' copies and the backup, and only then the copies that were given up.
    fn choice(&self, volume: &Volume) -> String {
        let name = volume.name();
        let ranked = self.ranked(volume);
        let commands = |is_given_up: bool| {
            let nodes =
                ranked.iter().filter(|entry| entry.is_given_up == is_given_up).map(|entry| entry.copy.node);
            let commands = nodes.map(|node| match self.needs_force(volume, node) {
                true => format!("`{}`", command!("wladm volume adopt {} --node {} --force", name, node)),
                false => format!("`{}`", command!("wladm volume adopt {} --node {}", name, node)),
            });
            Some(Vec::from_iter(commands).join(" or ")).filter(|text| !text.is_empty())
        };

        let mut choice = self.use_backup(volume);
        if let Some(commands) = commands(false) {
            let directory = self.directory.display();
            choice = format!(
                "check the data in {directory}, and choose it on a control plane with {commands}. Or {choice}"
            );
        }
        choice.extend(
            commands(true).map(|commands| format!(". To return to data that was given up, run {commands}")),
        );

        // After a restore, the history may know of a later node than the PersistentVolume.
        let history = self.history(volume);
        let mut awaited = volume.node().into_iter().chain(history.node().filter(|_| volume.is_unverified()));
        match awaited.find_map(|node| Some((node, self.silence(node)?))) {
            Some((node, why)) => format!("{}. If this lasts, {choice}", end_silence(node, why)),
            None => choice,
        }
    }

    /// How to fill the volume from an archive whatever the disks have, which they keep.
    fn use_backup(&self, volume: &Volume) -> String {
        let home = volume.node().unwrap_or_default();
        let label = volume.label();
        if self.reports.get(home).is_some_and(|report| *report != Err(Silence::NotReady)) {
            let restore = command!(
                "wladm restore --volumes ARCHIVE --claim {} --overwrite {}",
                label,
                built(self.key_flag())
            );
            return format!(
                "to use a backup, choose an archive from `wladm backup list` for `{restore}` on a control plane"
            );
        }

        let recover = command!("{} --claim {} --from-backup", built(&self.recovery_command(home)), label);
        format!("to use its backup, run `{recover}` on a control plane")
    }

    fn recover(&self, node: &str) -> String {
        format!("run `{}` on a control plane", self.recovery_command(node))
    }

    /// The command that recovers a node's volumes from their backups.
    pub fn recovery_command(&self, node: &str) -> String {
        command!("wladm volume recover {} {}", node, built(self.key_flag()))
    }

    /// What a command needs to read the cluster's archives.
    fn key_flag(&self) -> &'static str {
        if self.has_encrypted_archives { "--identity KEY_FILE" } else { "" }
    }

    fn departed(&self, volume: &Volume, node: &str) -> Failure {
        let label = volume.label();
        let (why, remedy) = match self.silence(node) {
            Some(why) => (why.to_string(), end_silence(node, why)),
            None => (
                "it is not in the cluster".to_owned(),
                format!("start {node}, or join it again under its name. Or {}", self.use_backup(volume)),
            ),
        };
        Failure::new(
            "VolumeElsewhere",
            format!("{label} has moved to {node}, which cannot confirm it ({why})"),
            remedy,
        )
    }

    /// A claim that was deleted and created again after the backup has its data under another volume's name.
    fn superseded(&self, volume: &Volume) -> Option<Failure> {
        let claim = volume.claim()?;
        let label = volume.label();
        let home = volume.node()?;
        // Unless the API was rolled back, other data under the claim's name is that of an earlier claim.
        let has_no_data = self.report(home).is_some() && !self.is_hidden(volume);
        if !has_no_data && !volume.is_unverified() {
            return None;
        }

        let (name, Replica { node, .. }) = self
            .unclaimed()
            .into_iter()
            .find(|(name, replica)| self.recorded_claim(replica.node, name) == Some(&label))?;

        // Deleting the claim would erase what its node may still have.
        if !has_no_data {
            let cause = format!(
                "the data of {label} on {home} is unknown, and {node} reports {name} for a claim of that name"
            );
            let adopt = command!("wladm volume adopt {} --node {} --claim {}-recovered", name, node, label);
            let remedy = format!(
                "to look at that data, run `{adopt}` on a control plane. Or {}",
                self.use_backup(volume)
            );
            return Some(Failure::new("VolumeMissing", cause, remedy));
        }

        let cause = format!(
            "the volume of {label} has no data, but {node} has {name}, which a claim of that name has used"
        );
        let remedy = format!(
            "to use that data, scale the claim's workloads to zero. On a control plane, run `{delete}` \
             and then `{adopt}`. Then create the claim and its pods again. Or {backup}",
            backup = self.use_backup(volume),
            delete = command!("wlctl delete pvc {} -n {}", claim.name, claim.namespace),
            adopt = command!("wladm volume adopt {} --node {} --claim {}", name, node, label)
        );
        Some(Failure::new("VolumeMissing", cause, remedy))
    }

    fn recorded_claim(&self, node: &str, name: &str) -> Option<&String> {
        Some(&self.holding(node, name)?.record.claim.as_ref()?.name)
    }

    fn missing(&self, volume: &Volume, home: &str) -> Failure {
        let label = volume.label();
        let from_backup = self.recover(home);
        let (cause, first) = if self.reports.contains_key(home) {
            (format!("{home} has no data of {label}"), format!("check that the disk of {home} is mounted"))
        } else {
            (
                format!("{label} is on {home}, which is not in the cluster"),
                format!("join {home} again under its name"),
            )
        };

        let delete = match volume.claim() {
            Some(claim) if volume.claim_uid().is_some() || !volume.is_importing() => {
                command!("wlctl delete pvc {} -n {}", claim.name, claim.namespace)
            }
            _ => command!("wlctl delete pv {}", volume.name()),
        };
        if volume.is_importing() {
            let remedy = format!(
                "unless it is running, run `{import}` again. To give up, run `{delete}`",
                import = command!("wladm volume import {} --from SOURCE", label)
            );
            return Failure::new("VolumeMissing", format!("the import of {label} has not finished"), remedy);
        }

        let remedy = format!(
            "{first}. If the data is lost, {from_backup}. If it is no longer wanted, delete its pods and run `{delete}`"
        );
        match self.superseded(volume) {
            Some(other) => Failure { remedy: format!("{}. Otherwise {remedy}", other.remedy), ..other },
            None => Failure::new("VolumeMissing", cause, remedy),
        }
    }

    /// The other copies of a volume that is in its place.
    fn leftovers(&self, volume: &Volume) -> Vec<Finding> {
        let name = volume.name();
        let Some(home) = volume.node().filter(|_| self.verdict(volume) == Verdict::InPlace) else {
            return Vec::new();
        };
        let notice = |node: &str, file: &str, remedy: String| {
            let path = self.directory.join(file);
            let cause = format!("{node} keeps an unused copy of {} in {}", volume.label(), path.display());
            let failure = Failure::new("VolumeCopyLeft", cause, remedy);
            Finding { impact: Impact::Notice, nodes: vec![node.to_owned()], failure }
        };

        let mut found = Vec::new();
        for Replica { node, .. } in self.rivals(name, home) {
            let remedy = format!(
                "set it aside with `{adopt}` on a control plane",
                adopt = command!("wladm volume adopt {} --node {}", name, home)
            );
            found.push(notice(node, name, remedy));
        }
        for node in self.reports.keys() {
            for (id, _) in self.holding(node, name).into_iter().flat_map(|holding| &holding.work) {
                let remedy = "delete that directory when you no longer need it".to_owned();
                found.push(notice(node, &format!("{WORK_PREFIX}{id}-{name}"), remedy));
            }
        }
        found
    }

    fn describe_unclaimed(&self, name: &str, Replica { node, staged_by, contents }: Replica<'_>) -> Finding {
        let file = match (staged_by, contents) {
            (Some(id), _) => format!("{WORK_PREFIX}{id}-{name}"),
            (None, Contents::Image(_)) => format!("{name}{}", defaults::path::IMAGE_SUFFIX),
            (None, _) => name.to_owned(),
        };
        let former = self.recorded_claim(node, name);
        let claim = match former {
            Some(claim) if self.volumes.iter().any(|volume| volume.label() == *claim) => {
                format!("{claim}-recovered")
            }
            Some(claim) => claim.clone(),
            None => format!("default/{name}"),
        };

        let cause = format!(
            "{node} has data{} without a PersistentVolume, in {}",
            former.map(|claim| format!(" of {claim}")).unwrap_or_default(),
            self.directory.join(file).display()
        );
        let remedy = format!(
            "to use it, run `{adopt}` on a control plane. Otherwise \
             delete it there",
            adopt = command!("wladm volume adopt {} --node {} --claim {}", name, node, claim)
        );
        let failure = Failure::new("VolumeUnclaimed", cause, remedy);
        Finding { impact: Impact::Stray, nodes: vec![node.to_owned()], failure }
    }

    /// Names the volumes that are out of reach with their node. That node's own fault fails `wladm status`.
    fn host_down(&self, node: &str) -> Option<Finding> {
        self.silence(node).filter(|why| **why == Silence::NotReady)?;
        let is_stranded = |volume: &&Volume| {
            volume.node() == Some(node)
                && !volume.is_being_reclaimed()
                && self.verdict(volume) == Verdict::Unknown
        };
        let mut stranded = self.volumes.iter().filter(is_stranded).peekable();
        stranded.peek()?;

        let cause = format!("{node} is down, and has the data of {}", model::names(stranded));
        let remedy = format!("start {node}. If the host is lost, {}", self.recover(node));
        let failure = Failure::new("VolumeHostDown", cause, remedy);
        Some(Finding { impact: Impact::Notice, nodes: Vec::new(), failure })
    }

    /// One finding for all nodes that are silent for the same reason.
    fn silent(&self) -> Vec<Finding> {
        let mut groups = BTreeMap::<_, Vec<&str>>::new();
        for (node, report) in &self.reports {
            if let Err(why) = report {
                groups.entry(why).or_default().push(node);
            }
        }

        let describe = |(why, nodes): (&Silence, Vec<&str>)| {
            let cause = format!("the volumes on {} are unknown ({why})", comma_separated(&nodes));
            let remedy = match why {
                Silence::NotReady => "start each such host".to_owned(),
                _ => end_silence(nodes[0], why),
            };
            let is_affected = |volume: &Volume| volume.node().is_some_and(|node| nodes.contains(&node));
            let impact = match why {
                Silence::Unreadable(_) if self.volumes.iter().any(is_affected) => Impact::Fault,
                _ => Impact::Notice,
            };
            Finding { impact, nodes: Vec::new(), failure: Failure::new("VolumesUnknown", cause, remedy) }
        };
        groups.into_iter().map(describe).collect()
    }
}

/// A released volume whose data the policy `Delete` would have erased, had the release been trustworthy.
fn kept(volume: &Volume) -> Option<Finding> {
    let name = volume.name();
    let (why, delete) = if volume.is_reprieved() && volume.claim().is_none() && !volume.is_being_reclaimed() {
        let patch = r#"{"spec":{"persistentVolumeReclaimPolicy":"Delete"}}"#;
        (
            "a restore brought back its deletion",
            format!("run `{}`", command!("wlctl patch pv {} -p {}", name, patch)),
        )
    } else if volume.is_being_reclaimed() && volume.has_missed_claim() {
        ("it was created for a claim that was already gone", "empty its directory".to_owned())
    } else {
        return None;
    };

    let claim = volume.spec.claim_ref.clone().unwrap_or_default();
    let claim = [&claim.namespace, &claim.name].map(|field| field.as_deref().unwrap_or("default"));
    let reuse = match volume.node() {
        Some(node) => {
            format!(
                "run `{adopt}` on a control plane",
                adopt = command!("wladm volume adopt {} --node {} --claim {}", name, node, claim.join("/"))
            )
        }
        None => "copy its files into a new volume".to_owned(),
    };
    let failure = Failure::new(
        "VolumeKept",
        format!("the data of the released volume {name} is kept, because {why}"),
        format!("to use it, {reuse}. To delete it, {delete}"),
    );
    // A drain moves a retained volume, but not one that is being reclaimed.
    let impact = if volume.is_being_reclaimed() { Impact::Stray } else { Impact::Notice };
    Some(Finding { impact, nodes: Vec::from_iter(volume.node().map(str::to_owned)), failure })
}

fn end_silence(node: &str, why: &Silence) -> String {
    match why {
        Silence::NotReady => {
            format!(
                "start {node} or, if it is gone, run `{remove}` on a control plane",
                remove = command!("wladm node remove {} --force", node)
            )
        }
        Silence::NeverReported => format!("upgrade {node}, or start its agent"),
        Silence::NoResponse | Silence::Unreadable(_) | Silence::Failed(_) => {
            format!("run `wladm status` on {node}")
        }
    }
}
