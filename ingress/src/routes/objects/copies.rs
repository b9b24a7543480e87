//! The copies of the Secrets and ConfigMaps that routes name. A replica with `--role=proxy` may read no others.

use client::Key;
use k8s_openapi::ByteString;
use serde::Deserialize;

use super::referenced::{Content, Data, Referent};
use crate::routes::publish::exposure::NAME;

/// The label of a copy, which is a Secret in the ingress's namespace.
pub(crate) const LABEL: &str = "windlass.dev/ingress-copy";

#[derive(Deserialize, PartialEq)]
#[serde(from = "Data<ByteString>")]
pub(crate) struct SecretCopy(pub Content);

impl From<Data<ByteString>> for SecretCopy {
    fn from(Data { data }: Data<ByteString>) -> Self {
        Self(Content::of_data(data.into_iter().map(|(key, ByteString(value))| (key, value)).collect()))
    }
}

/// The key of the copy of a TLS Secret's certificate and private key.
pub(crate) fn of_certificate(secret: &Key) -> Key {
    key("tls", secret)
}

/// The key of a referent's copy; a DNS name has none.
pub(crate) fn of_referent(referent: &Referent) -> Option<Key> {
    match referent {
        Referent::Secret(source) => Some(key("secret", source)),
        Referent::ConfigMap(source) => Some(key("configmap", source)),
        Referent::DnsName(_) => None,
    }
}

fn key(prefix: &str, source: &Key) -> Key {
    Key::new(NAME, super::derived_name(prefix, source))
}
