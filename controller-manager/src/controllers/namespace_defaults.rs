//! Keeps the `default` ServiceAccount and the CA bundle ConfigMaps in every namespace. Upstream:
//! `ServiceAccountsController` and `rootcacertpublisher.Publisher` (each `syncNamespace`).
//!
//! Reads namespaces, service accounts and ConfigMaps.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Cache, Change, Error, Informer, Key, Next, Object, WorkQueue};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tracing::warn;

use crate::caches::Informers;
use crate::calls::Api;
use crate::setup::Setup;

const WORKERS: usize = 2;

/// A ConfigMap with a CA bundle, for pods to mount.
struct CaBundle {
    map: &'static str,
    key: &'static str,
    description: &'static str,
}

const ROOT: CaBundle = CaBundle {
    map: "kube-root-ca.crt",
    key: "ca.crt",
    description: "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints \
        such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions \
        of Kubernetes clusters.",
};
const SERVICES: CaBundle = CaBundle {
    map: "openshift-service-ca.crt",
    key: "service-ca.crt",
    description: "Contains the CA bundle that signs certificates of services in this cluster.",
};

pub(super) fn register_service_accounts(setup: &mut Setup) {
    let queue = WorkQueue::new();
    setup.watch(&queue, move |change: &Change<ServiceAccount>, queue, _| {
        if change.new.is_none() {
            queue.add(Key::new("", change.object().namespace()));
        }
    });
    let desired = |namespace: &str, current: Option<&ServiceAccount>| {
        current
            .is_none()
            .then(|| ServiceAccount { metadata: named(namespace, "default"), ..Default::default() })
    };
    let cache = setup.caches.service_accounts.clone();
    run(setup, "serviceaccount-controller", "default", queue, cache, desired);
}

/// Registers the controller that publishes `kube-root-ca.crt`.
pub(super) fn register_root_ca(setup: &mut Setup) {
    publish(setup, "root-ca-certificate-publisher-controller", &ROOT, |all| &mut all.root_ca_config_maps);
}

/// Registers the controller that publishes `openshift-service-ca.crt`, with the API server's CA bundle.
pub(super) fn register_service_ca(setup: &mut Setup) {
    publish(setup, "service-ca-certificate-publisher-controller", &SERVICES, |all| {
        &mut all.service_ca_config_maps
    });
}

fn publish(
    setup: &mut Setup,
    controller: &'static str,
    bundle: &'static CaBundle,
    informer: fn(&mut Informers) -> &mut Informer<ConfigMap>,
) {
    let Some(certificate) = setup.flags.root_ca() else {
        return warn!(
            controller,
            "cannot publish the CA bundle: the kubeconfig has no CA and --root-ca-file is not set"
        );
    };
    let queue = WorkQueue::new();
    let (changed, namespaces) = (queue.clone(), setup.caches.namespaces.clone());
    setup.on_reload(certificate.clone(), move || {
        namespaces.list().iter().for_each(|namespace| changed.add(namespace.key()));
    });
    let desired = move |namespace: &str, current: Option<&ConfigMap>| {
        bundle.desired(&certificate.current(), namespace, current)
    };
    let (changed, informer) = (queue.clone(), informer(&mut setup.informers));
    informer.add_event_handler(move |change| changed.add(Key::new("", change.object().namespace())));
    let cache = informer.cache();
    run(setup, controller, bundle.map, queue, cache, desired);
}

fn named(namespace: &str, name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: Some(namespace.to_owned()), ..Default::default() }
}

impl CaBundle {
    /// The ConfigMap as it should be; `None` if it is so already.
    fn desired(&self, certificate: &str, namespace: &str, current: Option<&ConfigMap>) -> Option<ConfigMap> {
        let data = BTreeMap::from([(self.key.to_owned(), certificate.to_owned())]);
        let mut map = current
            .cloned()
            .unwrap_or_else(|| ConfigMap { metadata: named(namespace, self.map), ..Default::default() });
        let annotations = map.metadata.annotations.get_or_insert_default();
        let described =
            annotations.insert("kubernetes.io/description".to_owned(), self.description.to_owned());
        let is_same = described.as_deref() == Some(self.description) && map.data.as_ref() == Some(&data);
        map.data = Some(data);
        (!is_same).then_some(map)
    }
}

/// Keeps the object `name` in every active namespace as `desired` says. The queue's keys are namespaces.
fn run<K: Object>(
    setup: &mut Setup,
    controller: &'static str,
    name: &'static str,
    queue: WorkQueue<Key>,
    cache: Cache<K>,
    desired: impl Fn(&str, Option<&K>) -> Option<K> + Send + Sync + 'static,
) {
    super::enqueue_changes(&mut setup.informers.namespaces, &queue);
    let sync = move |api: Arc<Api<K>>, namespace: Arc<Namespace>| {
        let current = cache.get(&Key::new(namespace.name(), name));
        let object = desired(namespace.name(), current.as_deref()).filter(|_| !namespace.is_terminating());
        write(api, cache.clone(), object)
    };
    let api = Api::<K>::new(&setup.client);
    setup.workers(controller, WORKERS, &queue).sync_objects(api, sync);
}

async fn write<K: Object>(api: Arc<Api<K>>, cache: Cache<K>, desired: Option<K>) -> Result<Next, Error> {
    let Some(object) = desired else { return Ok(Next::Wait) };
    let written = if object.uid().is_empty() { api.create(&object).await } else { api.update(&object).await };
    match written {
        Ok(written) => cache.observe(&written),
        // Another writer created it, or the namespace is terminating.
        Err(error)
            if error.is_already_exists() || error.is_namespace_terminating() || error.is_not_found() => {}
        Err(error) => return Err(error),
    }
    Ok(Next::Wait)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_modified_ca_bundle_is_restored() {
        let mut map = ROOT.desired("CERT", "shop", None).unwrap();
        assert_eq!(map.key(), Key::new("shop", "kube-root-ca.crt"));
        assert!(ROOT.desired("CERT", "shop", Some(&map)).is_none());
        map.data.as_mut().unwrap().insert("ca.crt".to_owned(), "FORGED".to_owned());
        assert_eq!(ROOT.desired("CERT", "shop", Some(&map)).unwrap().data.unwrap()["ca.crt"], "CERT");
    }
}
