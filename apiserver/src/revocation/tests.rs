//! Tests of certificate revocation.

use axum::body::Body;
use axum::response::Response;
use futures_util::{FutureExt, stream};
use http_body_util::BodyExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use rcgen::{CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::CertificateDer;

use super::*;

/// A certificate that is valid from the start of 2030.
fn certificate(user: &str, serial_bytes: usize, is_ca: IsCa, seconds: u64) -> CertificateDer<'static> {
    let (mut params, start) = (CertificateParams::default(), date_time_ymd(2030, 1, 1));
    params.distinguished_name.push(DnType::CommonName, user);
    (params.not_before, params.not_after) = (start, start + Duration::from_secs(seconds));
    (params.serial_number, params.is_ca) = (Some(vec![0x40; serial_bytes].into()), is_ca);
    params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
}

/// Revokes alice's certificates up to `time`, after a malformed entry.
fn list(time: &str) -> RevocationList {
    let entry = format!(r#"{{"version": 1, "user": "alice", "time": "2030-01-{time}Z"}}"#);
    let data = [("a", "{"), ("b", &entry)].map(|(key, value)| (key.to_owned(), ByteString(value.into())));
    RevocationList::parse(&Secret { data: Some(data.into()), ..Secret::default() })
}

#[test]
fn an_entry_covers_what_each_signer_issued_until_its_time() {
    for (serial_bytes, is_ca, seconds, issued, before) in [
        (16, IsCa::NoCa, 90_000, "02T00:00:00", Some("01T23:59:59")),
        (16, IsCa::ExplicitNoCa, 90_000, "01T00:05:00", Some("01T00:04:59")),
        (16, IsCa::ExplicitNoCa, 60, "01T00:00:00", None),
        (20, IsCa::NoCa, 90_000, "01T00:00:00", None),
    ] {
        let leaf = certificate("alice", serial_bytes, is_ca, seconds);
        assert!(list(issued).contains(&leaf), "{issued}");
        assert!(before.is_none_or(|before| !list(before).contains(&leaf)), "{issued}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_health_checks_pass_before_the_list_is_loaded() {
    let (revocations, leaf) = (Revocations::new(true), certificate("alice", 20, IsCa::NoCa, 60));
    let code = async |path| revocations.check("alice", &leaf, path).await.err().map(|error| error.code());
    assert_eq!([code("/api").await, code("/readyz").await], [Some(503), None]);
    revocations.replace(list("09T00:00:00"));
    assert_eq!([code("/api").await, code("/readyz").await], [Some(401); 2]);
}

#[test]
fn a_kubelet_that_sends_the_certificate_admits_a_revoked_users_new_one() {
    let revocations = Revocations::new(false);
    revocations.replace(list("01T12:00:00"));
    let [old, new] =
        [20, 16].map(|serial| BASE64_STANDARD.encode(certificate("alice", serial, IsCa::NoCa, 90_000)));
    let covers = |sent| revocations.covers_kubelet_client("alice", sent);
    assert_eq!([Some(&*old), Some(&*new), Some("!"), None].map(covers), [true, false, true, true]);
}

#[test]
fn a_revocation_ends_the_streams_of_that_user_alone() {
    let revocations = Revocations::new(false);
    let [mut alice, mut bob] = ["alice", "bob"].map(|user| {
        let certificates = [certificate(user, 20, IsCa::NoCa, 60)].into();
        let peer = Peer { address: ([127, 0, 0, 1], 1).into(), certificates };
        let idle = Body::from_stream(stream::pending::<std::io::Result<Vec<u8>>>());
        Subscription::guard(revocations.subscribe(Some(&peer)), Response::new(idle)).into_body()
    });
    assert!(alice.frame().now_or_never().is_none());
    revocations.replace(list("09T00:00:00"));
    assert!(matches!(alice.frame().now_or_never(), Some(Some(Err(_)))));
    assert!(bob.frame().now_or_never().is_none());
}
