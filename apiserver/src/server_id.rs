//! The ID of this API server, which names its Lease and labels some metrics (upstream's `APIServerID`).

use base16ct::HexDisplay;
use sha2::{Digest, Sha256};

pub(crate) fn hostname() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// The ID of a host's server: the first half of a hash, in base32.
pub(crate) fn of_host(host: &str) -> String {
    const BASE32: &[u8] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut hash = Sha256::new();
    for part in [host, "kube-apiserver"] {
        hash.update(u16::try_from(part.len()).unwrap_or(u16::MAX).to_be_bytes());
        hash.update(part);
    }

    let bits = hash.finalize().iter().take(16).fold(0, |bits, byte| (bits << 8) | u128::from(*byte));
    let digits = (0..128).step_by(5).map(|at| char::from(BASE32[((bits << at) >> 123) as usize]));
    "apiserver-".chars().chain(digits).collect()
}

/// The value of the label `apiserver_id_hash` for a host's server.
pub(crate) fn hash(host: &str) -> String {
    format!("sha256:{:x}", HexDisplay(&Sha256::digest(of_host(host))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_and_its_hash_are_upstreams() {
        assert_eq!(of_host("cp1"), "apiserver-j6fw5vwdh4fr5uizaw6kujejnq");
        // printf apiserver-j6fw5vwdh4fr5uizaw6kujejnq | sha256sum
        assert_eq!(hash("cp1"), "sha256:ef77ded7eb38c2c6da2925791e86fcc28a26400cb99e1348e8f70c58da694944");
    }
}
