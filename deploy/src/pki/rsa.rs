//! Generates RSA-2048 keys from random probable primes. ring signs with RSA keys and validates
//! them, but generates none.

use anyhow::{Context, Result};
use rcgen::KeyPair;
use x509_parser::asn1_rs::{Any, Tag, ToDer};
use x509_parser::num_bigint::{BigInt, BigUint};
use x509_parser::oid_registry::OID_PKCS1_RSAENCRYPTION;

const PRIME_BYTES: usize = 128;
const PUBLIC_EXPONENT: u32 = 65_537;
/// Enough for an error below 2^-112 on random candidates of this size.
const MILLER_RABIN_ROUNDS: usize = 5;
/// One candidate in about 355 is prime, so only a broken random source gets this far.
const MAX_CANDIDATES: usize = 100_000;
/// Candidates are first divided by the primes below this.
const TRIAL_DIVISION_LIMIT: u32 = 4096;

/// Generates a key. Blocks, for a time that depends on chance.
pub(crate) fn new_key() -> Result<KeyPair> {
    let (p, q) = (random_prime()?, random_prime()?);
    let (e, p_order, q_order) = (BigUint::from(PUBLIC_EXPONENT), &p - 1u32, &q - 1u32);
    let d = e.modinv(&(&p_order * &q_order)).context("the RSA exponent has no inverse")?;
    let coefficient = q.modinv(&p).context("the random source gave one prime twice")?;
    let (dp, dq) = (&d % p_order, &d % q_order);
    // RSAPrivateKey of RFC 8017 within PrivateKeyInfo of RFC 5208.
    let fields = [BigUint::ZERO, &p * &q, e, d, p, q, dp, dq, coefficient].into_iter().map(integer);
    let key = der(Tag::Sequence, &fields.collect::<Result<Vec<_>>>()?)?;
    let algorithm = der(Tag::Sequence, &[OID_PKCS1_RSAENCRYPTION.to_der_vec()?, der(Tag::Null, &[])?])?;
    let info = der(Tag::Sequence, &[integer(BigUint::ZERO)?, algorithm, der(Tag::OctetString, &[key])?])?;
    Ok(KeyPair::try_from(info)?)
}

fn random_prime() -> Result<BigUint> {
    let is_prime = |n: &u32| (2..=n.isqrt()).all(|divisor| !n.is_multiple_of(divisor));
    let small_primes: Vec<_> = (3..TRIAL_DIVISION_LIMIT).filter(is_prime).collect();
    let candidates = std::iter::repeat_with(|| {
        let mut bytes = rand::random::<[u8; PRIME_BYTES]>();
        // With the two highest bits set, the modulus has its full length.
        bytes[0] |= 0xc0;
        bytes[PRIME_BYTES - 1] |= 1;
        BigUint::from_bytes_be(&bytes)
    });
    let is_suitable = |n: &BigUint| {
        small_primes.iter().all(|prime| n % *prime != BigUint::ZERO)
            && (n - 1u32) % PUBLIC_EXPONENT != BigUint::ZERO
            && (0..MILLER_RABIN_ROUNDS).all(|_| {
                let random = BigUint::from_bytes_be(&rand::random::<[u8; 2 * PRIME_BYTES]>());
                is_strong_probable_prime(n, &(random % (n - 3u32) + 2u32))
            })
    };
    candidates.take(MAX_CANDIDATES).find(is_suitable).context("the random source gave no prime")
}

/// One round of Miller-Rabin for an odd `n`.
fn is_strong_probable_prime(n: &BigUint, base: &BigUint) -> bool {
    let minus_one = n - 1u32;
    let twos = minus_one.trailing_zeros().unwrap_or_default() as usize;
    let first = base.modpow(&(&minus_one >> twos), n);
    first == BigUint::from(1u32)
        || std::iter::successors(Some(first), |x| Some(x * x % n)).take(twos).any(|x| x == minus_one)
}

fn integer(value: BigUint) -> Result<Vec<u8>> {
    der(Tag::Integer, &[BigInt::from(value).to_signed_bytes_be()])
}

fn der(tag: Tag, content: &[Vec<u8>]) -> Result<Vec<u8>> {
    Ok(Any::from_tag_and_data(tag, &content.concat()).to_der_vec()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_two_errs_only_on_its_strong_pseudoprimes() {
        let is_wrong = |n: &u32| {
            is_strong_probable_prime(&(*n).into(), &2u32.into())
                != (2..=n.isqrt()).all(|divisor| !n.is_multiple_of(divisor))
        };
        assert_eq!(Vec::from_iter((5..5000).step_by(2).filter(is_wrong)), [2047, 3277, 4033, 4681]);
    }

    #[test]
    fn openssl_finds_a_key_valid() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, new_key().unwrap().serialize_pem()).unwrap();
        let arguments = ["rsa", "-check", "-text", "-noout", "-in", file.path().to_str().unwrap()];
        let report = crate::command::run("openssl", &arguments).unwrap();
        assert!(report.contains("(2048 bit, 2 primes)") && report.contains("RSA key ok"), "{report}");
    }
}
