//! Publishes the API server's CA bundle as the only ClusterTrustBundle of its signer. Upstream:
//! `ClusterTrustBundlePublisher` (`syncClusterTrustBundle`).
//!
//! Reads the bundles of that signer.

use std::sync::Arc;

use client::{Cache, Error, Key, Next, Object, WorkQueue};
use process::Reloading;
use sha2::{Digest, Sha256};
use tracing::warn;

use crate::calls::Api;
use crate::kinds::ClusterTrustBundle;
use crate::object_meta::CachedObject;
use crate::setup::Setup;
use crate::steps::Steps;

const NAME: &str = "kube-apiserver-serving-clustertrustbundle-publisher-controller";
const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// How much of the bundle's SHA-256 is in its name.
const HASH_BYTES: usize = 12;

pub(super) fn register(setup: &mut Setup) {
    let Some(ca) = setup.flags.root_ca() else {
        return warn!(
            controller = NAME,
            "cannot publish the CA bundle: the kubeconfig has no CA and --root-ca-file is not set"
        );
    };

    let queue = WorkQueue::new();
    let notify = {
        let queue = queue.clone();
        move || queue.add(Key::new("", "kube-apiserver-serving"))
    };
    setup.on_reload(ca.clone(), notify.clone());
    let on_change = notify.clone();
    let informer = ClusterTrustBundle::informer(&setup.client)
        .fields(&format!("spec.signerName={SIGNER}"))
        .on_change(move |_| on_change());
    let publisher = Publisher { api: Api::new(&setup.client), bundles: informer.cache(), ca };

    let drain = setup.drain.clone();
    setup.when_synced(move || {
        let bundles = informer.start(&drain);
        // An empty list has no event.
        drain.spawn_until_drain(NAME, async move {
            bundles.synced().await;
            notify();
        });
    });
    setup.workers(NAME, 1, &queue).sync_keys(|_, _| None, publisher, Publisher::sync);
}

struct Publisher {
    api: Api<ClusterTrustBundle>,
    bundles: Cache<ClusterTrustBundle>,
    ca: Reloading<String>,
}

impl Publisher {
    async fn sync(self: Arc<Self>, _: Key) -> Result<Next, Error> {
        let ca = self.ca.current();
        let name = bundle_name(&ca);

        let stored = self.bundles.get(&Key::new("", &name));
        if stored.as_ref().is_none_or(|stored| stored.spec.trust_bundle != ca) {
            let mut bundle = stored.as_deref().cloned().unwrap_or_default();
            bundle.metadata.name = Some(name.clone());
            bundle.spec.signer_name = Some(SIGNER.to_owned());
            bundle.spec.trust_bundle = ca;
            let written = match stored {
                Some(_) => self.api.update(&bundle).await?,
                None => self.api.create(&bundle).await?,
            };
            self.bundles.observe_owned(written);
        }

        // The others go last, so that the signer always has a bundle.
        let mut steps = Steps::default();
        for bundle in self.bundles.list() {
            if bundle.name() != name && bundle.spec.signer_name.as_deref() == Some(SIGNER) {
                steps.record(self.api.delete_cached(&self.bundles, &bundle).await)?;
            }
        }
        steps.finish().map(|()| Next::Wait)
    }
}

fn bundle_name(ca: &str) -> String {
    let hash: Vec<_> = Sha256::digest(ca)[..HASH_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}:{}", SIGNER.replace('/', ":"), hash.concat())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_bundle_is_named_for_its_signer_and_content() {
        // printf abc | sha256sum
        assert_eq!(
            super::bundle_name("abc"),
            "kubernetes.io:kube-apiserver-serving:ba7816bf8f01cfea414140de"
        );
    }
}
