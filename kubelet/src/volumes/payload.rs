//! The files of configMap, secret, downwardAPI and projected volumes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use client::Object;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{
    ConfigMap, ConfigMapProjection, DownwardAPIProjection, DownwardAPIVolumeFile, KeyToPath, Pod,
    PodCertificateProjection, Secret, SecretProjection, ServiceAccountTokenProjection, VolumeProjection,
};

use super::source::Projected;
use super::{MountPass, VolumeManager};
use crate::cluster::{Source, key_in_namespace};
use crate::error::{Context, Result};
use crate::spec;
use crate::spec::budget::Budget;
use crate::spec::downward::{self, DownwardContext};

/// A file of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) bytes: Vec<u8>,
    pub(crate) mode: u32,
    /// The file's UID, if not root.
    pub(crate) owner: Option<u32>,
}

/// Files by their path in the volume.
pub(crate) type Payload = BTreeMap<String, Entry>;

/// Contents by key, of a config map or secret.
type Data = BTreeMap<String, Vec<u8>>;

const DEFAULT_MODE: i32 = 0o644;

/// The limit on the projected files of one pod. They are in the node's memory.
const MAX_BYTES: usize = 64 << 20;
/// The overhead that each file or directory is charged.
const INODE_BYTES: usize = 2 << 10;
/// The limit on the ConfigMaps, Secrets and trust bundles that are read for one pod's volumes.
const MAX_READ_BYTES: usize = 256 << 20;
/// Volumes of a pod whose objects are read at once.
const MAX_CONCURRENT: usize = 4;

/// What all configMap, secret, downwardAPI and projected volumes of a pod share.
pub(super) struct Limits {
    files: Budget,
    reads: Budget,
    pub(super) turns: tokio::sync::Semaphore,
    /// The owner of tokens, trust bundles and certificates.
    user: OnceLock<Option<u32>>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            files: Budget::new(
                "the files of the pod's configMap, secret, downwardAPI and projected volumes",
                MAX_BYTES,
            ),
            reads: Budget::new("the ConfigMaps and Secrets of the pod's volumes", MAX_READ_BYTES),
            turns: tokio::sync::Semaphore::new(MAX_CONCURRENT),
            user: OnceLock::new(),
        }
    }
}

impl Limits {
    /// Counts a file or directory with the directories above it.
    pub(super) fn spend_on(&self, path: &Path, bytes: usize) -> Result<(), String> {
        self.files.spend(path.iter().count() * INODE_BYTES + bytes)
    }
}

/// The inputs from which one volume's files are built.
struct Sources<'a> {
    manager: &'a VolumeManager,
    pod: &'a Pod,
    /// The volume's name.
    name: &'a str,
    downward: &'a DownwardContext,
    limits: &'a Limits,
    mode: i32,
}

/// Builds the files of a volume.
pub(super) async fn build(
    manager: &VolumeManager,
    pass: &MountPass<'_>,
    name: &str,
    volume: &Projected,
) -> Result<Payload> {
    let MountPass { pod, downward, limits, .. } = pass;
    let mut payload = Payload::new();
    let sources =
        Sources { manager, pod, name, downward, limits, mode: volume.default_mode.unwrap_or(DEFAULT_MODE) };
    for (index, projection) in volume.projections.iter().enumerate() {
        // Another volume may have exceeded a limit.
        limits.files.spend(0).and(limits.reads.spend(0))?;
        sources.projected(&mut payload, index, projection).await?;
    }
    Ok(payload)
}

impl Sources<'_> {
    /// Adds all of an object's data under its keys, or the selected `items` under their paths.
    async fn object(
        &self,
        payload: &mut Payload,
        kind: Source,
        name: &str,
        items: Option<&[KeyToPath]>,
        optional: bool,
    ) -> Result<()> {
        let Some(data) = self.read(kind, name).await? else {
            return if optional { Ok(()) } else { Err(kind.not_found(name).into()) };
        };
        self.limits.reads.spend(data.iter().map(|(key, bytes)| key.len() + bytes.len()).sum())?;
        let Some(items) = items.filter(|items| !items.is_empty()) else {
            return Ok(data
                .into_iter()
                .try_for_each(|(key, bytes)| self.add(payload, &key, self.entry(bytes, None)))?);
        };
        let missing = match kind {
            Source::ConfigMap => "configmap references non-existent config key",
            Source::Secret => "references non-existent secret key",
        };
        for KeyToPath { key, mode, path } in items {
            match data.get(key) {
                Some(bytes) => self.add(payload, path, self.entry(bytes.clone(), *mode))?,
                None if optional => {}
                None => return Err(format!("{missing}: {key}").into()),
            }
        }
        Ok(())
    }

    async fn read(&self, kind: Source, name: &str) -> Result<Option<Data>> {
        let key = key_in_namespace(self.pod, name);
        let bytes = |data: Option<BTreeMap<String, ByteString>>| {
            data.into_iter().flatten().map(|(key, value)| (key, value.0))
        };
        Ok(match kind {
            Source::ConfigMap => self.manager.cluster.get::<ConfigMap>(&key).await?.map(|map| {
                let text = map.data.into_iter().flatten().map(|(key, value)| (key, value.into_bytes()));
                text.chain(bytes(map.binary_data)).collect()
            }),
            Source::Secret => {
                self.manager.cluster.get::<Secret>(&key).await?.map(|secret| bytes(secret.data).collect())
            }
        })
    }

    fn downward(&self, payload: &mut Payload, items: Option<&[DownwardAPIVolumeFile]>) -> Result<(), String> {
        for DownwardAPIVolumeFile { field_ref, mode, path, resource_field_ref } in items.unwrap_or_default() {
            let text = match (field_ref, resource_field_ref) {
                (Some(field), _) => downward::field(self.pod, &field.field_path, self.downward)?,
                (None, Some(resource)) => downward::resource(self.pod, None, resource, self.downward)?,
                (None, None) => continue,
            };
            self.add(payload, path, self.entry(text.into_bytes(), *mode))?;
        }
        Ok(())
    }

    async fn projected(
        &self,
        payload: &mut Payload,
        index: usize,
        projection: &VolumeProjection,
    ) -> Result<()> {
        let VolumeProjection {
            cluster_trust_bundle,
            config_map,
            downward_api,
            pod_certificate,
            secret,
            service_account_token,
        } = projection;
        if (cluster_trust_bundle.is_some() || pod_certificate.is_some()) && spec::mirror::is_static(self.pod)
        {
            return Err("static pods may not use clusterTrustBundle and podCertificate sources".into());
        }

        if let Some(ConfigMapProjection { items, name, optional }) = config_map {
            self.object(payload, Source::ConfigMap, name, items.as_deref(), *optional == Some(true)).await?;
        }
        if let Some(SecretProjection { items, name, optional }) = secret {
            self.object(payload, Source::Secret, name, items.as_deref(), *optional == Some(true)).await?;
        }
        if let Some(DownwardAPIProjection { items }) = downward_api {
            self.downward(payload, items.as_deref())?;
        }
        if let Some(projection) = service_account_token {
            let ServiceAccountTokenProjection { audience, expiration_seconds, path } = projection;
            let audience = audience.clone().unwrap_or_default();
            let token = self.manager.tokens.get(self.pod, audience, *expiration_seconds).await;
            let (token, _) = token.context("failed to fetch token")?;
            self.add(payload, path, self.private_entry(token))?;
        }
        if let Some(source) = cluster_trust_bundle {
            let anchors = self.manager.trust_bundles.anchors(source, &self.limits.reads).await?;
            self.add(payload, &source.path, self.private_entry(anchors))?;
        }
        if let Some(source) = pod_certificate {
            self.certificate(payload, index, source).await?;
        }
        Ok(())
    }

    /// Adds the files of a `podCertificate` source, all from one credential.
    async fn certificate(
        &self,
        payload: &mut Payload,
        index: usize,
        source: &PodCertificateProjection,
    ) -> Result<(), String> {
        let id = (self.name.to_owned(), index);
        let credential = self.manager.certificates.credential(self.pod.uid(), &id).await?;
        for (path, text) in [
            (&source.credential_bundle_path, credential.key.clone() + &credential.chain),
            (&source.key_path, credential.key.clone()),
            (&source.certificate_chain_path, credential.chain.clone()),
        ] {
            if let Some(path) = path.as_deref().filter(|path| !path.is_empty()) {
                self.add(payload, path, self.private_entry(text))?;
            }
        }
        Ok(())
    }

    /// A file that is not world-readable if the pod has a known user or an `fsGroup`.
    fn private_entry(&self, text: String) -> Entry {
        let owner = *self.limits.user.get_or_init(|| single_user(self.pod));
        let has_group = super::group(self.pod).is_some();
        let mode = (owner.is_some() || has_group).then_some(0o600);
        Entry { owner, ..self.entry(text.into_bytes(), mode) }
    }

    fn add(&self, payload: &mut Payload, path: &str, entry: Entry) -> Result<(), String> {
        self.limits.spend_on(Path::new(path), entry.bytes.len())?;
        payload.insert(path.to_owned(), entry);
        Ok(())
    }

    fn entry(&self, bytes: Vec<u8>, mode: Option<i32>) -> Entry {
        Entry { bytes, mode: u32::try_from(mode.unwrap_or(self.mode)).unwrap_or(0o644), owner: None }
    }
}

/// The user that all containers of the pod run as, if its specification says so.
fn single_user(pod: &Pod) -> Option<u32> {
    let mut users = spec::all_containers(spec::of(pod))
        .map(|(_, one)| crate::spec::effective_security_context(pod, &one).run_as_user);
    let first = users.next().flatten()?;
    users.all(|user| user == Some(first)).then(|| u32::try_from(first).ok()).flatten()
}
