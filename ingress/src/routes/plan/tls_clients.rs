//! TLS clients for backends, kept from one table to the next so that their connections are, within a budget.

use std::collections::HashMap;
use std::sync::Arc;

use crate::table::{BackendTls, TlsSettings};

/// The bytes of CAs, certificates and keys, summed over all Ingresses and policies of a namespace.
const MAX_NAMESPACE_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct TlsClients {
    all: HashMap<TlsSettings, Entry>,
    /// The bytes so far of each namespace, since the last pruning.
    spent: HashMap<String, usize>,
    pub is_at_limit: bool,
}

struct Entry {
    parsed: Result<BackendTls, String>,
    by_server_name: HashMap<Option<String>, Arc<BackendTls>>,
    is_used: bool,
}

impl TlsClients {
    /// Drops the clients that the latest table did not ask for. Call it before each whole build.
    pub(super) fn prune(&mut self) {
        self.spent.clear();
        self.is_at_limit = false;
        self.all.retain(|_, entry| {
            entry.by_server_name.retain(|_, client| Arc::strong_count(client) > 1);
            std::mem::take(&mut entry.is_used)
        });
    }

    pub(super) fn get(
        &mut self,
        namespace: &str,
        settings: TlsSettings,
        server_name: Option<String>,
    ) -> Result<Arc<BackendTls>, String> {
        let spent = self.spent.entry(namespace.to_owned()).or_default();
        let identity = settings.identity.iter().flat_map(|(chain, key)| [chain, key]);
        *spent += settings.ca.iter().chain(identity).map(Vec::len).sum::<usize>();
        if *spent > MAX_NAMESPACE_BYTES {
            self.is_at_limit = true;
            return Err(format!(
                "a namespace may use {MAX_NAMESPACE_BYTES} bytes of certificates for backends"
            ));
        }
        let entry = self.all.entry(settings).or_insert_with_key(|settings| Entry {
            parsed: BackendTls::new(settings),
            by_server_name: HashMap::new(),
            is_used: true,
        });
        entry.is_used = true;
        let named = entry.parsed.as_ref()?.with_server_name(server_name.clone())?;
        Ok(entry.by_server_name.entry(server_name).or_insert_with(|| Arc::new(named)).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_kept_and_a_namespace_spends_only_its_own_budget() {
        let mut clients = TlsClients::default();
        let first = clients.get("a", TlsSettings::default(), None).unwrap();
        clients.prune();
        let large = TlsSettings { ca: Some(vec![0; MAX_NAMESPACE_BYTES + 1]), identity: None };
        assert!(clients.get("b", large, None).unwrap_err().starts_with("a namespace may use"));
        assert_eq!(clients.get("a", TlsSettings::default(), None).unwrap().id, first.id);
    }
}
