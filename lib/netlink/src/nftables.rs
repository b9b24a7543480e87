//! Small queries about the nftables ruleset.

use std::io;

use super::{Message, Socket, attribute};

/// `NFNL_SUBSYS_NFTABLES << 8` and its requests.
pub const GET_TABLE: u16 = 10 << 8 | 1;
const GET_GENERATION: u16 = 10 << 8 | 16;
const TABLE_NAME: u16 = 1;
const TABLE_HANDLE: u16 = 4;
const GENERATION_ID: u16 = 1;

/// The generation in the body of an `NFT_MSG_NEWGEN`.
pub fn generation_of(body: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(attribute(body.get(4..)?, GENERATION_ID)?.try_into().ok()?))
}

impl Socket {
    /// The ruleset's generation, which every transaction by anyone increments.
    pub fn nft_generation(&mut self) -> io::Result<Option<u32>> {
        let responses = self.request(&Message::new(GET_GENERATION, 0, &[0; 4]))?;
        Ok(responses.first().and_then(|(_, body)| generation_of(body)))
    }

    /// The handle of a table, which differs once it is recreated; `None` if there is none. `header` names the family.
    pub fn nft_table_handle(&mut self, header: [u8; 4], name: &str) -> io::Result<Option<u64>> {
        let request =
            Message::new(GET_TABLE, 0, &header).attribute(TABLE_NAME, format!("{name}\0").as_bytes());
        let responses = match self.request(&request) {
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => return Ok(None),
            responses => responses?,
        };
        let handle = responses.first().and_then(|(_, body)| attribute(body.get(4..)?, TABLE_HANDLE));
        Ok(Some(handle.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)))
    }
}
