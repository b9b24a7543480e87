//! What must hold for tokens, public keys and password files.

use std::sync::{Arc, LazyLock};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

use crate::htpasswd::Htpasswd;
use crate::jwt::{Algorithm, SigningKey, Token, VerifyingKey};

/// Reads `text` as a token, and as a header and claims on two lines, which the fuzzer could not mutate through base64.
pub(crate) fn token(text: &str) {
    let key = SigningKey::new(Algorithm::HS256, b"secret").expect("any secret is a key");
    let verifies = |token: &Token<'_>| token.is_signed_by(&key.verifying_key(), &[token.algorithm()]);
    assert!(!Token::parse(text).is_ok_and(|token| verifies(&token)), "a token was forged");
    let Some((header, claims)) = text.split_once('\n') else { return };
    let signed = [header, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
    let whole = format!("{signed}.{}", key.signature(&signed).expect("HMAC cannot fail"));
    if let Ok(token) = Token::parse(&whole) {
        assert_eq!(verifies(&token), token.algorithm() == Algorithm::HS256);
    }
}

/// Reads a key as PEM, DER and JWK. None accepts an empty signature.
pub(crate) fn public_key(bytes: &[u8]) {
    let jwk = serde_json::from_slice(bytes).unwrap_or_default();
    let keys = [VerifyingKey::from_pem(bytes), VerifyingKey::from_spki(bytes), VerifyingKey::from_jwk(&jwk)];
    for key in keys.into_iter().flatten() {
        assert!(!key.fits(Algorithm::HS256), "a public key is no secret");
        let Some((algorithm, jwk)) = key.for_service_accounts() else { continue };
        VerifyingKey::from_jwk(&jwk).expect("our own JWK parses");
        let unsigned =
            format!("{}.e30.", BASE64_URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"{algorithm:?}"}}"#)));
        assert!(!Token::parse(&unsigned).expect("the token is well-formed").is_signed_by(&key, &[algorithm]));
    }
}

/// The first line is the password that the user `u` sends.
pub(crate) fn htpasswd(text: &str) {
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().build().expect("a runtime"));
    let Some((password, file)) = text.split_once('\n') else { return };
    // bcrypt is a library's, and slow by design.
    if file.contains("$2") {
        return;
    }

    let users = Htpasswd::parse(file);
    let verify = |password: &str| {
        RUNTIME.block_on(users.verify(&Arc::new(Semaphore::new(1)), b"u", password.as_bytes()))
    };
    assert!(!(verify(password) && verify(&format!("{password}x"))), "a user has one password");
}

/// Reads `text` as a file, and its first line as a quoted field.
pub(crate) fn token_file(text: &str) {
    let _ = crate::token_file::parse_token_file(text);
    let name = text.lines().next().unwrap_or_default();
    let users = crate::token_file::parse_token_file(&format!("t,\"{}\",u", name.replace('"', "\"\"")));
    assert_eq!(users.expect("a quoted field may hold anything")["t"].name, name);
}
