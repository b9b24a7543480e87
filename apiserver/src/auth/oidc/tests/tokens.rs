//! Token verification, against an issuer on loopback.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::routing::get;
use axum::{Json, Router};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::{FutureExt, join};
use http::StatusCode;
use process::Drain;
use process::jwt::SigningKey;
use process::server::Server;
use rcgen::KeyPair;
use serde_json::json;
use tokio::sync::Mutex;

use crate::auth::keys::Verifier;
use crate::auth::oidc::*;

/// Longer than any test takes.
const LONG: Duration = Duration::from_secs(3600);

/// An issuer, and what the API server knows of it.
struct Provider {
    url: String,
    /// The published keys. Requests fail on `None`, and hang while the test holds the lock.
    keys: Arc<Mutex<Option<Vec<Value>>>>,
    fetches: Arc<AtomicUsize>,
    jwt: Jwt,
    issuers: Issuers,
}

impl Provider {
    async fn start(min_fetch_interval: Duration) -> Self {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let tls = process::tls::server_config(certificate.as_bytes(), key.as_bytes(), None).unwrap();
        let server = Server::bind("127.0.0.1:0".parse().unwrap()).await.unwrap().with_tls(tls);
        let url = format!("https://{}", server.address().unwrap());

        let (keys, fetches) = (Arc::new(Mutex::new(None)), Arc::new(AtomicUsize::new(0)));
        let (published, count) = (keys.clone(), fetches.clone());
        let publish = async move || {
            count.fetch_add(1, Ordering::Relaxed);
            let keys: Option<Vec<Value>> = published.lock().await.clone();
            keys.map(|keys| Json(json!({"keys": keys}))).ok_or(StatusCode::BAD_GATEWAY)
        };
        let about = Json(json!({"issuer": url, "jwks_uri": format!("{url}/keys")}));
        let router = Router::new()
            .route("/.well-known/openid-configuration", get(async || about))
            .route("/keys", get(publish));
        tokio::spawn(server.run(router, Drain::new()));

        let jwt: Jwt = serde_json::from_value(json!({
            "issuer": {"url": url, "audiences": ["shop"], "certificateAuthority": certificate},
            "claimMappings": {"username": {"claim": "sub", "prefix": ""}},
        }))
        .unwrap();
        let mut built = build(std::slice::from_ref(&jwt), &ALGORITHMS).unwrap();
        Arc::get_mut(&mut built[0].keys).unwrap().min_fetch_interval = min_fetch_interval;
        let issuers = ArcSwap::from_pointee(built);
        let issuers = Issuers {
            issuers,
            text: String::new(),
            anonymous: None,
            rejection_log: OncePerSecond::default(),
        };
        Self { url, keys, fetches, jwt, issuers }
    }

    async fn publish(&self, keys: &[(&str, &KeyPair)]) {
        let jwk = |(id, pair): &(&str, &KeyPair)| {
            let mut jwk = Verifier::from_pem(pair.public_key_pem().as_bytes()).unwrap().remove(0).jwk;
            jwk["kid"] = (*id).into();
            jwk
        };
        let of_the_future =
            json!({"kty": "EC", "crv": "P-1024", "alg": "ES9", "kid": "new", "x": "", "y": ""});
        *self.keys.lock().await = Some([of_the_future].into_iter().chain(keys.iter().map(jwk)).collect());
    }

    /// Valid claims, overridden by `others`.
    fn claims(&self, others: Value) -> Value {
        let mut claims = json!({"iss": self.url, "aud": "shop", "sub": "ann", "exp": now() + 60});
        claims.as_object_mut().unwrap().extend(others.as_object().unwrap().clone());
        claims
    }

    fn token(&self, id: Option<&str>, pair: &KeyPair) -> String {
        signed(id, pair, &self.claims(json!({})))
    }

    /// The user's name.
    async fn login(&self, token: &str) -> Result<String, String> {
        self.issuers.user(token).await.expect("the issuer is known").map(|user| user.name)
    }

    fn fetches(&self) -> usize {
        self.fetches.load(Ordering::Relaxed)
    }
}

fn signed(id: Option<&str>, pair: &KeyPair, claims: &Value) -> String {
    SigningKey::for_service_accounts(pair.serialize_pem().as_bytes()).unwrap().token(id, claims).unwrap()
}

fn pair() -> KeyPair {
    KeyPair::generate().unwrap()
}

#[tokio::test]
async fn only_valid_tokens_are_accepted() {
    let (own, foreign) = (pair(), pair());
    let provider = Provider::start(Duration::ZERO).await;
    provider.publish(&[("a", &own)]).await;

    for (others, rejection) in [
        (json!({"aud": "bank"}), Some("expected audience")),
        (json!({"aud": null}), Some("expected audience")),
        (json!({"aud": ["shop", 1]}), Some("expected audience")),
        (json!({"exp": now() - 2}), Some("token is expired")),
        (json!({"exp": null}), Some("claim exp is missing")),
        (json!({"exp": "never"}), Some("claim exp is not a number")),
        (json!({"iat": true}), Some("claim iat is not a number")),
        (json!({"nbf": "tomorrow"}), Some("claim nbf is not a number")),
        (json!({"nbf": "NaN"}), Some("claim nbf is not a number")),
        (json!({"nbf": [1]}), Some("claim nbf is not a number")),
        (json!({"nbf": "99999999999"}), Some("not before")),
        (json!({"nbf": now() + CLOCK_SKEW_SECONDS + 60}), Some("not before")),
        (json!({"nbf": now() + CLOCK_SKEW_SECONDS - 60}), None),
        (json!({"aud": ["bank", "shop"]}), None),
    ] {
        let found = provider.login(&signed(Some("a"), &own, &provider.claims(others.clone()))).await;
        match rejection {
            None => assert_eq!(found.unwrap(), "ann", "{others}"),
            Some(why) => assert!(found.as_ref().unwrap_err().contains(why), "{others}: {found:?}"),
        }
    }
    assert_eq!(provider.fetches(), 1, "only signatures need keys");
    let other_issuer = signed(Some("a"), &own, &provider.claims(json!({"iss": "https://other"})));
    assert!(provider.issuers.user(&other_issuer).await.is_none());

    let good = provider.token(Some("a"), &own);
    let (head, rest) = good.split_once('.').unwrap();
    let (_, signature) = rest.split_once('.').unwrap();
    let encoded = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let admin = encoded(&provider.claims(json!({"sub": "admin"})));
    let none = encoded(&json!({"alg": "none", "typ": "JWT"}));
    let by_secret = |secret: &[u8]| {
        SigningKey::new(Algorithm::HS256, secret)
            .unwrap()
            .token(Some("a"), &provider.claims(json!({})))
            .unwrap()
    };
    for (what, token) in [
        ("other claims", format!("{head}.{admin}.{signature}")),
        ("no signature", format!("{head}.{admin}.")),
        ("algorithm none", format!("{none}.{admin}.")),
        ("another key", provider.token(Some("a"), &foreign)),
        ("another key without a name", provider.token(None, &foreign)),
        ("unknown key", provider.token(Some("b"), &own)),
        ("public key as a secret", by_secret(own.public_key_pem().as_bytes())),
        ("public key as a secret, raw", by_secret(own.public_key_raw())),
    ] {
        assert!(provider.issuers.user(&token).await.is_none_or(|user| user.is_err()), "{what}");
    }
    assert_eq!(provider.login(&good).await.unwrap(), "ann");
}

#[tokio::test]
async fn keys_may_change() {
    let provider = Provider::start(Duration::ZERO).await;
    // With a new name, under the old one, and when tokens name none.
    for (published, named) in [("a", Some("a")), ("b", Some("b")), ("b", Some("b")), ("c", None), ("c", None)]
    {
        let key = pair();
        provider.publish(&[(published, &key)]).await;
        assert_eq!(provider.login(&provider.token(named, &key)).await.unwrap(), "ann");
    }
    assert_eq!(provider.fetches(), 5);
}

#[tokio::test]
async fn an_issuer_may_fail_for_a_while() {
    let key = pair();
    for (min_fetch_interval, recovers) in [(Duration::ZERO, true), (LONG, false)] {
        let provider = Provider::start(min_fetch_interval).await;
        let token = provider.token(None, &key);
        assert!(provider.login(&token).await.unwrap_err().contains("502 Bad Gateway"));
        provider.publish(&[("a", &key)]).await;
        assert_eq!(provider.login(&token).await.is_ok(), recovers);
        assert_eq!(provider.fetches(), if recovers { 2 } else { 1 });

        // Cached keys survive a failed fetch.
        *provider.keys.lock().await = None;
        assert!(provider.login(&provider.token(None, &pair())).await.is_err());
        assert_eq!(provider.login(&token).await.is_ok(), recovers);
    }
}

#[tokio::test]
async fn all_wait_for_one_fetch_that_nobody_can_cancel() {
    let key = pair();
    let provider = Provider::start(LONG).await;
    provider.publish(&[("a", &key)]).await;
    let hanging = provider.keys.lock().await;
    let forged = provider.token(Some("b"), &key);
    assert!(provider.login(&forged).now_or_never().is_none(), "its sender hangs up");
    let good = provider.token(Some("a"), &key);
    let (one, other, ()) = join!(provider.login(&good), provider.login(&good), async move { drop(hanging) });
    assert_eq!((one.unwrap(), other.unwrap()), ("ann".to_owned(), "ann".to_owned()));
    assert_eq!(provider.fetches(), 1);
}

#[tokio::test]
async fn rejections_are_logged_with_a_rate_limit() {
    let (mut log, writer) = UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    let lines = tracing_subscriber::fmt().with_writer(std::sync::Mutex::new(writer)).finish();
    let _guard = tracing::subscriber::set_default(lines);
    let provider = Provider::start(Duration::ZERO).await;
    let old = signed(None, &pair(), &provider.claims(json!({"exp": 1})));
    for _ in 0..100 {
        provider.login(&old).await.unwrap_err();
    }
    let mut text = vec![0; 1 << 16];
    let length = log.read(&mut text).unwrap();
    let text = String::from_utf8_lossy(&text[..length]);
    let last_logged = text.matches("token is expired").count();
    assert!((1..50).contains(&last_logged) && text.contains(&provider.url) && !text.contains(&old), "{text}");
}

#[test]
fn a_token_is_expired_from_the_start_of_its_exp_second() {
    assert!(check_times(&json!({"exp": 100}), 99).is_ok());
    assert!(check_times(&json!({"exp": 100}), 100).is_err());
}

#[tokio::test]
async fn a_reload_waits_for_new_issuers_only() {
    let key = pair();
    let old = Provider::start(LONG).await;
    let new = Provider::start(LONG).await;
    old.publish(&[("a", &key)]).await;
    let reload = async |jwt: Jwt| old.issuers.replace(build(&[jwt], &ALGORITHMS).unwrap()).await;
    let token = old.token(None, &key);

    let mut wrong_url = old.jwt.clone();
    wrong_url.issuer.url += "/typo";
    let mut wrong_ca = old.jwt.clone();
    wrong_ca.issuer.certificate_authority.clone_from(&new.jwt.issuer.certificate_authority);
    for jwt in [wrong_url, wrong_ca, new.jwt.clone()] {
        reload(jwt).await.unwrap_err();
        assert_eq!(old.login(&token).await.unwrap(), "ann");
    }

    *old.keys.lock().await = None;
    let mut prefixed = old.jwt.clone();
    prefixed.claim_mappings.username.prefix = Some("id:".to_owned());
    reload(prefixed).await.unwrap();
    assert_eq!(old.login(&token).await.unwrap(), "id:ann");

    new.publish(&[("a", &key)]).await;
    reload(new.jwt.clone()).await.unwrap();
    assert_eq!(old.login(&new.token(None, &key)).await.unwrap(), "ann");
    assert!(old.issuers.user(&token).await.is_none());
}
