//! Users and password hashes in the formats that `htpasswd` writes and nginx reads.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use tokio::sync::Semaphore;

/// About a second of CPU time for one attempt.
const MAX_BCRYPT_COST: u32 = 14;
const MAX_PASSWORD_BYTES: usize = 256;
const SHA1_BYTES: usize = 20;

/// Bounds the threads that hash passwords.
static HASHERS: Semaphore = Semaphore::const_new(2);

pub(crate) struct Htpasswd {
    users: HashMap<Vec<u8>, Arc<User>>,
    /// The number of the first line that admits nobody.
    first_unusable: Option<usize>,
}

struct User {
    hash: Hash,
    /// The SHA-256 of the password once it was verified, which spares later requests the slow hash.
    verified: OnceLock<Vec<u8>>,
}

enum Hash {
    Bcrypt(String),
    Md5Crypt {
        magic: &'static str,
        salt: String,
        encoded: String,
    },
    /// The digest followed by its salt.
    Sha1(Vec<u8>),
    Plain(String),
    /// No password matches. As in nginx, the entry still hides later ones of its user.
    Unusable,
}

impl std::fmt::Debug for Htpasswd {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Htpasswd").finish_non_exhaustive()
    }
}

impl Htpasswd {
    /// Parses lines of `user:hash[:comment]`. See [`Self::problem`] for those that cannot be used.
    pub(crate) fn parse(text: &str) -> Self {
        let mut users = HashMap::new();
        let mut first_unusable = None;
        let lines = text.lines().map(str::trim).zip(1..);
        for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
            let mut fields = line.split(':');
            let name = fields.next().unwrap_or_default();
            let hash = fields.next().and_then(Hash::parse).unwrap_or_else(|| {
                first_unusable.get_or_insert(number);
                Hash::Unusable
            });
            users.entry(name.into()).or_insert_with(|| Arc::new(User { hash, verified: OnceLock::new() }));
        }
        Self { users, first_unusable }
    }

    /// Names the first unusable entry, and quotes nothing of it.
    pub(crate) fn problem(&self) -> Option<String> {
        let number = self.first_unusable?;
        Some(format!(
            "entry {number} is not USER:HASH with apr1, SHA-1, or bcrypt of a cost up to {MAX_BCRYPT_COST}; \
             use htpasswd -B"
        ))
    }

    /// A slow hash waits for a permit of `turn`.
    pub(crate) async fn verify(&self, turn: &Arc<Semaphore>, name: &[u8], password: &[u8]) -> bool {
        let Some(user) = self.users.get(name).filter(|_| password.len() <= MAX_PASSWORD_BYTES) else {
            return false;
        };
        let fingerprint = digest(&SHA256, password).as_ref().to_vec();
        let is_verified = || user.verified.get() == Some(&fingerprint);
        if is_verified() {
            return true;
        }
        let permits = (turn.clone().acquire_owned().await, HASHERS.acquire().await);
        if is_verified() {
            return true;
        }
        let (user, password) = (user.clone(), password.to_vec());
        let verify = move || {
            let (_permits, is_correct) = (permits, user.hash.matches(&password));
            if is_correct {
                user.verified.get_or_init(|| fingerprint);
            }
            is_correct
        };
        tokio::task::spawn_blocking(move || process::contain(verify).unwrap_or(false)).await.unwrap_or(false)
    }
}

impl Hash {
    fn parse(text: &str) -> Option<Self> {
        if let Some(magic) = ["$apr1$", "$1$"].into_iter().find(|magic| text.starts_with(magic)) {
            let (salt, encoded) = text[magic.len()..].split_once('$')?;
            (salt.len() <= 8 && encoded.len() == 22).then(|| Self::Md5Crypt {
                magic,
                salt: salt.into(),
                encoded: encoded.into(),
            })
        } else if let Some(encoded) = text.strip_prefix("{SHA}").or(text.strip_prefix("{SSHA}")) {
            BASE64_STANDARD.decode(encoded).ok().filter(|bytes| bytes.len() >= SHA1_BYTES).map(Self::Sha1)
        } else if let Some(password) = text.strip_prefix("{PLAIN}") {
            Some(Self::Plain(password.into()))
        } else {
            let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
            (cost <= MAX_BCRYPT_COST).then(|| Self::Bcrypt(text.into()))
        }
    }

    fn matches(&self, password: &[u8]) -> bool {
        // Comparing digests takes a time that reveals nothing of the inputs.
        let equal =
            |one: &[u8], other: &[u8]| digest(&SHA256, one).as_ref() == digest(&SHA256, other).as_ref();
        match self {
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Self::Md5Crypt { magic, salt, encoded } => {
                equal(&md5_crypt(password, magic.as_bytes(), salt.as_bytes()), encoded.as_bytes())
            }
            Self::Sha1(stored) => {
                let (expected, salt) = stored.split_at(SHA1_BYTES);
                equal(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat()).as_ref(), expected)
            }
            Self::Plain(expected) => equal(password, expected.as_bytes()),
            Self::Unusable => false,
        }
    }
}

/// The MD5-based crypt(3), which is `htpasswd`'s default.
fn md5_crypt(password: &[u8], magic: &[u8], salt: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const GROUPS: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let md5 = |parts: &[&[u8]]| -> [u8; 16] { Md5::digest(parts.concat()).into() };
    let filler: Vec<_> = md5(&[password, salt, password]).into_iter().cycle().take(password.len()).collect();
    let bits = (0..).map(|shift| password.len() >> shift).take_while(|rest| *rest > 0);
    let length: Vec<_> = bits.map(|rest| if rest & 1 == 1 { 0 } else { password[0] }).collect();
    let sum = (0..1000).fold(md5(&[password, magic, salt, &filler, &length]), |sum, round| {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        md5(&[
            first,
            if round % 3 == 0 { b"" } else { salt },
            if round % 7 == 0 { b"" } else { password },
            last,
        ])
    });
    let encode = |group: &[usize]| {
        let value = group.iter().fold(0, |value, at| value << 8 | usize::from(sum[*at]));
        (0..=group.len()).map(move |digit| ALPHABET[value >> (6 * digit) & 63])
    };
    GROUPS.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWORD: &[u8] = b"a password: longer than MD5";

    /// The hashes are from `htpasswd` and `openssl passwd`.
    #[tokio::test]
    async fn each_format_accepts_only_its_password() {
        let turn = Arc::new(Semaphore::new(1));
        for hash in [
            "$apr1$O2dvM1ay$rO3nnQiGwCQ8bDFPVK5P/.",
            "$2y$05$SHFL4aPzRUmNGiNXIM8rBeB4LbFZeplHhsUGjUWIZ9Vtom96m1Wt.",
            "{SHA}Dl9y6DP3lQGeppW8gkctN4tuDQ0=",
            "$1$Ln/9IwIX$A1pBWyLudZAaVleT0xA2r/",
        ] {
            let users = Htpasswd::parse(&format!("# users\r\n\r\nuser:{hash}:comment\r\n"));
            for _ in 0..2 {
                assert!(users.verify(&turn, b"user", PASSWORD).await, "{hash}");
                assert!(
                    !users.verify(&turn, b"user", b"").await
                        && !users.verify(&turn, b"other", PASSWORD).await
                );
            }
        }
    }

    #[test]
    fn an_unusable_entry_is_named_and_not_quoted() {
        for line in ["user:secret", "secret", "user:$6$secret$x", &format!("user:$2y$31${}", ".".repeat(53))]
        {
            let error = Htpasswd::parse(line).problem().unwrap();
            assert!(error.starts_with("entry 1 ") && !error.contains("secret"), "{error}");
        }
    }
}
