//! Constraints and lists that the recording lacks. nginx 1.22 gives the same verdicts, except where a comment says so.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    CrlDistributionPoint, CrlIssuingDistributionPoint, CrlScope, CustomExtension, DistinguishedName, DnType,
    DnValue, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose,
};

use super::*;

type Ca = CertifiedIssuer<'static, KeyPair>;

const PERMITTED: u8 = 0xA0;
const EXCLUDED: u8 = 0xA1;
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const DIRECTORY: u8 = 0xA4;

/// Nests the content in elements with these tags, the outermost first.
fn der(tags: &[u8], content: impl AsRef<[u8]>) -> Vec<u8> {
    let wrap = |inner: Vec<u8>, tag: &u8| [vec![*tag, u8::try_from(inner.len()).unwrap()], inner].concat();
    tags.iter().rev().fold(content.as_ref().to_vec(), wrap)
}

fn critical(oid: &[u64], content: Vec<u8>) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(oid, content);
    extension.set_criticality(true);
    extension
}

/// The subject is written as `O=Shop/CN=a/E=a@b`.
fn params(subject: &str, extension: Option<CustomExtension>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for (kind, value) in subject.split('/').map(|part| part.split_once('=').unwrap()) {
        let kind = match kind {
            "O" => DnType::OrganizationName,
            "CN" => DnType::CommonName,
            _ => DnType::from_oid(&[1, 2, 840, 113_549, 1, 9, 1]),
        };
        params.distinguished_name.push(kind, value);
    }
    params.custom_extensions.extend(extension);
    params
}

fn ca_params(subject: &str, extension: Option<CustomExtension>) -> CertificateParams {
    let mut params = params(subject, extension);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn root(params: CertificateParams) -> Ca {
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn below(issuer: &Ca, params: CertificateParams) -> Ca {
    CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), issuer).unwrap()
}

fn verdict(cas: &str, crl: Option<&str>, chain: &[&Ca]) -> Result<(), Defect> {
    let authority = Authority::from_pem(cas.as_bytes(), crl.map(str::as_bytes)).unwrap();
    let trust = Trust { authorities: vec![authority.into()], max_intermediates: 2, needs_root: true };
    trust.verify(&Vec::from_iter(chain.iter().map(|link| link.der().clone())), NOW).map(drop)
}

#[test]
fn a_ca_vouches_only_for_the_names_of_its_constraints() {
    const OUTSIDE: Result<(), Defect> = Err(Defect::NameNotPermitted);
    let subtree = |list, form, base: &str| der(&[0x30, list, 0x30, form], base);
    let organization = [der(&[6], [0x55, 4, 10]), der(&[0x13], "shop")].concat();
    let shop = || der(&[0x30, PERMITTED, 0x30, DIRECTORY, 0x30, 0x31, 0x30], &organization);
    let with_maximum = der(&[0x30, PERMITTED, 0x30], [der(&[DNS], "ok.test"), der(&[0x81], [1])].concat());

    let root = root(ca_params("CN=root", None));
    for (constraints, subject, alternative, expected) in [
        (subtree(PERMITTED, DNS, "ok.test"), "CN=a.ok.test", None, Ok(())),
        (subtree(PERMITTED, DNS, "ok.test"), "CN=alice", None, Ok(())),
        (subtree(PERMITTED, DNS, "ok.test"), "CN=admin.bad.test", None, OUTSIDE),
        (subtree(EXCLUDED, DNS, "bad.test"), "CN=a.bad.test", None, Err(Defect::NameExcluded)),
        (subtree(PERMITTED, EMAIL, "ok.test"), "CN=a", Some((EMAIL, "a@ok.test")), Ok(())),
        (subtree(PERMITTED, EMAIL, "ok.test"), "CN=a/E=boss@bad.test", None, OUTSIDE),
        (subtree(PERMITTED, URI, "ok.test"), "CN=a", Some((URI, "spiffe://ok.test/a")), Ok(())),
        (subtree(PERMITTED, URI, "ok.test"), "CN=a", Some((URI, "spiffe://bad.test/a")), OUTSIDE),
        (shop(), "O=Shop/CN=a", None, Ok(())),
        (shop(), "O=Bank/CN=a", None, OUTSIDE),
        (with_maximum, "CN=a.ok.test", None, Err(Defect::Rejected)),
    ] {
        let ca = below(&root, ca_params("CN=ca", Some(critical(&[2, 5, 29, 30], constraints))));
        let names = alternative.map(|(form, name)| critical(&[2, 5, 29, 17], der(&[0x30, form], name)));
        let client = below(&ca, params(subject, names));
        assert_eq!(verdict(&root.pem(), None, &[&client, &ca]), expected, "{subject} {alternative:?}");
    }
}

#[test]
fn extensions_decide_whether_a_certificate_is_a_clients() {
    const NETSCAPE_TYPE: &[u64] = &[2, 16, 840, 1, 113_730, 1, 1];
    let root = root(ca_params("CN=root", None));
    for (oid, content, expected) in [
        (NETSCAPE_TYPE, der(&[3], [7, 0x80]), Ok(())),
        (NETSCAPE_TYPE, der(&[3], [6, 0x40]), Err(Defect::WrongPurpose)),
        (&[2, 5, 29, 32], der(&[0x30, 0x30, 6], [42, 3]), Ok(())),
        // nginx ignores that a policy is required.
        (&[2, 5, 29, 36], der(&[0x30, 0x80], [0]), Err(Defect::CriticalExtension)),
    ] {
        let client = below(&root, params("CN=a", Some(critical(oid, content))));
        assert_eq!(verdict(&root.pem(), None, &[&client]), expected, "{oid:?}");
    }
}

#[test]
fn a_ca_stays_the_same_with_another_key_or_spelling() {
    let mut own = ca_params("CN=Shop CA", None);
    own.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let root = root(own.clone());

    let renewed = below(&root, own.clone());
    let mut of_renewed = params("CN=a", None);
    of_renewed.use_authority_key_identifier_extension = true;
    assert_eq!(verdict(&root.pem(), None, &[&below(&renewed, of_renewed), &renewed]), Ok(()));

    own.distinguished_name.push(DnType::CommonName, DnValue::PrintableString("shop  ca".try_into().unwrap()));
    let respelled = own.self_signed(root.key()).unwrap();
    assert_eq!(verdict(&respelled.pem(), None, &[&below(&root, params("CN=a", None))]), Ok(()));
}

#[test]
fn a_list_counts_only_within_its_scope_and_from_a_signer_of_lists() {
    let mut own = ca_params("CN=root", None);
    let root = root(own.clone());
    let point = |uri: &str| CrlDistributionPoint { uris: vec![uri.to_owned()] };
    let list = |scope| {
        let params = CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2000, 1, 1),
            next_update: rcgen::date_time_ymd(4000, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: Some(CrlIssuingDistributionPoint {
                distribution_point: point("http://ca.test/1"),
                scope,
            }),
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&root).unwrap().pem().unwrap()
    };
    let client = |uri| {
        let mut params = params("CN=a", None);
        params.crl_distribution_points = vec![point(uri)];
        below(&root, params)
    };

    // These are RFC 5280's verdicts. nginx also wants a list whose scope has the root.
    for (scope, uri, expected) in [
        (None, "http://ca.test/1", Ok(())),
        (None, "http://ca.test/2", Err(Defect::NoCrl)),
        (Some(CrlScope::UserCertsOnly), "http://ca.test/1", Ok(())),
        (Some(CrlScope::CaCertsOnly), "http://ca.test/1", Err(Defect::NoCrl)),
    ] {
        assert_eq!(verdict(&root.pem(), Some(&list(scope)), &[&client(uri)]), expected, "{scope:?} {uri}");
    }

    own.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let restricted = own.self_signed(root.key()).unwrap().pem();
    assert_eq!(verdict(&restricted, Some(&list(None)), &[&client("http://ca.test/1")]), Err(Defect::NoCrl));
}
