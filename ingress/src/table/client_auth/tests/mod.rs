//! Chains and names against a recording of nginx.

mod generated;

use super::*;

const RECORDED: &str = include_str!("recorded.txt");
/// The time of the recording.
const NOW: i64 = 1_799_166_083;
const DAY: i64 = 86_400;

fn section(name: &str) -> &'static str {
    RECORDED.split("\n== ").find_map(|section| section.strip_prefix(name)?.strip_prefix('\n')).unwrap()
}

fn trust(cas: &[&str], crl: Option<&str>, max_intermediates: usize) -> Trust {
    let cas: String = cas.iter().map(|name| section(name)).collect();
    let authority = Authority::from_pem(cas.as_bytes(), crl.map(|name| section(name).as_bytes())).unwrap();
    Trust { authorities: vec![authority.into()], max_intermediates, needs_root: true }
}

fn verify(trust: &Trust, client: &str, now: i64) -> Result<i64, Defect> {
    trust.verify(&process::tls::certificates(section(&format!("client {client}")).as_bytes()).unwrap(), now)
}

#[test]
fn chains_and_names_are_read_as_by_nginx() {
    let servers = [
        ("plain", trust(&["root"], None, 1)),
        ("deep", trust(&["root"], None, 2)),
        ("crl", trust(&["root"], Some("crl"), 1)),
        ("old-crl", trust(&["root"], Some("old-crl"), 1)),
        ("bundle", trust(&["root", "intermediate"], None, 1)),
        ("intermediate", trust(&["intermediate"], None, 1)),
        ("pinned", trust(&["client self-signed"], None, 1)),
    ];

    for text in RECORDED.split("\n== ").filter_map(|section| section.strip_prefix("client ")) {
        let name = text.lines().next().unwrap();
        let field = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
        let admitting = servers.iter().filter(|(_, trust)| verify(trust, name, NOW).is_ok());
        let admitting = Vec::from_iter(admitting.map(|(server, _)| *server)).join(" ");
        assert_eq!(admitting, field("admitted: ").unwrap().replace("nowhere", ""), "{name}");

        let identity = Identity::of(&process::tls::certificates(text.as_bytes()).unwrap()[0]).unwrap();
        let [subject, issuer, escaped] =
            [&identity.subject, &identity.issuer, &identity.certificate].map(|value| value.to_str().unwrap());
        let headers = match verify(&servers[0].1, name, NOW) {
            Ok(_) => format!("SUCCESS|{subject}|{issuer}"),
            Err(defect) if defect.is_untrusted() => format!("FAILED:{}|{subject}|{issuer}", defect.text()),
            Err(_) => "rejected".to_owned(),
        };
        assert_eq!(headers, field("headers: ").unwrap(), "{name}");
        assert_eq!(escaped, field("escaped: ").unwrap_or(escaped), "{name}");
    }
}

#[test]
fn a_verdict_ends_with_the_certificate_or_the_list() {
    for (crl, days, defect) in [(None, 365, Defect::Expired), (Some("crl"), 30, Defect::CrlExpired)] {
        let trust = trust(&["root"], crl, 1);
        let until = verify(&trust, "alice", NOW).unwrap();
        assert_eq!((until - NOW + DAY / 2) / DAY, days);
        assert_eq!(verify(&trust, "alice", until + 1), Err(defect));
        assert_eq!(verify(&trust, "alice", NOW - DAY), Err(Defect::NotYetValid));
    }
}

#[test]
fn a_gateway_trusts_an_intermediate_and_any_of_its_lists_revokes() {
    let partial = Trust { needs_root: false, ..trust(&["intermediate"], None, 1) };
    assert!(verify(&partial, "depth-1-alone", NOW).is_ok());
    assert_eq!(verify(&partial, "alice", NOW), Err(Defect::UnknownIssuer));

    let mut both = trust(&["root"], None, 1);
    both.authorities.extend(trust(&["root"], Some("crl"), 1).authorities);
    assert_eq!(verify(&both, "revoked", NOW), Err(Defect::Revoked));
}
