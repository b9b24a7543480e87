//! Raft messages from a peer.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../store/src/raft/wire.rs"]
mod wire;

use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeV2, EntryType};

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let Ok(message) = wire::decode(input) else { return };
    for entry in message.entries.iter().filter(|entry| entry.entry_type != EntryType::EntryNormal) {
        let _ = (ConfChange::parse_from_bytes(&entry.data), ConfChangeV2::parse_from_bytes(&entry.data));
    }
    let encoded = message.write_to_bytes().expect("memory is writable");
    let again = wire::decode(&encoded).expect("what a member sends is accepted");
    assert_eq!(again.compute_size(), message.compute_size(), "no field is lost");
});
