//! Kubernetes 1.37 on a lab that `deploy/test` has raised from 1.36.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rcgen::{BasicConstraints, CertificateParams, CertificateSigningRequestParams, IsCa, Issuer, KeyPair};
use serde_json::{Value, json};
use windlass_tests::lab::{Lab, eventually, expect, rejected};

const SIGNER: &str = "example.com/releases";

#[test]
fn every_node_serves_the_raised_release_and_it_cannot_be_lowered() -> Result<()> {
    let lab = Lab::open()?;
    let versions = lab.kubectl("get nodes -o jsonpath={.items[*].status.nodeInfo.kubeletVersion}")?;
    ensure!(versions.split(' ').all(|version| version.starts_with("v1.37.")), "{versions}");
    eventually("the nodes' metrics", || lab.kubectl("get --raw /apis/metrics.k8s.io/v1/nodes/cp1"))?;

    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "{apiVersion: wladm/v1, kind: ClusterConfig, kubernetesVersion: 1.36}")?;
    let config = file.path().display();
    rejected(
        lab.wladm_on("cp1", &format!("config apply {config}")),
        &["cannot go back", "_raise.backup on cp1"],
    )
}

#[test]
fn a_pod_gets_a_trust_bundle_and_a_certificate_for_its_own_key() -> Result<()> {
    let lab = Lab::open()?;
    let namespace = "pod-certificates";
    lab.namespace(namespace)?;
    let ca = Ca::new()?;
    ca.publish(&lab)?;

    let sources = json!([
        {"clusterTrustBundle": {"signerName": SIGNER, "labelSelector": {}, "path": "ca.pem"}},
        {"podCertificate": {"signerName": SIGNER, "keyType": "ECDSAP256", "keyPath": "key.pem", "certificateChainPath": "chain.pem"}},
    ]);
    let container = json!({"name": "c", "image": "busybox:1", "command": ["sleep", "3600"],
        "volumeMounts": [{"name": "tls", "mountPath": "/tls"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
        "terminationGracePeriodSeconds": 1, "containers": [container],
        "volumes": [{"name": "tls", "projected": {"sources": sources}}]}});
    lab.apply(namespace, &pod.to_string())?;

    let request = eventually("the kubelet's request", || {
        let requests = lab.get(&format!("-n {namespace} podcertificaterequests"))?;
        requests["items"].get(0).cloned().context("there is none")
    })?;
    let (status, public_key) = ca.sign(&request)?;
    let name = request["metadata"]["name"].as_str().context("the request has no name")?;
    let patch = json!({ "status": status }).to_string();
    let target = format!("podcertificaterequest/{name}");
    lab.kubectl_with(
        &["-n", namespace, "patch", &target, "--subresource=status", "--type=merge", "-p", &patch],
        "",
    )?;

    let read = |file: &str| lab.kubectl(&format!("-n {namespace} exec p -- cat /tls/{file}"));
    lab.kubectl(&format!("-n {namespace} wait pod/p --for=condition=Ready --timeout=120s"))?;
    expect(read("chain.pem")?.trim(), status["certificateChain"].as_str().unwrap_or_default().trim())?;
    expect(read("ca.pem")?.trim(), ca.pem.trim())?;
    ensure!(KeyPair::from_pem(&read("key.pem")?)?.public_key_raw() == public_key, "the pod has another key");

    let next = Ca::new()?;
    next.publish(&lab)?;
    eventually("the changed bundle", || expect(read("ca.pem")?.trim(), next.pem.trim()))?;
    lab.kubectl(&format!("delete namespace {namespace} --wait=false")).map(drop)
}

#[test]
fn a_migration_prunes_the_old_stored_version_of_a_crd() -> Result<()> {
    let lab = Lab::open()?;
    let name = "kites.releases.example.com";
    let crd = |storage: &str| {
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let versions = ["v1", "v2"]
            .map(|name| json!({"name": name, "served": true, "storage": name == storage, "schema": schema}));
        let spec = json!({"group": "releases.example.com", "scope": "Cluster", "names": {"plural": "kites", "kind": "Kite"}, "versions": versions});
        json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name}, "spec": spec})
    };
    let stored_versions = || lab.kubectl(&format!("get crd {name} -o jsonpath={{.status.storedVersions}}"));
    let revision = || lab.kubectl(&format!("get {name} a -o jsonpath={{.metadata.resourceVersion}}"));
    let clean_up =
        || lab.kubectl(&format!("delete --ignore-not-found crd/{name} storageversionmigration/kites"));

    clean_up()?;
    lab.apply("default", &crd("v1").to_string())?;
    eventually("the kind", || {
        lab.apply("default", "{apiVersion: releases.example.com/v1, kind: Kite, metadata: {name: a}}")
    })?;
    let before = revision()?;
    lab.apply("default", &crd("v2").to_string())?;
    expect(&stored_versions()?, r#"["v1","v2"]"#)?;

    let migration =
        "{apiVersion: storagemigration.k8s.io/v1, kind: StorageVersionMigration, metadata: {name: kites},
        spec: {resource: {group: releases.example.com, resource: kites}}}";
    lab.apply("default", migration)?;
    lab.kubectl("wait storageversionmigration/kites --for=condition=Succeeded --timeout=120s")?;
    eventually("the pruned version", || expect(&stored_versions()?, r#"["v2"]"#))?;
    ensure!(revision()? != before, "the object was not rewritten");
    clean_up().map(drop)
}

/// The CA of [`SIGNER`].
struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Ca {
    fn new() -> Result<Self> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Ok(Self { pem: params.self_signed(&key)?.pem(), issuer: Issuer::new(params, key) })
    }

    fn publish(&self, lab: &Lab) -> Result<()> {
        let bundle = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
            "metadata": {"name": "example.com:releases:ca"}, "spec": {"signerName": SIGNER, "trustBundle": self.pem}});
        lab.apply("default", &bundle.to_string()).map(drop)
    }

    /// The status that issues a certificate for two hours, and the public key in the request.
    fn sign(&self, request: &Value) -> Result<(Value, Vec<u8>)> {
        let stub: ByteString = serde_json::from_value(request["spec"]["stubPKCS10Request"].clone())?;
        let mut stub = CertificateSigningRequestParams::from_der(&stub.0.into())?;

        let start = Timestamp::from_second(Timestamp::now().as_second())?;
        stub.params.not_before =
            rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(start.as_second().try_into()?);
        stub.params.not_after = stub.params.not_before + Duration::from_hours(2);

        let after = |hours| (start + SignedDuration::from_hours(hours)).to_string();
        let issued = json!({"type": "Issued", "status": "True", "reason": "Signed", "message": "", "lastTransitionTime": after(0)});
        let status = json!({"conditions": [issued], "certificateChain": stub.signed_by(&self.issuer)?.pem(),
            "notBefore": after(0), "beginRefreshAt": after(1), "notAfter": after(2)});
        Ok((status, rcgen::PublicKeyData::der_bytes(&stub.public_key).to_vec()))
    }
}
