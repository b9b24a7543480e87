//! The Secrets, ConfigMaps and DNS names that routes name, which are read one by one instead of watched.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use client::Key;
use k8s_openapi::ByteString;
use serde::Deserialize;

use crate::table::{Authority, Certificate, Htpasswd};

/// Enough for a system's whole CA bundle.
pub(crate) const MAX_DATA_BYTES: usize = 256 << 10;
/// The size of `tls.crt`, which every handshake sends.
const MAX_CHAIN_BYTES: usize = 128 << 10;
/// Stands for every key of an object's data.
pub(crate) const ALL_KEYS: &str = "*";
/// The key of the revocation lists. A copy that was made for them has it, if only empty.
pub(crate) const CRL_KEY: &str = "ca.crl";

/// Why a referent has no content. The message follows the referent's name.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("not found")]
    NotFound,
    /// The object may well exist.
    #[error("cannot be read: {0}")]
    Unreadable(String),
    #[error("cannot be resolved: {0}")]
    Unresolved(String),
    #[error("cannot be decoded")]
    Undecodable,
    #[error("has more than {MAX_DATA_BYTES} bytes of data")]
    TooLarge,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Referent {
    Secret(Key),
    ConfigMap(Key),
    DnsName(String),
}

impl fmt::Display for Referent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Secret(key) => write!(formatter, "Secret {key}"),
            Self::ConfigMap(key) => write!(formatter, "ConfigMap {key}"),
            Self::DnsName(name) => write!(formatter, "host {name}"),
        }
    }
}

/// An object's data, or a name's sorted addresses.
#[derive(Default)]
pub(crate) struct Content {
    pub data: BTreeMap<String, Vec<u8>>,
    pub addresses: Vec<IpAddr>,
    certificate: OnceLock<Result<Certificate, String>>,
    authority: OnceLock<Result<Arc<Authority>, String>>,
    users: [OnceLock<Result<Arc<Htpasswd>, String>>; 2],
}

impl PartialEq for Content {
    fn eq(&self, other: &Self) -> bool {
        self.data == other.data && self.addresses == other.addresses
    }
}

/// The `data` of a Secret or ConfigMap.
#[derive(Deserialize, PartialEq)]
pub(crate) struct Data<T> {
    #[serde(default = "BTreeMap::new")]
    pub data: BTreeMap<String, T>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ConfigMap {
    data: BTreeMap<String, String>,
    binary_data: BTreeMap<String, ByteString>,
}

impl ConfigMap {
    /// kubectl puts a file in DER form into `binaryData`. A revocation list must not be overlooked there.
    fn into_data(mut self) -> BTreeMap<String, Vec<u8>> {
        let crl = self.binary_data.remove_entry(CRL_KEY).map(|(key, ByteString(value))| (key, value));
        self.data.into_iter().map(|(key, value)| (key, value.into_bytes())).chain(crl).collect()
    }
}

impl Content {
    pub(crate) fn of_data(data: BTreeMap<String, Vec<u8>>) -> Self {
        Self { data, ..Self::default() }
    }

    pub(crate) fn of_addresses(addresses: Vec<IpAddr>) -> Self {
        Self { addresses, ..Self::default() }
    }

    /// Decodes the object that `referent` names. An error quotes nothing of it.
    pub(crate) fn of_object(referent: &Referent, json: &[u8]) -> Result<Self, ReadError> {
        let data: Result<BTreeMap<_, _>, _> = match referent {
            Referent::Secret(_) => serde_json::from_slice(json)
                .map(|Data { data }| data.into_iter().map(|(key, ByteString(value))| (key, value)).collect()),
            _ => serde_json::from_slice(json).map(ConfigMap::into_data),
        };
        let data = data.map_err(|_| ReadError::Undecodable)?;
        if data.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > MAX_DATA_BYTES {
            return Err(ReadError::TooLarge);
        }
        Ok(Self::of_data(data))
    }

    pub(crate) fn get(&self, key: &str) -> Result<&[u8], String> {
        let value = self.data.get(key).filter(|value| !value.is_empty());
        value.map(Vec::as_slice).ok_or_else(|| format!("the key {key} is missing or empty"))
    }

    /// The certificate in `tls.crt` and `tls.key`, parsed at the first call.
    pub(crate) fn certificate(&self) -> &Result<Certificate, String> {
        self.certificate.get_or_init(|| {
            let (chain, key) = (self.get("tls.crt")?, self.get("tls.key")?);
            if chain.len() > MAX_CHAIN_BYTES {
                return Err(format!("tls.crt is larger than {MAX_CHAIN_BYTES} bytes"));
            }
            let parsed = process::contain(|| Certificate::from_pem(chain, key));
            parsed.map_err(|panicked| panicked.to_string())?.map_err(|error| process::error_chain(&error))
        })
    }

    /// The CAs of clients in `ca.crt`, with the lists in `ca.crl`. Parsed at the first call.
    pub(crate) fn authority(&self) -> Result<Arc<Authority>, String> {
        let parse = || {
            let cas = self.get("ca.crt")?;
            let parsed = process::contain(|| Authority::from_pem(cas, self.get(CRL_KEY).ok()));
            parsed.map_err(|panicked| panicked.to_string())?.map(Arc::new)
        };
        self.authority.get_or_init(parse).clone()
    }

    /// The htpasswd file in the key `auth` or, with `is_map`, a user for each key. Parsed at the first call.
    pub(crate) fn users(&self, is_map: bool) -> Result<Arc<Htpasswd>, String> {
        let line =
            |(user, hash): (&String, &Vec<u8>)| [user.as_bytes(), b":", hash.trim_ascii(), b"\n"].concat();
        let parse = || {
            let text =
                if is_map { self.data.iter().flat_map(line).collect() } else { self.get("auth")?.to_vec() };
            Ok(Arc::new(Htpasswd::parse(&input::decode_lossy(&text))))
        };
        self.users[usize::from(is_map)].get_or_init(parse).clone()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_revocation_list_in_binary_data_is_not_ignored() {
        let ca = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert.pem();
        let authority = |binary_data| {
            let json = json!({"data": {"ca.crt": ca}, "binaryData": binary_data}).to_string();
            let referent = Referent::ConfigMap(Key::new("app", "ca"));
            Content::of_object(&referent, json.as_bytes()).unwrap().authority()
        };

        assert!(authority(json!({"other": "MIA="})).is_ok());
        let error = authority(json!({"ca.crl": "MIA="})).unwrap_err();
        assert!(error.contains("ca.crl: has no list"), "{error}");
    }
}
