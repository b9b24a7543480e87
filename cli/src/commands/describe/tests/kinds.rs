//! The descriptions that kubectl lacks, which no comparison with it covers.

use serde_json::{Value, json};

use crate::commands::describe::text::PrefixWriter;
use crate::commands::describe::{certificates, policy, storage, volume};

/// A self-signed certificate for `CN=root` that ends in 2051.
const ROOT: &str = "-----BEGIN CERTIFICATE-----
MIIBNDCB56ADAgECAhQEmG27aJMH/5UtTH0LdVq65Kcg8TAFBgMrZXAwDzENMAsG
A1UEAwwEcm9vdDAgFw0yNzAxMDUxMjE1MjBaGA8yMDUxMDgyNzEyMTUyMFowDzEN
MAsGA1UEAwwEcm9vdDAqMAUGAytlcAMhAHl2c4PJ9jADizGtAVWqnFBLrJ+wMTOC
30BX+J0/R/Zwo1MwUTAdBgNVHQ4EFgQUUKB4PLIrI1RaqYVg/+z5gyy5IGQwHwYD
VR0jBBgwFoAUUKB4PLIrI1RaqYVg/+z5gyy5IGQwDwYDVR0TAQH/BAUwAwEB/zAF
BgMrZXADQQD/n5M5Aci0iamoJOmtOrmqXCDpBU9HiKG9COuahSkuLCPX7Cm9p9Ti
IREs5N3+1dcHcpapjb41GsunblxmVLIN
-----END CERTIFICATE-----
";

#[track_caller]
fn assert_shows(describe: fn(&mut PrefixWriter, &Value), object: &Value, parts: &[&str]) {
    let mut text = PrefixWriter::default();
    describe(&mut text, object);

    let text = text.unaligned();
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[test]
fn a_trust_bundle_lists_its_certificates_and_marks_invalid_ones() {
    let pem = format!(
        "{ROOT}-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n-----BEGIN CERTIFICATE-----\n"
    );
    let parts = ["Signer:\t<none>\n", "  CN=root\tCN=root\t", " 2051 ", "  <invalid>\n"];
    assert_shows(certificates::trust_bundle, &json!({"spec": {"trustBundle": pem}}), &parts);
}

#[test]
fn a_certificate_request_shows_its_state() {
    let mut request =
        json!({"spec": {"signerName": "a.test/s", "podName": "web", "maxExpirationSeconds": 86400}});
    let pending = ["Pod:\tweb\n", "Max Duration:\t24h\n", "Status:\tPending\nCertificate Chain:\t<none>\n"];
    assert_shows(certificates::pod_certificate_request, &request, &pending);

    let conditions = json!([{"type": "Issued", "status": "True"}]);
    request["status"] =
        json!({"conditions": conditions, "certificateChain": ROOT, "notAfter": "2030-06-01T00:00:00Z"});
    assert_shows(
        certificates::pod_certificate_request,
        &request,
        &["Status:\tIssued\nNot After:\t", "CN=root"],
    );
}

#[test]
fn a_taint_rule_tells_an_absent_selector_from_an_empty_one() {
    let mut rule = json!({"spec": {"taint": {"key": "hot", "effect": "NoExecute"}}});
    assert_shows(policy::device_taint_rule, &rule, &["(selects no device)\nTaint:\thot:NoExecute\n"]);

    rule["spec"]["deviceSelector"] = json!({});
    assert_shows(policy::device_taint_rule, &rule, &["  Driver:\t<any>\n  Pool:\t<any>\n  Device:\t<any>\n"]);
}

#[test]
fn a_migration_shows_its_resource_and_state() {
    let conditions = json!([{"type": "Running", "status": "False"}, {"type": "Succeeded", "status": "True"}]);
    for (group, expected) in [("", "Resource:\tthings\n"), ("a.test", "Resource:\tthings.a.test\n")] {
        let resource = json!({"group": group, "resource": "things"});
        let migration = json!({"spec": {"resource": resource}, "status": {"conditions": conditions}});
        assert_shows(storage::version_migration, &migration, &[expected, "Status:\tSucceeded\n"]);
    }
}

#[test]
fn a_projected_volume_names_its_trust_bundles_and_certificates() {
    let sources = json!([
        {"clusterTrustBundle": {"signerName": "a.test/s", "labelSelector": {"matchLabels": {"live": "yes"}}}},
        {"podCertificate": {"signerName": "a.test/s", "keyType": "ED25519"}},
    ]);
    let parts =
        ["ClusterTrustBundleSigner:\ta.test/s\n", "LabelSelector:\tlive=yes\n", "KeyType:\tED25519\n"];
    assert_shows(
        |text, holder| volume::source(text, holder, false),
        &json!({"projected": {"sources": sources}}),
        &parts,
    );
}
