//! The certificate for hosts that have no other, as ingress-nginx's `GetFakeSSLCert`.

use std::sync::LazyLock;

use rcgen::{CertificateParams, DnType, KeyPair};

use crate::table::Certificate;

/// With ingress-nginx's defaults it has that controller's names, by which probes recognise a missing certificate.
pub(super) fn certificate(has_nginx_defaults: bool) -> Option<Certificate> {
    static OWN: LazyLock<Option<Certificate>> = LazyLock::new(|| generate("ingress.invalid", &[]));
    static NGINX: LazyLock<Option<Certificate>> = LazyLock::new(|| {
        let subject = [
            (DnType::OrganizationName, "Acme Co"),
            (DnType::CommonName, "Kubernetes Ingress Controller Fake Certificate"),
        ];
        generate("ingress.local", &subject)
    });

    if has_nginx_defaults { NGINX.clone() } else { OWN.clone() }
}

fn generate(host: &str, subject: &[(DnType, &str)]) -> Option<Certificate> {
    let mut params = CertificateParams::new([host.to_owned()]).ok()?;
    for (attribute, value) in subject {
        params.distinguished_name.push(attribute.clone(), *value);
    }

    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
    let pem = params.self_signed(&key).ok()?.pem();
    Certificate::from_pem(pem.as_bytes(), key.serialize_pem().as_bytes()).ok()
}
