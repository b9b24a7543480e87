//! The journal of an address change, which lets an interrupted one resume.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::files;
use crate::format::Format;
use crate::machine::ETC;
use crate::node::Host;

const FORMAT: Format = Format { name: "address journal", version: 1 };

/// `address-change.json`, which exists while a change is unfinished.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Journal {
    /// The primary addresses that the cluster may still know the host by: several, if it moved again meanwhile.
    pub former: Vec<IpAddr>,
}

impl Journal {
    /// Loads the journal of an unfinished change.
    pub(crate) fn find(host: &Host) -> Result<Option<Self>> {
        let path = path(host);
        let text = files::read_optional(&path)?;
        text.map(|text| FORMAT.decode(text.as_bytes(), &path.to_string_lossy())).transpose()
    }

    /// Writes the journal durably.
    pub(crate) fn save(&self, host: &Host) -> Result<()> {
        files::write_public(&path(host), FORMAT.encode(self)?).map(drop)
    }

    /// Marks the change on `host` as complete.
    pub(crate) fn close(host: &Host) -> Result<()> {
        files::remove(&path(host)).map(drop)
    }
}

fn path(host: &Host) -> PathBuf {
    host.path(ETC).join("address-change.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_journal_of_version_1_is_read_and_a_newer_one_rejected() {
        let (root, stored) =
            (tempfile::tempdir().unwrap(), include_str!("../../../testdata/address-change-v1.json"));
        let host = Host::example(root.path());
        files::write_public(&path(&host), stored).unwrap();
        let journal = Journal::find(&host).unwrap().unwrap();
        assert_eq!(crate::text::comma_separated(&journal.former), "192.0.2.11,2001:db8::11");
        journal.save(&host).unwrap();
        assert_eq!(files::read(&path(&host)).unwrap(), stored, "a new format needs a new version");
        files::write_public(&path(&host), stored.replace(": 1,", ": 2,")).unwrap();
        assert!(
            Journal::find(&host).err().unwrap().to_string().contains("address journal version 2 is newer")
        );
    }
}
