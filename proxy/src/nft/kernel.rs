//! The kernel's side of nftables: carries out transactions, and notices when somebody else has
//! touched our tables.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::time::{Duration, Instant};

use tracing::{debug, warn};

use super::{Library, NftError, Table, Transaction, clear};
use crate::netlink::{Message, Socket, attribute};

/// `NFNL_SUBSYS_NFTABLES << 8 | NFT_MSG_GETGEN`.
const GET_GENERATION: u16 = 10 << 8 | 16;
const GENERATION_ID: u16 = 1;
/// Without a change for so long, the tables are read to be compared later. That takes a while with many
/// services; a table that was not read is replaced when somebody may have touched it.
const SETTLED: Duration = Duration::from_secs(30);
/// The map that packets write; its contents are no damage.
const WRITTEN_BY_PACKETS: &str = "\tmap affinity {";

/// nftables of the current network namespace.
#[derive(Debug)]
pub struct Kernel {
    library: Library,
    socket: Socket,
    /// The ruleset's generation after our last transaction: it grows with everybody's transactions.
    generation: Option<u32>,
    /// Somebody else's transaction came between two of ours before we could compare.
    doubtful: bool,
    /// When our last transaction was.
    changed: Instant,
    /// Digest of each table's listing, taken while the generation was ours.
    listings: HashMap<String, u64>,
}

impl Kernel {
    /// Opens libnftables and a socket.
    pub fn open() -> Result<Self, NftError> {
        let socket = Socket::netfilter()
            .map_err(|error| NftError::Missing(format!("no netfilter socket: {error}")))?;
        Ok(Self {
            library: Library::open()?,
            socket,
            generation: None,
            doubtful: false,
            changed: Instant::now(),
            listings: HashMap::new(),
        })
    }

    /// Carries out a transaction: all of it or nothing.
    pub fn apply(&mut self, transaction: &Transaction) -> Result<(), NftError> {
        let current = self.current();
        self.doubtful |= self.generation.is_some() && self.generation != current;
        match transaction.messages.as_ref().filter(|messages| Socket::fits(messages)) {
            Some(messages) => {
                let done = self.socket.transact(messages);
                done.map_err(|error| NftError::Refused(format!("{error}; {}", transaction.commands.trim())))?;
            }
            None if transaction.with_affinity.is_empty() => _ = self.library.run(&transaction.commands)?,
            None => {
                // The map itself may be what someone has damaged.
                if let Err(error) = self.replace_keeping_affinity(transaction) {
                    self.library.run(&transaction.commands)?;
                    warn!(%error, "replaced the tables without keeping session affinity");
                }
            }
        }
        self.generation = self.current();
        self.changed = Instant::now();
        self.listings.clear();
        Ok(())
    }

    fn replace_keeping_affinity(&mut self, transaction: &Transaction) -> io::Result<()> {
        let mut commands = transaction.commands.clone();
        for (family, table) in &transaction.with_affinity {
            let clear = clear::commands(&mut self.socket, *family, table)?;
            commands = commands.replacen(&Table::removal(*family, table), &clear, 1);
        }
        self.library.run(&commands).map(drop).map_err(io::Error::other)
    }

    /// What `nft` prints for some commands.
    pub fn query(&mut self, commands: &str) -> Result<String, NftError> {
        self.library.run(commands)
    }

    /// Whether the tables are as we left them. Costs one tiny request unless someone has changed
    /// nftables since the last time. After a `false` the caller must replace them all.
    pub fn is_intact(&mut self, tables: &[String]) -> bool {
        let current = self.current();
        if std::mem::take(&mut self.doubtful) {
            self.generation = None;
            return false;
        }
        if self.generation == current {
            if self.listings.is_empty() && self.changed.elapsed() > SETTLED {
                self.listings =
                    tables.iter().filter_map(|name| Some((name.clone(), self.digest(name)?))).collect();
            }
            return true;
        }
        debug!("someone changed nftables; comparing our tables");
        let same = !self.listings.is_empty()
            && tables
                .iter()
                .all(|name| self.digest(name).is_some_and(|now| self.listings.get(name) == Some(&now)));
        self.generation = current.filter(|_| same);
        same
    }

    fn digest(&mut self, table: &str) -> Option<u64> {
        let listing = self.library.run(&format!("list table {table}")).ok()?;
        let mut hasher = DefaultHasher::new();
        let mut skipped = false;
        for line in listing.lines() {
            skipped |= line == WRITTEN_BY_PACKETS;
            if !skipped {
                line.hash(&mut hasher);
            }
            skipped &= line != "\t}";
        }
        Some(hasher.finish())
    }

    fn current(&mut self) -> Option<u32> {
        let read = |socket: &mut Socket| -> io::Result<Option<u32>> {
            let answers = socket.request(&Message::new(GET_GENERATION, 0, &[0; 4]))?;
            let id = answers.first().and_then(|(_, body)| attribute(body.get(4..)?, GENERATION_ID));
            Ok(id.and_then(|bytes| Some(u32::from_be_bytes(bytes.try_into().ok()?))))
        };
        read(&mut self.socket).ok().flatten()
    }
}
