//! Finds or describes the PersistentVolume that an import fills, and checks it against the flags and the disks.

use anyhow::{Context, Result, bail, ensure};
use api::local_volume::PROVISIONER;
use api::quantity::{Notation, Quantity};
use api::volume::SELECTED_NODE;
use client::{Client, Key, ListOptions, Object};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;
use wladm_data::backups::survey::{Survey, Verdict};
use wladm_data::volumes::import::Existing;
use wladm_data::volumes::location::is_volume_name;
use wladm_data::volumes::location::report::Contents;
use wladm_data::volumes::model::{IMPORTING, Volume, requested_size, volume_name};

use super::ImportArgs;

const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
/// The smallest size that the provisioner enforces.
const MIN_ENFORCED_BYTES: i64 = 16 << 20;

/// What a claim asks for, or a volume has.
struct Storage<'a> {
    size: Option<&'a str>,
    class: Option<&'a str>,
    access_modes: Option<&'a [String]>,
}

impl ImportArgs {
    /// The claim's volume, which is yet to be created if it has no UID, and what the import replaces.
    pub(super) async fn target(
        &self,
        client: &Client,
        survey: &Survey,
        key: &Key,
    ) -> Result<(Volume, Existing)> {
        let claim = client.api::<PersistentVolumeClaim>().get(key).await?;
        let claim = claim.as_ref();
        ensure!(!claim.is_some_and(Object::is_terminating), "the claim {key} is being deleted");
        let name = self.wanted_name(key, claim)?;

        let Some(volume) = survey.volumes.iter().find(|volume| volume.claim().as_ref() == Some(key)) else {
            match name {
                Some(name) => ensure_free(survey, name)?,
                None => ensure!(
                    claim.and_then(|claim| claim.metadata.annotations.as_ref()?.get(SELECTED_NODE)).is_none(),
                    "the claim {key} is waiting for another volume: delete it and its pods, and import first"
                ),
            }
            return Ok((self.new_volume(client, survey, key, claim).await?, Existing::Nothing));
        };
        if let Some(name) = name.filter(|name| *name != volume.name()) {
            bail!(
                "{key} wants the PersistentVolume {name}, but {} is reserved for it: remove the claim's volumeName \
                 and --volume-name, or delete that reservation",
                volume.name()
            );
        }

        let node =
            volume.node().with_context(|| format!("{key} is not a local volume of a built-in class"))?;
        ensure!(
            self.node.as_ref().is_none_or(|wanted| wanted == node),
            "the volume of {key} is on {node}: omit --node"
        );
        if let Some(why) = survey.silence(node) {
            bail!("the volumes on {node} are unknown: {why}");
        }
        let existing = self.existing(survey, volume, key)?;

        // An import that did not fit is repeated with a larger size.
        let mut volume = volume.clone();
        if let Some(size) = &self.size
            && volume.is_importing()
            && claim.is_none()
        {
            let capacity = json!({"storage": capacity(Some(size), volume.is_sized())?});
            volume = volume.patch(client, json!({"spec": {"capacity": capacity}})).await?;
        }

        let storage = Storage {
            size: volume.size(),
            class: volume.spec.storage_class_name.as_deref(),
            access_modes: volume.spec.access_modes.as_deref(),
        };
        let object = format!("the PersistentVolume {}", volume.name());
        self.ensure_agreement(&storage, &object)?;
        Ok((volume, existing))
    }

    /// The name that the PersistentVolume must have for the claim to bind to it, if any.
    fn wanted_name<'a>(
        &'a self,
        key: &Key,
        claim: Option<&'a PersistentVolumeClaim>,
    ) -> Result<Option<&'a str>> {
        let pinned = claim.and_then(volume_name).filter(|name| !name.is_empty());
        let flag = self.volume_name.as_deref();
        ensure!(pinned.zip(flag).is_none_or(|(a, b)| a == b), "--volume-name contradicts the claim {key}");
        Ok(pinned.or(flag))
    }

    /// Fails if the volume has data that the import must not replace.
    fn existing(&self, survey: &Survey, volume: &Volume, key: &Key) -> Result<Existing> {
        let holding = survey.holding(volume.node().unwrap_or_default(), volume.name());
        let existing = match holding.and_then(|holding| holding.live) {
            None => Existing::Nothing,
            Some(Contents::Empty) => Existing::EmptyDirectory,
            Some(Contents::Files | Contents::Image(_)) => Existing::Data,
        };
        let has_copy = survey.candidates(volume.name()).iter().any(|copy| copy.contents != Contents::Empty);
        if existing != Existing::Data && !has_copy {
            return Ok(existing);
        }

        // An import sets aside only what the volume's own node has.
        let verdict = survey.verdict(volume);
        ensure!(verdict != Verdict::Changing, "{key} is being moved or created: run the command again");
        if let Some(finding) = survey.misplaced(volume).filter(|_| verdict != Verdict::Missing) {
            bail!("{}", finding.failure);
        }
        ensure!(self.overwrite, "{key} has data. To set it aside and replace it, add --overwrite");
        Ok(existing)
    }

    /// Fails if a flag contradicts an object that exists.
    fn ensure_agreement(&self, existing: &Storage<'_>, object: &str) -> Result<()> {
        let bytes = |text: &str| Quantity::parse(text).ok().map(|size| size.value().max(MIN_ENFORCED_BYTES));
        let modes = existing.access_modes.unwrap_or_default();

        for (flag, agrees) in [
            (
                "size",
                self.size.as_deref().is_none_or(|wanted| bytes(wanted) == existing.size.and_then(bytes)),
            ),
            ("class", self.class.as_deref().is_none_or(|wanted| existing.class == Some(wanted))),
            ("access-mode", self.access_mode.iter().all(|wanted| modes.contains(wanted))),
        ] {
            ensure!(agrees, "--{flag} contradicts {object}");
        }
        Ok(())
    }

    async fn new_volume(
        &self,
        client: &Client,
        survey: &Survey,
        key: &Key,
        claim: Option<&PersistentVolumeClaim>,
    ) -> Result<Volume> {
        let all_modes = ["ReadWriteOnce", "ReadWriteMany", "ReadOnlyMany"].map(str::to_owned);
        let claim_spec = claim.and_then(|claim| claim.spec.as_ref());
        let wanted = if let Some(claim) = claim {
            Storage {
                size: requested_size(claim),
                class: claim_spec.and_then(|spec| spec.storage_class_name.as_deref()),
                access_modes: claim_spec.and_then(|spec| spec.access_modes.as_deref()),
            }
        } else {
            let size = self.size.as_deref().with_context(|| {
                format!("there is no claim {key}. If you will create it later, add --size")
            })?;
            let modes = if self.access_mode.is_empty() { &all_modes[..] } else { &self.access_mode[..] };
            Storage { size: Some(size), class: self.class.as_deref(), access_modes: Some(modes) }
        };

        self.ensure_agreement(&wanted, &format!("the claim {key}"))?;
        let mode = claim_spec.and_then(|spec| spec.volume_mode.as_deref());
        ensure!(mode != Some("Block"), "the claim {key} wants a block device");

        let class = local_class(client, wanted.class).await?;
        let is_sized = class
            .parameters
            .as_ref()
            .and_then(|all| all.get("enforceSize"))
            .is_some_and(|value| value == "true");
        let policy = self.reclaim_policy.as_ref().or(class.reclaim_policy.as_ref());

        // With the provisioner's own name for it, only one of the two creates the volume.
        let uid = claim.and_then(|claim| claim.metadata.uid.as_deref());
        let name = match self.wanted_name(key, claim)? {
            Some(name) => name.to_owned(),
            None => format!("pvc-{}", uid.map_or_else(random_uid, str::to_owned)),
        };
        let spec = json!({
            "accessModes": wanted.access_modes,
            "capacity": {"storage": capacity(wanted.size, is_sized)?},
            "claimRef": {"namespace": key.namespace, "name": key.name, "uid": uid},
            "local": {"fsType": is_sized.then_some("ext4")},
            "mountOptions": class.mount_options,
            "persistentVolumeReclaimPolicy": policy.map_or("Delete", String::as_str),
            "storageClassName": class.name(),
        });

        let node = self.node(client).await?;
        if let Some(why) = survey.silence(node.name()) {
            bail!("the volumes on {} are unknown: {why}", node.name());
        }
        let mut volume = Volume::provisioned(&name, spec)?.relocated(&node, &survey.directory.join(&name));
        volume.metadata.annotations.insert(IMPORTING, "true");
        Ok(volume)
    }

    async fn node(&self, client: &Client) -> Result<Node> {
        let mut nodes = client.api::<Node>().list("", &ListOptions::default()).await?;
        let names = Vec::from_iter(nodes.iter().take(10).map(Object::name)).join(", ");

        nodes.retain(|node| self.node.as_ref().is_none_or(|name| name == node.name()));
        match (nodes.pop(), &self.node) {
            (Some(node), _) if nodes.is_empty() => Ok(node),
            (_, Some(name)) => bail!("there is no node {name}. The cluster has {names}"),
            (_, None) => bail!(
                "choose the node on which the claim's pods can run, with --node. The cluster has {names}"
            ),
        }
    }
}

/// Fails unless a new built-in volume can have this name.
fn ensure_free(survey: &Survey, name: &str) -> Result<()> {
    ensure!(
        survey.volume(name).is_none() && !survey.changing.contains(name),
        "the PersistentVolume {name} exists, and is not reserved for this claim"
    );
    ensure!(
        is_volume_name(name),
        "a built-in volume cannot be named {name:?}, but only as pvc-UID: create the claim without a volumeName"
    );
    if let Some(copy) = survey.candidates(name).first() {
        bail!(
            "{} has data of an earlier {name}. To keep or replace it, first run `{adopt}`",
            copy.node,
            adopt = command!("wladm volume adopt {} --node {} --claim NAMESPACE/NAME", name, copy.node)
        );
    }
    Ok(())
}

/// The capacity of a volume for this request.
fn capacity(request: Option<&str>, is_sized: bool) -> Result<String> {
    let size = request.and_then(|text| Quantity::parse(text).ok()).filter(|size| size.value() > 0);
    let size = size.context("--size is not a quantity such as 5Gi")?;
    let size = if is_sized { size.max(Quantity::from_value(MIN_ENFORCED_BYTES)) } else { size };
    Ok(size.text(Notation::Binary))
}

/// The class of that name or else the default one, if its volumes are local ones of the built-in provisioner.
async fn local_class(client: &Client, name: Option<&str>) -> Result<StorageClass> {
    let is_default = |class: &StorageClass| {
        class
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(DEFAULT_CLASS))
            .is_some_and(|value| value == "true")
    };
    let classes = client.api::<StorageClass>().list("", &ListOptions::default()).await?;
    let matching = classes
        .into_iter()
        .filter(|class| name.map_or_else(|| is_default(class), |name| name == class.name()));
    let class = matching.max_by_key(|class| class.metadata.creation_timestamp.clone()).with_context(
        || match name {
            Some(name) => format!("there is no StorageClass {name:?}"),
            None => "there is no default StorageClass: add --class".to_owned(),
        },
    )?;

    let is_shared = class.parameters.as_ref().is_some_and(|all| all.contains_key("sharedPath"));
    ensure!(
        class.provisioner == PROVISIONER && !is_shared,
        "the StorageClass {} has no local volumes of the built-in provisioner",
        class.name()
    );
    Ok(class)
}

fn random_uid() -> String {
    let hex = format!("{:032x}", rand::random::<u128>());
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}
