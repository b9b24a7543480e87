//! The certificates that Ingresses and Gateways serve.

use std::collections::BTreeMap;

use anyhow::Result;
use client::{Client, Key, ListOptions, Object, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::node::ingress::default_certificate;
use wladm_host::pki::certificate::Certificate;
use wladm_host::terminal::excerpt;

use super::certificates::OVERDUE_DIVISOR;
use super::{Difference, Severity};

/// The annotation in which the ACME controller says why a Secret's renewal fails.
const ACME_ERROR: &str = defaults::key::ACME_ERROR;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServedCertificate {
    /// What serves it, such as `the Ingress shop/web`.
    pub user: String,
    /// With its namespace.
    pub secret: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub renewal_error: Option<String>,
}

/// Leaves out a missing or malformed certificate, which the ingress controller reports.
pub(super) async fn read(client: &Client, cluster: &ClusterRecord) -> Result<Vec<ServedCertificate>> {
    let gateways = Target {
        group: "gateway.networking.k8s.io".to_owned(),
        version: "v1".to_owned(),
        resource: "gateways".to_owned(),
        ..Target::default()
    };
    let crd = Target::of::<CustomResourceDefinition>().named("gateways.gateway.networking.k8s.io");
    let mut users = BTreeMap::new();
    for (kind, target) in [("Ingress", Target::of::<Ingress>()), ("Gateway", gateways)] {
        // The Gateway API's CRDs are optional.
        if kind == "Gateway" && client.get(&crd).await.is_err_and(|error| error.is_not_found()) {
            continue;
        }
        for item in &client.list(&target, &ListOptions::default()).await?.items {
            users.extend(secrets_of(kind, &serde_json::from_slice(item).unwrap_or_default()));
        }
    }
    if let Some((namespace, name)) = default_certificate(cluster).split_once('/') {
        users.insert(Key::new(namespace, name), "the default host".to_owned());
    }

    let read = |secret: &Secret| {
        let user = users.get(&secret.key())?.clone();
        let pem = String::from_utf8_lossy(&secret.data.as_ref()?.get("tls.crt")?.0);
        let Certificate { not_before, not_after, .. } = Certificate::parse_all(&pem).ok()?.swap_remove(0);
        let renewal_error =
            secret.metadata.annotations.as_ref().and_then(|all| Some(excerpt(all.get(ACME_ERROR)?)));
        Some(ServedCertificate {
            user,
            secret: secret.key().to_string(),
            not_before,
            not_after,
            renewal_error,
        })
    };
    let options = ListOptions { fields: "type=kubernetes.io/tls".to_owned(), ..ListOptions::default() };
    Ok(client.api::<Secret>().list("", &options).await?.iter().filter_map(read).collect())
}

/// The Secrets that an Ingress or a Gateway names, each with a phrase for that object.
pub(super) fn secrets_of(kind: &str, object: &Value) -> Vec<(Key, String)> {
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let [namespace, name] =
        ["namespace", "name"].map(|field| object["metadata"][field].as_str().unwrap_or_default());
    let of_gateway =
        items(&object["spec"]["listeners"]).into_iter().flat_map(|one| items(&one["tls"]["certificateRefs"]));
    let entry = |reference: Value| {
        let secret = reference["secretName"].as_str().or(reference["name"].as_str())?;
        Some((
            Key::new(reference["namespace"].as_str().unwrap_or(namespace), secret),
            format!("the {kind} {namespace}/{name}"),
        ))
    };
    of_gateway.chain(items(&object["spec"]["tls"])).filter_map(entry).collect()
}

impl ServedCertificate {
    /// Only the default certificate can make the cluster unhealthy. Any other is written by a namespace's editors.
    pub(super) fn difference(&self, cluster: &ClusterRecord, now: Timestamp) -> Option<Difference> {
        let problem = self.problem(now)?;
        let severity =
            if self.secret == default_certificate(cluster) { problem.severity } else { Severity::Drift };
        Some(Difference { severity, ..problem })
    }

    fn problem(&self, now: Timestamp) -> Option<Difference> {
        let Self { user, secret, not_before, not_after, renewal_error } = self;
        let is_expired = now > *not_after;
        let cause = format!(
            "the certificate of {user} {} at {not_after}",
            if is_expired { "expired" } else { "expires" }
        );
        let remedy = format!("replace the Secret {secret}");
        if let Some(why) = renewal_error {
            let remedy = format!("fix that cause, after which the renewal is retried, or {remedy}");
            return Some(Difference::fault(
                "RenewalFailing",
                format!("{cause}, and its renewal fails: {why}"),
                remedy,
            ));
        }
        if is_expired {
            return Some(Difference::fault("ServedCertificateExpired", cause, remedy));
        }
        let left = |from: Timestamp| not_after.duration_since(from).unsigned_abs();
        (left(now) < left(*not_before) / OVERDUE_DIVISOR)
            .then(|| Difference::drift("ServedCertificateExpiring", cause, remedy))
    }
}
