//! The annotations that select an IngressClass, and those on it.

use crate::metadata::Annotated;
use crate::values::{is_dns_name, items};

/// The controller name in IngressClasses and GatewayClasses.
pub const CONTROLLER: &str = defaults::key::INGRESS_CONTROLLER;
/// Selects an Ingress's class in place of `spec.ingressClassName`.
pub const LEGACY_NAME: &str = "kubernetes.io/ingress.class";
/// Lists the sign-in services of all namespaces, each as `NAMESPACE/HOST`.
pub const AUTH_SERVICES: &str = "windlass.dev/auth-services";
const DEFAULTS: &str = "windlass.dev/defaults";
/// Each `auth-url` is compared with every service.
const MAX_AUTH_SERVICES: usize = 64;

/// Whether the class takes the Ingresses that name none.
pub fn is_default(class: &Annotated) -> bool {
    class.get("ingressclass.kubernetes.io/is-default-class") == Some("true")
}

/// Whether an Ingress of this class behaves as under ingress-nginx where it has no annotation.
pub fn has_nginx_defaults(class: &Annotated) -> bool {
    class.get(DEFAULTS) == Some("ingress-nginx")
}

/// The namespace whose sign-in service at `host` all Ingresses of the class may use.
pub fn auth_namespace<'a>(class: &'a Annotated, host: &str) -> Option<&'a str> {
    sign_in_services(class)
        .find(|(_, named)| named.eq_ignore_ascii_case(host))
        .map(|(namespace, _)| namespace)
}

/// The namespace and host of each sign-in service that the class names.
pub fn sign_in_services(class: &Annotated) -> impl Iterator<Item = (&str, &str)> {
    auth_services(class).take(MAX_AUTH_SERVICES).flatten()
}

/// The message about an annotation of the class that has no effect.
pub fn error(class: &Annotated) -> Option<String> {
    if class.get(DEFAULTS).is_some() && !has_nginx_defaults(class) {
        return Some(format!("the IngressClass's annotation {DEFAULTS} must be ingress-nginx"));
    }
    auth_services(class).enumerate().any(|(at, service)| service.is_none() || at == MAX_AUTH_SERVICES).then(
        || {
            format!(
                "the IngressClass's annotation {AUTH_SERVICES} must list at most {MAX_AUTH_SERVICES} of \
             NAMESPACE/HOST, in lower case and separated by commas"
            )
        },
    )
}

fn auth_services(class: &Annotated) -> impl Iterator<Item = Option<(&str, &str)>> {
    let all = items(class.get(AUTH_SERVICES).unwrap_or_default());
    all.map(|item| {
        item.split_once('/').filter(|(namespace, host)| is_dns_name(namespace) && is_dns_name(host))
    })
}
