//! Tokens against those that the `openssl` command signed with the keys in `testdata`.

use super::*;

fn file(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// A token for each algorithm, with the name of its key and the key.
fn references() -> Vec<(&'static str, &'static str, SigningKey)> {
    let parse = |line: &'static str| {
        let (name, token) = line.split_once(' ').unwrap();
        let key = if name == "secret" { name.into() } else { file(&format!("{name}.pem")) };
        (name, token, SigningKey::new(Token::parse(token).unwrap().algorithm(), &key).unwrap())
    };
    include_str!("../../testdata/tokens.txt").lines().map(parse).collect()
}

#[test]
fn a_token_verifies_with_its_own_key_and_algorithm_only() {
    let all = references();
    assert_eq!(all.len(), Algorithm::ALL.len());
    for (name, reference, key) in &all {
        for text in [(*reference).to_owned(), key.token(Some("k"), &json!({"sub": "ann"})).unwrap()] {
            let token = Token::parse(&text).unwrap();
            assert_eq!((token.key_id(), token.claims()), (Some("k"), &json!({"sub": "ann"})));
            for (other, _, key) in &all {
                assert_eq!(
                    token.is_signed_by(&key.verifying_key(), &Algorithm::ALL),
                    other == name,
                    "{text}"
                );
            }
            let others: Vec<_> = Algorithm::ALL.into_iter().filter(|one| *one != key.algorithm()).collect();
            assert!(!token.is_signed_by(&key.verifying_key(), &others));
            let changed = text.replace(&BASE64_URL_SAFE_NO_PAD.encode(r#"{"sub":"ann"}"#), "e30");
            assert!(!Token::parse(&changed).unwrap().is_signed_by(&key.verifying_key(), &Algorithm::ALL));
        }
    }
}

#[test]
fn public_keys_are_read_in_every_form() {
    for (name, text, key) in references().into_iter().filter(|(name, ..)| *name != "secret") {
        let private = crate::tls::private_key(&file(&format!("{name}.pem"))).unwrap();
        let pair = rcgen::KeyPair::try_from(&private).unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(&pair).unwrap();
        let mut forms = vec![pair.public_key_pem().into_bytes(), certificate.pem().into_bytes()];
        forms.extend((name == "rsa").then(|| file("rsa.pub")));
        let jwk = key.verifying_key().for_service_accounts().map(|(_, jwk)| VerifyingKey::from_jwk(&jwk));
        for public in forms.iter().map(|pem| VerifyingKey::from_pem(pem)).chain(jwk).map(Result::unwrap) {
            assert!(public.fits(key.algorithm()) && !public.fits(Algorithm::HS256), "{name}");
            assert!(Token::parse(text).unwrap().is_signed_by(&public, &Algorithm::ALL), "{name}");
        }
    }
    assert!(VerifyingKey::from_jwk(&json!({"kty": "oct", "k": "c2VjcmV0"})).is_err());
}

#[test]
fn malformed_tokens_are_rejected() {
    let token = |header: &str, rest: &str| format!("{}.{rest}", BASE64_URL_SAFE_NO_PAD.encode(header));
    for (text, expected) in [
        (token(r#"{"alg":"RS256","custom":1}"#, "e30.AA"), None),
        (token(r#"{"alg":"none"}"#, "e30."), Some(JwtError::Algorithm)),
        (token(r#"{"alg":"RS256","crit":["b64"]}"#, "e30.AA"), Some(JwtError::Critical)),
        (token(r#"{"alg":"RS256"}"#, "e30"), Some(JwtError::Malformed)),
        (token(r#"{"alg":"RS256"}"#, "e30.AA.AA"), Some(JwtError::Malformed)),
        (token(r#"{"alg":"RS256"}"#, "W10.AA"), Some(JwtError::Malformed)),
        (token(&"[".repeat(100_000), "e30.AA"), Some(JwtError::Malformed)),
    ] {
        assert_eq!(Token::parse(&text).err(), expected);
    }
}
