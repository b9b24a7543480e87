//! The hash by which members, and etcd's own tools, compare their states.

use std::sync::Arc;

use prost::Message;
use proto::kv::KeyValue;

use super::{Error, Record, Store};

/// What a hash covers. It shares the records with the store, which need not be locked while they are read.
#[derive(Debug)]
pub(crate) struct Hashable(Vec<Arc<Record>>);

impl Store {
    /// For etcd's HashKV: the stored revisions up to the given one, zero meaning the newest. It
    /// counts what compaction must keep, so members agree however far their sweeping has come.
    pub(crate) fn hashable(&self, revision: i64) -> Result<Hashable, Error> {
        let upto = self.readable(revision, self.revision)?;
        // When no key is alive at all, etcd counts what was at the time of the compaction.
        let any_alive = self.keys.all(upto).next().is_some();
        let kept_at = if any_alive { upto } else { self.compacted };
        let kept = self.keys.all(kept_at).filter(|record| record.revision <= self.compacted);
        let start = self.log.partition_point(|record| record.revision <= self.compacted);
        let changed = self.log.range(start..).take_while(|record| record.revision <= upto);
        Ok(Hashable(kept.chain(changed).cloned().collect()))
    }

    #[cfg(test)]
    pub(crate) fn hash(&self, revision: i64) -> Result<u32, Error> {
        self.hashable(revision).map(Hashable::hash)
    }
}

impl Hashable {
    /// CRC-32C over the records in the order of their revisions.
    pub(crate) fn hash(mut self) -> u32 {
        self.0.sort_unstable_by_key(|record| (record.revision, record.sub));
        let mut hash = Crc32c::new();
        hash.write(b"key");
        let mut bytes = Vec::new();
        for record in &self.0 {
            bytes.clear();
            encode(record, &mut bytes);
            hash.write(&bytes);
        }
        hash.finish()
    }
}

/// The record as etcd stores it: revision, then the key-value message.
fn encode(record: &Record, bytes: &mut Vec<u8>) {
    bytes.extend(record.revision.to_be_bytes());
    bytes.push(b'_');
    bytes.extend(i64::from(record.sub).to_be_bytes());
    let kv = if record.is_tombstone() {
        bytes.push(b't');
        KeyValue { key: record.to_key_value().key, ..Default::default() }
    } else {
        record.to_key_value()
    };
    // Writing to a vector cannot fail.
    let _ = kv.encode(bytes);
}

/// CRC with Castagnoli's polynomial, eight bytes at a time.
struct Crc32c(u32);

const TABLES: [[u32; 256]; 8] = tables();

const fn tables() -> [[u32; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut value = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            value = if value & 1 == 1 { (value >> 1) ^ 0x82f6_3b78 } else { value >> 1 };
            bit += 1;
        }
        tables[0][byte] = value;
        byte += 1;
    }
    let mut table = 1;
    while table < 8 {
        let mut byte = 0;
        while byte < 256 {
            let before = tables[table - 1][byte];
            tables[table][byte] = (before >> 8) ^ tables[0][(before & 0xff) as usize];
            byte += 1;
        }
        table += 1;
    }
    tables
}

impl Crc32c {
    fn new() -> Self {
        Self(!0)
    }

    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            let value = u64::from_le_bytes(*word) ^ u64::from(self.0);
            self.0 =
                (0..8).fold(0, |crc, byte| crc ^ TABLES[7 - byte][(value >> (8 * byte)) as usize & 0xff]);
        }
        for byte in rest {
            self.0 = (self.0 >> 8) ^ TABLES[0][((self.0 ^ u32::from(*byte)) & 0xff) as usize];
        }
    }

    fn finish(self) -> u32 {
        !self.0
    }
}

#[cfg(test)]
mod tests {
    use super::Crc32c;

    /// Check value of CRC-32C (RFC 3720, appendix B.4 has more of them).
    #[test]
    fn crc_agrees_with_the_standard() {
        let mut hash = Crc32c::new();
        hash.write(b"123456789");
        assert_eq!(hash.finish(), 0xe306_9283);
        let mut zeros = Crc32c::new();
        zeros.write(&[0; 32]);
        assert_eq!(zeros.finish(), 0x8a91_36aa);
    }
}
