//! The journal of an address change, which lets an interrupted one resume.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::format::Format;
use crate::node::journal::JournalFile;

/// `address-change.json`, which exists while a change is unfinished.
#[derive(Default, Serialize, Deserialize)]
pub struct Journal {
    /// The primary addresses that the cluster may still know the host by: several, if it moved again meanwhile.
    pub former: Vec<IpAddr>,
}

impl JournalFile for Journal {
    const PATH: &str = "/etc/windlass/address-change.json";
    const FORMAT: Format = Format { name: "address journal", version: 1 };
    const IS_SECRET: bool = false;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files;
    use crate::node::host::Host;

    #[test]
    fn a_stored_journal_of_version_1_is_read_and_a_newer_one_rejected() {
        let (root, stored) =
            (tempfile::tempdir().unwrap(), include_str!("../../../../testdata/address-change-v1.json"));
        let host = Host::example(root.path());
        files::write_public(&host.path(Journal::PATH), stored).unwrap();
        let journal = Journal::find(&host).unwrap().unwrap();
        assert_eq!(crate::text::comma_separated(&journal.former), "192.0.2.11,2001:db8::11");
        journal.save(&host).unwrap();
        assert_eq!(
            files::read(&host.path(Journal::PATH)).unwrap(),
            stored,
            "a new format needs a new version"
        );
        files::write_public(&host.path(Journal::PATH), stored.replace(": 1,", ": 2,")).unwrap();
        assert!(
            Journal::find(&host).err().unwrap().to_string().contains("address journal version 2 is newer")
        );
    }
}
