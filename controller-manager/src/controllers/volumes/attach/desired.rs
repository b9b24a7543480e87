//! The CSI volumes that the pods of a node need attached, and the names under which they are known. Upstream:
//! `DesiredStateOfWorld`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use client::{Cache, Key, Object};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{
    CSIDriver, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sha2::{Digest, Sha256};

use crate::controllers::volumes::{plan, volume_of};
use crate::pods::{self, Pod};

const UNIQUE_PREFIX: &str = "kubernetes.io/csi/";

/// A volume as its driver knows it. Several PersistentVolumes may stand for one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) driver: String,
    pub(super) handle: String,
}

impl Identity {
    /// Reads an entry of `volumesInUse` or `volumesAttached`; `None` for one of another plugin.
    pub(super) fn parse(unique_name: &str) -> Option<Self> {
        let (driver, handle) = unique_name.strip_prefix(UNIQUE_PREFIX)?.split_once('^')?;
        Some(Self { driver: driver.to_owned(), handle: handle.to_owned() })
    }

    pub(super) fn unique_name(&self) -> String {
        format!("{UNIQUE_PREFIX}{}^{}", self.driver, self.handle)
    }

    /// The name of the volume's VolumeAttachment for a node.
    pub(super) fn attachment_name(&self, node: &str) -> String {
        let digest = Sha256::digest(format!("{}{}{node}", self.handle, self.driver));
        digest.iter().fold("csi-".to_owned(), |name, byte| name + &format!("{byte:02x}"))
    }
}

/// VolumeAttachments by node and name. Only its name, a digest that includes the node, says which volume one is of.
#[derive(Default)]
pub(super) struct Attachments(BTreeMap<String, HashMap<String, Arc<VolumeAttachment>>>);

impl Attachments {
    pub(super) fn insert(&mut self, one: Arc<VolumeAttachment>) {
        self.0.entry(one.spec.node_name.clone()).or_default().insert(one.name().to_owned(), one);
    }

    /// The attachments of a volume, on whichever node.
    pub(super) fn of<'a>(&'a self, volume: &'a Identity) -> impl Iterator<Item = &'a Arc<VolumeAttachment>> {
        let named = self.0.iter().filter_map(|(node, by_name)| by_name.get(&volume.attachment_name(node)));
        named.filter(|one| one.spec.attacher == volume.driver)
    }
}

/// Whether the attachment is of the kind that this controller creates. Others are left alone.
pub(super) fn is_managed(attachment: &VolumeAttachment) -> bool {
    let is_digest = |text: &str| text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    attachment.name().strip_prefix("csi-").is_some_and(is_digest)
        && attachment.spec.source.persistent_volume_name.is_some()
}

#[derive(Debug)]
pub(super) struct Volume {
    /// The name of the PersistentVolume.
    pub(super) name: String,
    pub(super) identity: Identity,
    /// Whether its access modes allow one node only.
    pub(super) is_exclusive: bool,
    pub(super) pods: Vec<Arc<Pod>>,
}

impl Volume {
    pub(super) fn attachment(&self, node: &str) -> VolumeAttachment {
        let source =
            VolumeAttachmentSource { persistent_volume_name: Some(self.name.clone()), ..Default::default() };
        VolumeAttachment {
            metadata: ObjectMeta { name: Some(self.identity.attachment_name(node)), ..Default::default() },
            spec: VolumeAttachmentSpec {
                attacher: self.identity.driver.clone(),
                node_name: node.to_owned(),
                source,
            },
            status: None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Desired {
    /// The volumes by the name of their VolumeAttachment.
    pub(super) volumes: BTreeMap<String, Volume>,
    /// PersistentVolumes that pods need and that are not known. Their attachments stay.
    pub(super) missing: BTreeSet<String>,
}

/// The caches that resolve a pod's claims to CSI volumes.
pub(super) struct Storage {
    pub(super) claims: Cache<PersistentVolumeClaim>,
    pub(super) volumes: Cache<PersistentVolume>,
    pub(super) drivers: Cache<CSIDriver>,
}

impl Storage {
    pub(super) fn desired(&self, node: &str, pods: &[Arc<Pod>]) -> Desired {
        let mut desired = Desired::default();
        for pod in pods.iter().filter(|pod| pods::node_name(pod) == node && !pods::is_terminated(pod)) {
            let named: BTreeSet<_> =
                pod.volumes.iter().filter_map(|volume| volume.claim.as_deref()).collect();
            let claims = BTreeSet::from_iter(pods::volume_claims(pod))
                .into_iter()
                .filter_map(|key| self.claims.get(&key));
            for claim in claims.filter(|claim| plan::is_bound(claim) && may_use(pod, &named, claim)) {
                let Some(key) = volume_of(&claim) else { continue };
                let Some(volume) = self.volumes.get(&key) else {
                    desired.missing.insert(key.name);
                    continue;
                };
                if let Some(volume) = self.attachable(&volume, &claim) {
                    let name = volume.identity.attachment_name(node);
                    desired.volumes.entry(name).or_insert(volume).pods.push(pod.clone());
                }
            }
        }
        desired
    }

    fn attachable(&self, volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Volume> {
        let spec = volume.spec.as_ref().filter(|_| plan::phase(volume, Some(claim)) == "Bound")?;
        let source = spec.csi.as_ref()?;
        let driver = self.drivers.get(&Key::new("", &*source.driver));
        let is_shared = |mode: &String| matches!(mode.as_str(), "ReadWriteMany" | "ReadOnlyMany");
        driver.is_none_or(|driver| driver.spec.attach_required != Some(false)).then(|| Volume {
            name: volume.name().to_owned(),
            identity: Identity { driver: source.driver.clone(), handle: source.volume_handle.clone() },
            is_exclusive: !spec.access_modes.iter().flatten().any(is_shared),
            pods: Vec::new(),
        })
    }
}

/// A pod has no right to a claim that merely has the name of its ephemeral volume.
fn may_use(pod: &Pod, named: &BTreeSet<&str>, claim: &PersistentVolumeClaim) -> bool {
    named.contains(claim.name()) || claim.controller().is_some_and(|owner| owner.uid == pod.uid())
}
