//! Sends a volume's data to a node that has agreed to take it.

use std::io::{BufWriter, Write};
use std::time::Duration;

use anyhow::Result;
use serde::de::DeserializeOwned;

use super::pace::{Pace, disk_time};
use super::tree::Stats;
use super::wire::{CHUNK_BYTES, ChunkWriter};
use super::{Connection, response};

pub(crate) struct Upload {
    connection: Connection,
    timeout: Duration,
}

impl Upload {
    pub(super) fn new(connection: Connection, timeout: Duration) -> Self {
        Self { connection, timeout }
    }

    /// Sends what `write` writes, and returns the agent's response. `write` returns the size of the data. Blocks.
    pub(crate) fn send<T: DeserializeOwned>(
        mut self,
        write: impl FnOnce(&mut dyn Write) -> Result<Stats>,
    ) -> Result<T> {
        let mut chunks = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(self.connection.get_mut()));
        let stats = write(&mut chunks)?;
        chunks.flush()?;
        chunks.into_parts().0.finish()?;

        // The agent is silent while it flushes the data, or reads it back.
        let limit = self.timeout + disk_time(stats.bytes, stats.files);
        self.connection.get_mut().set_limits(Pace::fixed(limit), limit);
        response(&mut self.connection)
    }
}
