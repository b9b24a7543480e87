//! Records which credentials each private image was pulled with, so that a pod without them cannot run it from the
//! cache (KEP-2535; upstream's `pullmanager`). An image that arrived without credentials is open to all pods.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use base16ct::HexDisplay;
use process::AtomicFile;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::credentials::{Credential, Source};
use super::name;
use crate::cri::message::{AuthConfig, Image};
use crate::error::OperationError;
use crate::host::checkpoint::{self, VERSION};

const FILE: &str = "image-pulls.json";
/// Grants kept for one image. A pod whose grant was dropped pulls again.
const MAX_GRANTS: usize = 200;

/// The node's private images.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct PullRecords {
    #[serde(skip)]
    directory: Option<PathBuf>,
    version: u64,
    /// By image ID, hashes of what the registry accepted; the oldest first.
    grants: BTreeMap<String, Vec<String>>,
    intents: Vec<Intent>,
}

/// A pull with credentials, recorded beforehand: the image may still arrive after the call is abandoned.
#[derive(Debug, Deserialize, Serialize)]
struct Intent {
    repository: String,
    /// IDs of the images that were present before.
    before: BTreeSet<String>,
    #[serde(skip)]
    running: Weak<()>,
}

impl Intent {
    fn may_have_pulled(&self, image: &Image) -> bool {
        let mut names = image.repo_tags.iter().chain(&image.repo_digests);
        !self.before.contains(&image.id) && names.any(|one| name::repository(one) == self.repository)
    }
}

impl PullRecords {
    /// Reads the records in the kubelet's root directory, and stores changes there.
    pub(super) fn open(directory: &Path) -> Result<Self, OperationError> {
        let remedy = "Remove it to start; the images now on this node are then open to all pods";
        let records = checkpoint::load(&directory.join(FILE));
        let records: Self =
            records.map_err(|error| OperationError::unusable_checkpoint(error, remedy))?.unwrap_or_default();
        Ok(Self { directory: Some(directory.to_owned()), version: VERSION, ..records })
    }

    /// Whether no image is private or about to be.
    pub(super) fn is_empty(&self) -> bool {
        self.grants.is_empty() && self.intents.is_empty()
    }

    /// Whether a pod that asks for the image as `wanted`, with these credentials, may run it without a pull.
    pub(super) fn allows(&self, image: &Image, wanted: &str, credentials: &[Credential]) -> bool {
        let mut own = credentials.iter().map(Some).chain([None]).flat_map(|one| hashes(wanted, one));
        !self.is_private(image)
            || self.grants.get(&image.id).is_some_and(|grants| own.any(|hash| grants.contains(&hash)))
    }

    fn is_private(&self, image: &Image) -> bool {
        self.grants.contains_key(&image.id) || self.intents.iter().any(|intent| intent.may_have_pulled(image))
    }

    /// Announces a pull with credentials, which counts as running until the result is dropped.
    pub(super) fn begin(&mut self, wanted: &str, present: &[Image]) -> io::Result<Arc<()>> {
        let running = Arc::new(());
        self.intents.push(Intent {
            repository: name::repository(wanted),
            before: present.iter().map(|image| image.id.clone()).collect(),
            running: Arc::downgrade(&running),
        });
        self.save().map(|()| running)
    }

    /// Records that the registry served the image for this credential, or without one.
    pub(super) fn grant(
        &mut self,
        image: &Image,
        wanted: &str,
        credential: Option<&Credential>,
    ) -> io::Result<()> {
        // The runtime may list it under another name than it was asked for.
        let mut image = image.clone();
        image.repo_tags.push(wanted.to_owned());
        if !self.is_private(&image) {
            return Ok(());
        }
        let (grants, new) = (self.grants.entry(image.id).or_default(), hashes(wanted, credential));
        grants.retain(|hash| !new.contains(hash));
        grants.extend(new);
        grants.drain(..grants.len().saturating_sub(MAX_GRANTS));
        self.save()
    }

    /// Moves the intents of finished pulls to the front, for [`Self::prune`], and returns their number.
    pub(super) fn finished(&mut self) -> usize {
        let (over, running): (Vec<_>, Vec<_>) =
            self.intents.drain(..).partition(|intent| intent.running.strong_count() == 0);
        let count = over.len();
        self.intents.extend(over.into_iter().chain(running));
        count
    }

    /// Forgets removed images, and the pulls that had `finished` before `present` was listed.
    pub(super) fn prune(&mut self, finished: usize, present: &[Image]) -> io::Result<()> {
        let before = self.grants.len();
        self.grants.retain(|id, _| present.iter().any(|image| image.id == *id));
        for intent in self.intents.drain(..finished) {
            for image in present.iter().filter(|image| intent.may_have_pulled(image)) {
                self.grants.entry(image.id.clone()).or_default();
            }
        }
        if finished == 0 && self.grants.len() == before { Ok(()) } else { self.save() }
    }

    fn save(&self) -> io::Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        Ok(AtomicFile::new(&directory.join(FILE)).mode(0o600).write(serde_json::to_vec(self)?)?)
    }
}

/// The hashes that identify a credential: by its contents, and by its Secret in case the password is rotated.
fn hashes(wanted: &str, credential: Option<&Credential>) -> Vec<String> {
    let hash = |parts: &[&str]| {
        let digest = Sha256::digest(serde_json::json!([name::repository(wanted), parts]).to_string());
        format!("{:x}", HexDisplay(&digest))
    };
    // What the node's own credentials have pulled is open to all its pods.
    let Some(Credential { source: Source::Object(uid), auth }) = credential else { return vec![hash(&[])] };
    let AuthConfig { username, password, identity_token, registry_token, .. } = auth;
    vec![hash(&[uid]), hash(&[username, password, identity_token, registry_token])]
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const NAME: &str = "registry.test/team/app:1";

    fn image() -> Image {
        Image { id: "sha256:1".to_owned(), repo_tags: vec![NAME.to_owned()], ..Image::default() }
    }

    fn credential(secret: &str, password: &str) -> Credential {
        let auth = AuthConfig { password: password.to_owned(), ..AuthConfig::default() };
        Credential { source: Source::Object(secret.to_owned()), auth }
    }

    #[test]
    fn a_private_image_needs_its_credentials_after_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let mut records = PullRecords::open(root.path()).unwrap();
        records.begin(NAME, &[]).unwrap();
        records.grant(&image(), NAME, Some(&credential("a", "right"))).unwrap();
        let mut records = PullRecords::open(root.path()).unwrap();
        for (secret, password, allowed) in
            [("b", "right", true), ("a", "rotated", true), ("b", "wrong", false)]
        {
            assert_eq!(
                records.allows(&image(), NAME, &[credential(secret, password)]),
                allowed,
                "{password}"
            );
        }
        assert!(!records.allows(&image(), NAME, &[]) && !records.allows(&image(), "sha256:1", &[]));
        records.grant(&image(), NAME, None).unwrap();
        assert!(records.allows(&image(), NAME, &[]), "the registry serves it to anybody");
    }

    #[test]
    fn an_interrupted_pull_leaves_the_image_private_until_it_is_removed() {
        let root = tempfile::tempdir().unwrap();
        PullRecords::open(root.path()).unwrap().begin(NAME, &[]).unwrap();
        let mut records = PullRecords::open(root.path()).unwrap();
        assert!(!records.allows(&image(), NAME, &[]));
        assert_eq!(records.finished(), 1);
        records.prune(1, &[image()]).unwrap();
        assert!(!records.allows(&image(), NAME, &[]));
        records.prune(0, &[]).unwrap();
        assert!(PullRecords::open(root.path()).unwrap().is_empty());
    }

    #[test]
    fn what_the_nodes_credentials_pulled_is_open_to_all_pods() {
        let mut records = PullRecords::default();
        let _running = records.begin(NAME, &[]).unwrap();
        records
            .grant(&image(), NAME, Some(&Credential { source: Source::Node, ..credential("", "x") }))
            .unwrap();
        assert!(records.allows(&image(), NAME, &[]));
    }

    #[test]
    fn a_preloaded_image_stays_open() {
        let mut records = PullRecords::default();
        let _running = records.begin(NAME, &[image()]).unwrap();
        assert_eq!(records.finished(), 0);
        records.grant(&image(), NAME, Some(&credential("a", "right"))).unwrap();
        assert!(records.allows(&image(), NAME, &[]));
    }

    #[test]
    fn a_newer_format_is_rejected_by_name() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(FILE), r#"{"version": 2}"#).unwrap();
        assert!(PullRecords::open(root.path()).unwrap_err().to_string().contains("has version 2"));
    }

    #[test]
    fn an_interrupted_write_is_harmless_and_damage_names_the_remedy() {
        let root = tempfile::tempdir().unwrap();
        let (file, new) = (root.path().join(FILE), root.path().join(format!("{FILE}.tmp")));
        PullRecords::open(root.path()).unwrap().begin(NAME, &[]).unwrap();
        assert!(fs::read_to_string(&file).unwrap().contains(r#""version":1"#));
        fs::write(&new, "{").unwrap();
        assert!(!PullRecords::open(root.path()).unwrap().allows(&image(), NAME, &[]));
        fs::rename(new, file).unwrap();
        let error = PullRecords::open(root.path()).unwrap_err().to_string();
        assert!(error.contains(FILE) && error.contains("Remove it"), "{error}");
    }
}
