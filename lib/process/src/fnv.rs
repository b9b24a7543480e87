//! FNV-1a, for hashes that every node and every release must compute alike.

/// The 32-bit FNV-1a hash, as Go's `fnv.New32a`.
pub fn hash32(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// The 64-bit FNV-1a hash, as Go's `fnv.New64a`.
pub fn hash64(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

#[cfg(test)]
mod tests {
    #[test]
    fn matches_the_published_test_vectors() {
        assert_eq!(super::hash32(b"foobar"), 0xbf9c_f968);
        assert_eq!(super::hash64(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
