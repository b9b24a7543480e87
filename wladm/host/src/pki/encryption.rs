//! The API servers' EncryptionConfiguration, and the steps that replace its key.

use anyhow::{Result, ensure};

use super::new_secret;
use super::rotation::Phase;

/// The first line of a file that has been through a rotation. Agents leave any other alone.
const ROTATED: &str = "# Managed by `wladm certs rotate-encryption-key`. Edits are undone.\n";

/// The number and the base64 secret of each key. The first encrypts.
pub(super) struct EncryptionKeys(Vec<(u64, String)>);

/// Whether a rotation wrote this file.
pub(super) fn is_rotated(text: &str) -> bool {
    text.starts_with(ROTATED)
}

impl EncryptionKeys {
    /// The key of a new cluster.
    pub(super) fn create() -> Self {
        Self(vec![(1, new_secret())])
    }

    /// Reads what [`Self::render`] wrote. An edited file is rejected, as a rotation would lose the edit.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let key = |rest: &str| {
            let (number, rest) = rest.split_once(", secret: \"")?;
            Some((number.parse().ok()?, rest.split_once('"')?.0.to_owned()))
        };
        let keys = Self(text.split("{name: key").skip(1).filter_map(key).collect());
        ensure!(
            matches!(keys.0.len(), 1 | 2) && keys.render() == text,
            "encryption.yaml was edited, so wladm cannot rotate its key"
        );
        Ok(keys)
    }

    pub(super) fn phase(&self) -> Phase {
        match self.0[..] {
            [(first, _), (second, _)] if first < second => Phase::Staged,
            [_, _] => Phase::Switched,
            _ => Phase::Idle,
        }
    }

    /// The keys one phase on.
    pub(super) fn advance(mut self) -> Self {
        match self.phase() {
            Phase::Idle => self.0.push((self.0[0].0 + 1, new_secret())),
            Phase::Staged => self.0.reverse(),
            Phase::Switched => self.0.truncate(1),
        }
        self
    }

    /// Renders the file. Secretbox has a 192-bit nonce, so unlike AES-GCM its key does not wear out with use.
    pub(super) fn render(&self) -> String {
        let header = if matches!(self.0[..], [(1, _)]) { "" } else { ROTATED };
        let keys =
            self.0.iter().map(|(number, secret)| format!("{{name: key{number}, secret: \"{secret}\"}}"));
        format!(
            "{header}apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - secretbox: {{keys: [{}]}}
",
            Vec::from_iter(keys).join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &str = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n\
        - resources: [secrets]\n  providers:\n  - secretbox: {keys: [{name: key1, secret: \"b2xk\"}]}\n";

    #[test]
    fn servers_one_step_apart_read_each_others_writes() {
        let mut text = RELEASED.to_owned();
        for numbers in [&[1, 2][..], &[2, 1], &[2], &[2, 3]] {
            let (old, new) =
                (EncryptionKeys::parse(&text).unwrap(), EncryptionKeys::parse(&text).unwrap().advance());
            assert!(new.0.contains(&old.0[0]) && old.0.contains(&new.0[0]));
            assert_eq!(Vec::from_iter(new.0.iter().map(|key| key.0)), numbers);
            text = new.render();
            assert!(is_rotated(&text));
        }
    }

    #[test]
    fn an_edited_file_is_not_rotated() {
        for text in [RELEASED.replace("[secrets]", "[secrets, configmaps]"), String::new()] {
            assert!(EncryptionKeys::parse(&text).is_err());
        }
    }
}
