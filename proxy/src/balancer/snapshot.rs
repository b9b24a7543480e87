//! This node's ranks, saved to a file, so that the next process takes part in failover before it reaches the API server.
//! wladm's agent publishes the subnets from that file.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use process::AtomicFile;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::election::MAX_RANKS;
use super::failover::Ranks;

/// The file name in the state directory. Another format takes another name.
const FILE: &str = "load-balancer.v1.json";

/// The result of the last election.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Snapshot {
    /// The node's own address, which identifies the interface.
    pub node: Option<IpAddr>,
    pub ranks: Ranks,
    /// Absent from the files of 0.4.0.
    #[serde(default)]
    pub subnets: Vec<String>,
}

impl Snapshot {
    /// Empty if there is no file, or with a warning if it is unreadable. Blocks.
    pub(crate) fn read(directory: &Path) -> Self {
        let path = directory.join(FILE);
        std::fs::read(&path).and_then(|bytes| Self::parse(&bytes)).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                warn!(%error, file = %path.display(), "cannot read the load-balancer ranks; no address is taken over until the first sync");
            }
            Self::default()
        })
    }

    /// Replaces the file. Blocks.
    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        let path = directory.join(FILE);
        let file = AtomicFile::new(&path).create_directories(0o755).mode(0o600).sync(false);
        Ok(file.write(serde_json::to_vec(self)?)?)
    }

    fn parse(bytes: &[u8]) -> io::Result<Self> {
        let snapshot: Self = serde_json::from_slice(bytes)?;
        if snapshot.ranks.values().any(|rank| *rank >= MAX_RANKS) {
            return Err(io::Error::other(format!("ranks must be below {MAX_RANKS}")));
        }
        Ok(snapshot)
    }
}

/// Deletes the saved load-balancer ranks from the state directory, and warns if it cannot.
pub fn remove_state(directory: &Path) {
    let path = directory.join(FILE);
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(%error, file = %path.display(), "cannot delete the load-balancer ranks");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_opens_and_a_damaged_file_is_rejected() {
        let text = r#"{"node":"10.0.0.1","ranks":{"10.0.0.200":0,"fd00::1":7}}"#;
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let ranks = Ranks::from([(ip("10.0.0.200"), 0), (ip("fd00::1"), 7)]);
        let mut expected = Snapshot { node: Some(ip("10.0.0.1")), ranks, subnets: Vec::new() };
        assert_eq!(Snapshot::parse(text.as_bytes()).unwrap(), expected);

        let with_subnets = text.replace("}}", r#"},"subnets":["10.0.0.0/24"]}"#);
        expected.subnets.push("10.0.0.0/24".to_owned());
        assert_eq!(serde_json::to_string(&expected).unwrap(), with_subnets);
        assert_eq!(Snapshot::parse(with_subnets.as_bytes()).unwrap(), expected);

        assert!(Snapshot::parse(text.replace('7', "8").as_bytes()).is_err());
        assert!(Snapshot::parse(&text.as_bytes()[..30]).is_err());
    }
}
