//! The steps that replace the CAs or the service-account key. The keys alone say how far a rotation has come.

use anyhow::{Context, Result};
use jiff::Timestamp;

use super::keys::{CAS, CLUSTER_CA, CROSS_CERTIFICATE, Keys};
use super::{Ca, PemPair, new_key, split_pem};

/// What is rotated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rotation {
    /// The cluster, store and front-proxy CAs together.
    Cas,
    ServiceAccountKey,
}

/// How far a rotation has come. Every host must have one phase before the next begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// One key, which signs or encrypts.
    Idle,
    /// Both are trusted; the old one signs or encrypts.
    Staged,
    /// Both are trusted; the new one signs or encrypts.
    Switched,
}

impl Rotation {
    /// The phase that `keys` are in.
    pub fn phase(self, keys: &Keys) -> Result<Phase> {
        let name = self.names()[0];
        Ok(if keys.files.contains_key(&format!("{name}.next.key")) {
            Phase::Staged
        } else if split_pem(keys.file(&self.bundle(name))?).len() > 1 {
            Phase::Switched
        } else {
            Phase::Idle
        })
    }

    /// The next generation of `keys`, one phase on. `now` goes into the names of new CAs.
    pub(crate) fn advance(self, keys: &Keys, now: Timestamp) -> Result<Keys> {
        let (phase, mut next) = (self.phase(keys)?, keys.next_generation());
        for name in self.names() {
            let (file, staged) = (self.bundle(name), format!("{name}.next.key"));
            let mut bundle = split_pem(keys.file(&file)?);
            match phase {
                Phase::Idle => {
                    let new = self.create(name, now)?;
                    if *name == CLUSTER_CA {
                        let cross = keys.ca(name)?.cross_sign(&new)?;
                        next.files.insert(CROSS_CERTIFICATE.to_owned(), cross);
                    }
                    bundle.push(new.public);
                    next.files.insert(staged, new.private);
                }
                Phase::Staged => {
                    let key = next.files.remove(&staged).with_context(|| format!("{staged} is missing"))?;
                    next.files.insert(format!("{name}.key"), key);
                    bundle.reverse();
                }
                Phase::Switched => bundle.truncate(1),
            }
            next.files.insert(file, bundle.concat());
        }
        if (self, phase) == (Self::Cas, Phase::Switched) {
            next.files.remove(CROSS_CERTIFICATE);
        }
        Ok(next)
    }

    /// The `wladm certs` subcommand of this rotation.
    pub fn command(self) -> &'static str {
        match self {
            Self::Cas => "rotate-ca",
            Self::ServiceAccountKey => "rotate-service-account-key",
        }
    }

    fn names(self) -> &'static [&'static str] {
        match self {
            Self::Cas => &CAS,
            Self::ServiceAccountKey => &["sa"],
        }
    }

    fn bundle(self, name: &str) -> String {
        format!("{name}.{}", if self == Self::Cas { "crt" } else { "pub" })
    }

    fn create(self, name: &str, now: Timestamp) -> Result<PemPair> {
        if self == Self::Cas {
            // A name of its own: some TLS libraries try only the first CA of a name.
            return Ca::create(&format!("{name}-{}", now.strftime("%Y%m%dT%H%M%SZ")));
        }
        let key = new_key()?;
        Ok(PemPair { public: key.public_key_pem(), private: key.serialize_pem() })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use process::tls;
    use rustls::pki_types::ServerName;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::pki::{Subject, parse_key};

    /// The keys before a rotation and after each of its three steps.
    fn generations(rotation: Rotation) -> [Keys; 4] {
        let mut all = vec![Keys::create(tempfile::tempdir().unwrap().path()).unwrap()];
        for (index, phase) in [Phase::Idle, Phase::Staged, Phase::Switched].into_iter().enumerate() {
            assert_eq!(rotation.phase(&all[index]).unwrap(), phase);
            all.push(rotation.advance(&all[index], Timestamp::now()).unwrap());
        }
        assert_eq!((rotation.phase(&all[3]).unwrap(), all[3].generation()), (Phase::Idle, 3));
        std::array::from_fn(|index| all[index].clone())
    }

    /// Whether mutual TLS succeeds between an API server and a client whose files are of these generations.
    async fn connects(server: &Keys, client: &Keys) -> bool {
        let subject = Subject { addresses: vec!["api".to_owned()], ..Subject::user("any", None) };
        let issue = |keys: &Keys| keys.ca(CLUSTER_CA).unwrap().issue(&subject, Duration::from_secs(3600));
        let (serving, identity) = (issue(server).unwrap(), issue(client).unwrap());
        let chain = serving.public + &server.serving_chain().unwrap();
        let [server, client] = [server, client].map(|keys| keys.file("ca.crt").unwrap().as_bytes());
        let server = tls::server_config(chain.as_bytes(), serving.private.as_bytes(), Some(server)).unwrap();
        let client =
            tls::client_config(client, Some((identity.public.as_bytes(), identity.private.as_bytes())));
        let (near, far) = tokio::io::duplex(1 << 16);
        let connector = TlsConnector::from(Arc::new(client.unwrap()));
        let connect = connector.connect(ServerName::try_from("api").unwrap(), near);
        let (accepted, connected) = tokio::join!(TlsAcceptor::from(server).accept(far), connect);
        accepted.is_ok() && connected.is_ok()
    }

    #[tokio::test]
    async fn hosts_one_phase_apart_connect_and_old_kubeconfigs_work_until_the_end() {
        let all = generations(Rotation::Cas);
        for pair in all.windows(2) {
            assert!(connects(&pair[0], &pair[1]).await && connects(&pair[1], &pair[0]).await);
        }
        assert!(connects(&all[2], &all[0]).await);
        assert!(!connects(&all[3], &all[0]).await && !connects(&all[3], &all[1]).await);
        for file in CAS.iter().flat_map(|name| [format!("{name}.crt"), format!("{name}.key")]) {
            assert!(!all[3].file(&file).unwrap().contains(all[0].file(&file).unwrap()), "{file}");
        }
        assert_eq!(all[3].file("sa.key").unwrap(), all[0].file("sa.key").unwrap());
    }

    #[test]
    fn a_token_is_valid_in_the_phases_before_and_after_its_own() {
        let all = generations(Rotation::ServiceAccountKey);
        let accepts = |verifier: &Keys, signer: &Keys| {
            let public = parse_key(signer.file("sa.key").unwrap()).unwrap().public_key_pem();
            verifier.file("sa.pub").unwrap().contains(&public)
        };
        assert!(all.windows(2).all(|pair| accepts(&pair[0], &pair[1]) && accepts(&pair[1], &pair[0])));
        assert!(accepts(&all[2], &all[0]) && !accepts(&all[3], &all[0]));
    }

    #[test]
    fn a_crash_between_bundle_and_key_leaves_a_ca_that_signs() {
        let [idle, _, mut torn, _] = generations(Rotation::Cas);
        torn.files.insert("ca.key".to_owned(), idle.file("ca.key").unwrap().to_owned());
        assert_eq!(torn.ca(CLUSTER_CA).unwrap().certificate, idle.file("ca.crt").unwrap());
    }

    #[test]
    fn a_directory_holds_exactly_the_generation_last_written() {
        let (all, directory) = (generations(Rotation::Cas), tempfile::tempdir().unwrap());
        for keys in all.iter().chain([&all[1], &all[0]]) {
            assert!(keys.write(directory.path()).unwrap());
            assert!(Keys::read(directory.path()).unwrap() == *keys);
        }
    }
}
