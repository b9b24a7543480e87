//! Applies nftables transactions, and detects changes that other software makes to the proxy's tables.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use tracing::{debug, warn};

use super::monitor::Monitor;
use super::{Family, Library, NftError, Table, Transaction, clear, digest};
use netlink::Socket;

/// The quiet period after which the tables are listed as a baseline, for when the notifications of a foreign
/// transaction are lost. Listing is slow with many Services.
const BASELINE_DELAY: Duration = Duration::from_secs(30);
/// Encoded rules have about 500 bytes each, and a batch must fit into the socket's buffer.
const MAX_RULES_PER_BATCH: usize = 96;

/// nftables of the current network namespace.
#[derive(Debug)]
pub(crate) struct Kernel {
    library: Library,
    socket: Socket,
    monitor: Monitor,
    /// The last generation of the ruleset at which the tables were known to be as the proxy left them.
    generation: Option<u32>,
    /// A foreign transaction came between two of the proxy's, before the tables could be compared.
    may_have_drifted: bool,
    /// The time of the proxy's last transaction.
    last_applied: Instant,
    /// The digest of each table's listing at `generation`.
    listings: HashMap<String, u64>,
}

impl Kernel {
    /// Opens libnftables and a socket.
    pub(crate) fn open() -> Result<Self, NftError> {
        let missing = |error| NftError::Missing(format!("no netfilter socket: {error}"));
        Ok(Self {
            library: Library::open()?,
            socket: Socket::netfilter().map_err(missing)?,
            monitor: Monitor::open().map_err(missing)?,
            generation: None,
            may_have_drifted: false,
            last_applied: Instant::now(),
            listings: HashMap::new(),
        })
    }

    /// Applies a transaction atomically, except that the rules that record new IPv6 clients' session affinity follow it.
    pub(crate) fn apply(&mut self, transaction: &Transaction) -> Result<(), NftError> {
        let current = self.catch_up();
        self.may_have_drifted |= self.generation.is_some() && self.generation != current;
        self.unmonitored(|kernel| kernel.commit(transaction))?;
        self.generation = self.current();
        self.last_applied = Instant::now();
        self.listings.clear();
        Ok(())
    }

    fn commit(&mut self, transaction: &Transaction) -> Result<(), NftError> {
        match transaction.messages.as_ref().filter(|messages| Socket::fits(messages)) {
            Some(messages) => {
                let done = self.socket.transact(messages);
                done.map_err(|error| NftError::Refused(format!("{error}; {}", transaction.commands.trim())))?;
            }
            None if transaction.with_affinity.is_empty() => _ = self.library.run(&transaction.commands)?,
            None => {
                // The affinity map itself may be what is damaged.
                if let Err(error) = self.replace_keeping_affinity(transaction) {
                    self.library.run(&transaction.commands)?;
                    warn!(%error, "replaced the tables without keeping session affinity");
                }
            }
        }

        let mut batches = transaction.encoded_rules.chunks(MAX_RULES_PER_BATCH);
        let added = batches.try_for_each(|rules| self.socket.transact(rules));
        added.map_err(|error| NftError::Refused(format!("{error}; in a rule for IPv6 session affinity")))
    }

    fn replace_keeping_affinity(&mut self, transaction: &Transaction) -> io::Result<()> {
        let mut commands = transaction.commands.clone();
        for (family, table) in &transaction.with_affinity {
            let clear = clear::commands(&mut self.socket, *family, table)?;
            commands = commands.replacen(&Table::removal(*family, table), &clear, 1);
        }
        self.library.run(&commands).map(drop).map_err(io::Error::other)
    }

    /// Runs nft commands and returns their output.
    pub(crate) fn query(&mut self, commands: &str) -> Result<String, NftError> {
        self.library.run(commands)
    }

    /// Validates commands like [`Library::check`], but opens no socket.
    pub(crate) fn check(&mut self, commands: &str) -> Result<(), NftError> {
        self.library.dry_run(commands)
    }

    /// Whether the tables are as the proxy left them. Costs one small request unless the ruleset's generation has
    /// changed. After `false` the caller must replace all tables.
    pub(crate) fn is_intact(&mut self, tables: &[String]) -> bool {
        let current = self.catch_up();
        if std::mem::take(&mut self.may_have_drifted) {
            self.generation = None;
            return false;
        }
        if self.generation == current {
            if self.listings.is_empty() && self.last_applied.elapsed() > BASELINE_DELAY {
                self.listings =
                    tables.iter().filter_map(|name| Some((name.clone(), self.digest(name)?))).collect();
            }
            return true;
        }
        debug!("nftables ruleset was changed externally; checking the proxy's tables");
        let same = !self.listings.is_empty()
            && tables
                .iter()
                .all(|name| self.digest(name).is_some_and(|now| self.listings.get(name) == Some(&now)));
        self.generation = current.filter(|_| same);
        same
    }

    fn digest(&mut self, table: &str) -> Option<u64> {
        let (word, name) = table.split_once(' ')?;
        let family = Family::ALL.into_iter().find(|family| family.word() == word)?;
        digest::of(&mut self.socket, family, name).ok()
    }

    /// Returns the current generation, after advancing `generation` over the transactions that spared the tables.
    fn catch_up(&mut self) -> Option<u32> {
        let current = self.current()?;
        let Some(known) = self.generation.filter(|known| *known != current) else { return Some(current) };
        if let Some(latest) = self.monitor.skip_unrelated(known, current) {
            self.generation = Some(latest);
            return Some(latest);
        }
        // The remaining notifications are of no use.
        self.unmonitored(|_| ());
        self.current()
    }

    /// A monitor that fails only misses notifications, which counts as drift.
    fn unmonitored<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let paused = self.monitor.pause();
        let result = work(self);
        if let Err(error) = paused.and(self.monitor.resume()) {
            debug!(%error, "cannot subscribe to nftables notifications");
        }
        result
    }

    fn current(&mut self) -> Option<u32> {
        self.socket.nft_generation().ok().flatten()
    }
}
