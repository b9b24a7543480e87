//! Empties a table around the one map that packets write, so that a replacement keeps session affinity.

use std::io;

use super::Family;
use super::wire::{GET_CHAIN, GET_SET, SET, TABLE};
use netlink::{DUMP, Message, Socket, attribute};

/// The map that is kept.
pub(super) const AFFINITY: &str = "affinity";

/// `NFT_MSG_GETSET` and `NFT_MSG_GETCHAIN`, each with the attribute that holds the name. Sets come
/// first, because their elements refer to chains.
const CONTENTS: [(&str, u16, u16); 2] = [("set", GET_SET, SET), ("chain", GET_CHAIN, 3)];

/// The commands that delete everything else that the kernel's copy of the table has.
pub(super) fn commands(socket: &mut Socket, family: Family, table: &str) -> io::Result<String> {
    let full_name = format!("{} {table}", family.word());
    let mut commands = format!("add table {full_name}\nflush table {full_name}\n");
    for (kind, request, name) in CONTENTS {
        for (_, body) in socket.request(&Message::new(request, DUMP, &family.header()))? {
            let text = |kind| str::from_utf8(attribute(body.get(4..)?, kind)?).ok()?.strip_suffix('\0');
            let Some(name) = text(name).filter(|_| text(TABLE) == Some(table)) else { continue };
            // Anonymous sets are deleted with their rules.
            if name != AFFINITY && !name.starts_with("__") {
                commands += &format!("delete {kind} {full_name} {name}\n");
            }
        }
    }
    Ok(commands)
}
