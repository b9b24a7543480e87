//! The pod template hash that names ReplicaSets and ControllerRevisions. Upstream: `ComputeHash`.

use serde::Serialize;

/// FNV-1a of the template's JSON and the collision count. The value differs from upstream's, which hashes a dump of
/// Go structs.
pub(crate) fn hash(template: &impl Serialize, collisions: Option<i32>) -> String {
    let mut json = api::decode::to_vec(template);
    if let Some(collisions) = collisions {
        json.extend(collisions.to_le_bytes());
    }
    safe_encode(&process::fnv::hash32(&json).to_string())
}

/// Maps each byte to a consonant or digit, so that no word can result. Upstream: `SafeEncodeString`.
fn safe_encode(text: &str) -> String {
    const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
    text.bytes().map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_use_upstreams_alphabet() {
        // rand.SafeEncodeString of upstream: '0'..='9' are bytes 48..=57, modulo 27.
        assert_eq!(safe_encode("0123456789"), "456789bcdf");
    }
}
