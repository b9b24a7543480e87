//! One node's issuance record, and the decisions that are made from all of them.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use wladm_host::cluster::revocations::Revocation;
use wladm_host::format::Format;

pub(super) const FORMAT: Format = Format { name: "issuance record", version: 1 };
/// The most keys in a record, and the most addresses. Each key takes an entry of the revocation list.
const MAX_ENTRIES: usize = 64;

/// What the certificates of one node name were issued for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub node: String,
    /// Oldest first.
    pub keys: Vec<Issued<ClientKey>>,
    /// Addresses in serving certificates at which no control plane reached the node.
    pub unproved: Vec<Issued<IpAddr>>,
}

/// The key of a client certificate whose user need not name the node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClientKey {
    pub user: String,
    /// The key's [pin](wladm_host::pki::pin).
    pub pin: String,
}

/// When the latest certificate for `value` was issued, and when the last one expires.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Issued<T> {
    pub value: T,
    pub time: Timestamp,
    pub expires: Timestamp,
}

impl<T: PartialEq> Issued<T> {
    /// Adds or extends the entry. A full list fails, since eviction would let a worker hide a certificate.
    pub(crate) fn add_to(mut self, entries: &mut Vec<Self>) -> Result<()> {
        if let Some(index) = entries.iter().position(|one| one.value == self.value) {
            let earlier = entries.remove(index);
            (self.time, self.expires) = (self.time.max(earlier.time), self.expires.max(earlier.expires));
        }
        ensure!(
            entries.len() < MAX_ENTRIES,
            "this node has valid certificates for {MAX_ENTRIES} keys or addresses, which is the limit: renew without \
             --new-keys, or end them with `wladm certs rotate-ca`"
        );
        entries.push(self);
        Ok(())
    }

    fn is_valid(&self, now: Timestamp, oldest_trusted: Timestamp) -> bool {
        now <= self.expires && oldest_trusted <= self.time
    }
}

impl Record {
    /// Drops the entries whose certificates have expired, or were issued before every trusted CA.
    pub(super) fn expire(&mut self, now: Timestamp, oldest_trusted: Timestamp) {
        self.keys.retain(|one| one.is_valid(now, oldest_trusted));
        self.unproved.retain(|one| one.is_valid(now, oldest_trusted));
    }

    /// Frees half of the capacity for keys, so that a name can be reused without limit.
    pub(crate) fn evict_old_keys(&mut self) {
        self.keys.drain(..self.keys.len().saturating_sub(MAX_ENTRIES / 2));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.unproved.is_empty()
    }
}

/// The revocations for the keys of `node`, without those that another member has too. Nodes can read and
/// resubmit each other's CSRs, which must not get another's key revoked.
pub(super) fn revocations(
    records: &[Record],
    node: &str,
    is_member: impl Fn(&str) -> bool,
) -> Vec<Revocation> {
    let is_shared = |key: &ClientKey| {
        let mut holders = records.iter().filter(|record| record.keys.iter().any(|one| one.value == *key));
        holders.any(|record| record.node != node && is_member(&record.node))
    };
    let own = records.iter().filter(|record| record.node == node).flat_map(|record| &record.keys);
    own.map(|one| one.value.clone())
        .filter(|key| !is_shared(key))
        .map(|ClientKey { user, pin }| Revocation { user, public_key: Some(pin), ..Revocation::default() })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn key(pin: impl ToString, time: i64, expires: i64) -> Issued<ClientKey> {
        let value = ClientKey { user: "system:kube-proxy".to_owned(), pin: pin.to_string() };
        Issued { value, time: at(time), expires: at(expires) }
    }

    #[test]
    fn an_entry_lasts_until_its_longest_certificate_expires_or_loses_its_ca() {
        let version_1 = r#"{"version": 1, "node": "w1",
            "keys": [{"value": {"user": "system:kube-proxy", "pin": "a"},
                      "time": "1970-01-01T00:00:10Z", "expires": "1970-01-01T00:00:50Z"}],
            "unproved": [{"value": "192.0.2.9", "time": "1970-01-01T00:00:10Z", "expires": "1970-01-01T00:00:50Z"}]}"#;
        for (now, oldest_trusted, expected) in
            [(50, 0, (1, 1)), (51, 0, (0, 0)), (30, 15, (1, 0)), (30, 21, (0, 0))]
        {
            let mut record: Record = FORMAT.decode(version_1.as_bytes(), "").unwrap();
            key("a", 20, 25).add_to(&mut record.keys).unwrap();
            record.expire(at(now), at(oldest_trusted));
            assert_eq!((record.keys.len(), record.unproved.len()), expected);
        }
    }

    #[test]
    fn a_full_record_takes_renewals_but_no_new_key() {
        let mut record =
            Record { keys: (0..MAX_ENTRIES).map(|pin| key(pin, 0, 9)).collect(), ..Record::default() };
        key("new", 1, 9).add_to(&mut record.keys).unwrap_err();
        key(0, 1, 9).add_to(&mut record.keys).unwrap();
        record.evict_old_keys();
        key("new", 1, 9).add_to(&mut record.keys).unwrap();
        assert!(record.keys.ends_with(&[key(0, 1, 9), key("new", 1, 9)]));
    }

    #[test]
    fn all_keys_end_with_their_node_unless_another_member_has_them() {
        let records = [("w1", "abc"), ("w2", "bd"), ("removed", "c")].map(|(node, pins)| Record {
            node: node.to_owned(),
            keys: pins.chars().map(|pin| key(pin, 0, 9)).collect(),
            ..Record::default()
        });
        let revoked = revocations(&records, "w1", |node| node != "removed");
        assert_eq!(String::from_iter(revoked.into_iter().filter_map(|entry| entry.public_key)), "ac");
    }
}
