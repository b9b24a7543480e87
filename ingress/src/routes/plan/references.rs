//! Records which Secrets, ConfigMaps and DNS names a table needs, within each namespace's limit.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use annotations::values::is_dns_name;
use client::Key;

use super::backends::{self, Unresolved};
use super::dependencies::Dependency;
use crate::routes::cluster::Cluster;
use crate::routes::objects::referenced::{CRL_KEY, Content, ReadError, Referent};
use crate::table::{Authority, Certificate};

const MAX_PER_NAMESPACE: usize = 128;
/// A lookup that hangs holds a thread.
const MAX_NAMES_PER_NAMESPACE: usize = 32;
/// Ends the message about a referent whose first read is under way, which is worth no event.
pub(super) const PENDING: &str = "is not read yet";

/// Referents, each with the keys of its data that are read.
pub(crate) type Referents = BTreeMap<Referent, BTreeSet<&'static str>>;

#[derive(Default)]
pub(super) struct References {
    /// By namespace, the referents since the last pruning.
    counted: HashMap<String, BTreeSet<Referent>>,
    /// What the object under translation has asked for.
    pub reads: Vec<Dependency>,
    pub is_at_limit: bool,
}

impl References {
    /// The content of a referent that an object in `namespace` names. A proxy gets only its `keys`.
    pub(super) fn get<'a>(
        &mut self,
        cluster: &'a Cluster,
        namespace: &str,
        referent: Referent,
        keys: &[&'static str],
    ) -> Result<&'a Content, String> {
        let name = match &referent {
            Referent::Secret(key) | Referent::ConfigMap(key) => &key.name,
            Referent::DnsName(name) => name,
        };
        if !is_dns_name(name) {
            return Err(format!("{name:?} is not a valid name"));
        }
        let needed = self.counted.entry(namespace.to_owned()).or_default();
        let has_all_names = matches!(referent, Referent::DnsName(_))
            && needed.range(Referent::DnsName(String::new())..).count() >= MAX_NAMES_PER_NAMESPACE;
        if (needed.len() >= MAX_PER_NAMESPACE || has_all_names) && !needed.contains(&referent) {
            self.is_at_limit = true;
            return Err(format!(
                "a namespace may refer to {MAX_PER_NAMESPACE} Secrets, ConfigMaps and external hosts, \
                 of which {MAX_NAMES_PER_NAMESPACE} hosts"
            ));
        }
        needed.insert(referent.clone());
        let keys = keys.iter().copied().map(Some).chain([None]);
        self.reads.extend(keys.map(|key| Dependency::Referent(referent.clone(), key)));

        match cluster.content(&referent) {
            Some(content) => content.map_err(|error| format!("{referent} {error}")),
            None => Err(format!("{referent} {PENDING}")),
        }
    }

    /// The CAs of clients in a Secret or ConfigMap that an object in `namespace` names.
    pub(super) fn authority(
        &mut self,
        cluster: &Cluster,
        namespace: &str,
        referent: &Referent,
    ) -> Result<Arc<Authority>, String> {
        let content = self.get(cluster, namespace, referent.clone(), &["ca.crt", CRL_KEY])?;
        // A copy that was made for another purpose has the CAs without their revocations.
        if !cluster.is_fetched(referent) && !content.data.contains_key(CRL_KEY) {
            return Err(format!("{referent} {PENDING}"));
        }
        content.authority().map_err(|error| format!("{referent}: {error}"))
    }

    /// The certificate in a Secret, whatever its type. Only those of the type `kubernetes.io/tls` are watched.
    pub(super) fn certificate_of_any_type(
        &mut self,
        cluster: &Cluster,
        key: Key,
    ) -> Result<Certificate, Unresolved> {
        if cluster.tls_secret(&key).is_some() {
            return backends::certificate(cluster, key);
        }

        // A limit of their own, so that missing certificates cannot displace a namespace's passwords and CAs.
        let budget = format!("{}/certificates", key.namespace);
        let referent = Referent::Secret(key.clone());
        let is_missing = matches!(cluster.content(&referent), Some(Err(ReadError::NotFound)));

        match self.get(cluster, &budget, referent, &["tls.crt", "tls.key"]) {
            Ok(content) => content.certificate().clone().map_err(|reason| Unresolved::BadSecret(key, reason)),
            Err(_) if is_missing => Err(Unresolved::NoSecret(key)),
            Err(error) => Err(Unresolved::BadSecret(key, error)),
        }
    }
}
