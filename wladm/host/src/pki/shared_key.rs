//! The kinds of shared key that a rotation replaces, all in the same three phases.

use anyhow::Result;
use jiff::Timestamp;

use super::encryption::EncryptionKeys;
use super::keys::{CLUSTER_ID, ENCRYPTION, Keys, NEXT_SEALING_KEY, PREVIOUS_SEALING_KEY, SEALING_KEY};
use super::new_secret;
use super::rotation::{Phase, Rotation};

/// The subject of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedKey {
    Signing(Rotation),
    /// Encrypts Secrets in the store.
    Encryption,
    /// Encrypts the shared keys in their Secret.
    Sealing,
}

impl SharedKey {
    pub const CAS: Self = Self::Signing(Rotation::Cas);
    pub const SERVICE_ACCOUNT: Self = Self::Signing(Rotation::ServiceAccountKey);

    /// The phase that `keys` are in.
    pub fn phase(self, keys: &Keys) -> Result<Phase> {
        Ok(match self {
            Self::Signing(rotation) => rotation.phase(keys)?,
            Self::Encryption => EncryptionKeys::parse(keys.file(ENCRYPTION)?)?.phase(),
            Self::Sealing if keys.files.contains_key(NEXT_SEALING_KEY) => Phase::Staged,
            Self::Sealing if keys.files.contains_key(PREVIOUS_SEALING_KEY) => Phase::Switched,
            Self::Sealing => Phase::Idle,
        })
    }

    /// The next generation of `keys`, one phase on.
    pub fn advance(self, keys: &Keys, now: Timestamp) -> Result<Keys> {
        let mut next = keys.next_generation();
        let mut set =
            |name: &str, content: &str| drop(next.files.insert(name.to_owned(), content.to_owned()));
        match (self, self.phase(keys)?) {
            (Self::Signing(rotation), _) => return rotation.advance(keys, now),
            (Self::Encryption, _) => {
                set(ENCRYPTION, &EncryptionKeys::parse(keys.file(ENCRYPTION)?)?.advance().render())
            }
            (Self::Sealing, Phase::Idle) => {
                set(CLUSTER_ID, &keys.cluster_id());
                set(NEXT_SEALING_KEY, &new_secret());
            }
            (Self::Sealing, Phase::Staged) => {
                set(PREVIOUS_SEALING_KEY, keys.file(SEALING_KEY)?);
                set(SEALING_KEY, keys.file(NEXT_SEALING_KEY)?);
                next.files.remove(NEXT_SEALING_KEY);
            }
            (Self::Sealing, Phase::Switched) => drop(next.files.remove(PREVIOUS_SEALING_KEY)),
        }
        Ok(next)
    }

    /// The `wladm certs` subcommand that rotates the key.
    pub fn command(self) -> &'static str {
        match self {
            Self::Signing(rotation) => rotation.command(),
            Self::Encryption => "rotate-encryption-key",
            Self::Sealing => "rotate-sealing-key",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_is_installed_and_hosts_one_step_apart_unseal_each_others_keys() {
        let directory = tempfile::tempdir().unwrap();
        let first = Keys::create(directory.path()).unwrap();
        let unseals =
            |reader: &Keys, writer: &Keys| reader.sealing_keys().contains(&writer.files[SEALING_KEY]);
        let mut keys = first.clone();
        for key in [SharedKey::Sealing, SharedKey::Encryption, SharedKey::Sealing] {
            for phase in [Phase::Staged, Phase::Switched, Phase::Idle] {
                let next = key.advance(&keys, Timestamp::now()).unwrap();
                assert_eq!((key.phase(&next).unwrap(), next.cluster_id()), (phase, first.cluster_id()));
                assert!(unseals(&keys, &next) && unseals(&next, &keys));
                next.write_rotated(directory.path()).unwrap();
                keys = Keys::read(directory.path()).unwrap();
                assert!(keys == next);
            }
        }
        assert!(!unseals(&keys, &first));
        // A restore of an earlier backup.
        first.write(directory.path()).unwrap();
        assert!(Keys::read(directory.path()).unwrap() == first);
    }

    #[test]
    fn an_agent_that_installs_only_the_generation_holds_a_rotation_up() {
        let keys = Keys::create(tempfile::tempdir().unwrap().path()).unwrap();
        for key in [SharedKey::Sealing, SharedKey::Encryption] {
            assert_ne!(
                key.advance(&keys, Timestamp::now()).unwrap().digest(),
                keys.next_generation().digest()
            );
        }
    }

    #[test]
    fn other_rotations_keep_an_edited_encryption_configuration() {
        let directory = tempfile::tempdir().unwrap();
        let next =
            SharedKey::Sealing.advance(&Keys::create(directory.path()).unwrap(), Timestamp::now()).unwrap();
        std::fs::write(directory.path().join(ENCRYPTION), "edited").unwrap();
        next.write_rotated(directory.path()).unwrap();
        let installed = Keys::read(directory.path()).unwrap();
        assert_eq!((installed.file(ENCRYPTION).unwrap(), installed.digest()), ("edited", next.digest()));
    }
}
