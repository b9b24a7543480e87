//! Keeps the fleet in step with the Member objects, with a prober for each.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Client, Informer, Key, Object};
use k8s_openapi::api::core::v1::{Namespace, Secret};
use parking_lot::RwLock;
use process::Drain;
use tokio::sync::watch;
use tracing::warn;

use super::probe::{Context, Prober};
use super::{Connect, Fleet, Member, PROBE_PERIOD};
use crate::names::SYSTEM_NAMESPACE;
use crate::resources::MemberObject;

/// Returns once the fleet has every Member, each of unknown health.
pub(crate) async fn start(hub: &Client, shared: &Client, connect: Connect, drain: &Drain) -> Arc<Fleet> {
    let inputs = watch::Sender::new(());
    let (of_members, of_secrets) = (inputs.clone(), inputs.clone());
    let members = Informer::<MemberObject>::new(shared).on_change(move |_| of_members.send_replace(()));
    let secrets = Informer::<Secret>::new(shared).on_change(move |_| of_secrets.send_replace(()));
    let fleet =
        Fleet { hub_id: hub_id(hub).await, members: RwLock::default(), changed: watch::Sender::new(()) };
    let leader = shared.clone();
    let context = Arc::new(Context {
        fleet: Arc::new(fleet),
        hub: hub.clone(),
        connect: Arc::new(move |config| Ok(connect(config)?.fenced_like(&leader))),
        members: members.without_managed_fields().start(drain),
        secrets: secrets.in_namespace(SYSTEM_NAMESPACE).without_managed_fields().start(drain),
        inputs,
    });
    tokio::join!(context.members.synced(), context.secrets.synced());
    let (mut inputs, mut probers) = (context.inputs.subscribe(), BTreeMap::new());
    sync_probers(&context, &mut probers, drain);
    let (fleet, parent) = (context.fleet.clone(), drain.clone());
    drain.spawn_until_drain("federation-members", async move {
        while inputs.changed().await.is_ok() {
            sync_probers(&context, &mut probers, &parent);
        }
    });
    fleet
}

async fn hub_id(hub: &Client) -> String {
    loop {
        match hub.api::<Namespace>().get(&Key::new("", "kube-system")).await {
            Ok(Some(namespace)) => return namespace.uid().to_owned(),
            Ok(None) => warn!("the hub has no namespace kube-system; retrying"),
            Err(error) => warn!(%error, "cannot read the hub's namespace kube-system; retrying"),
        }
        tokio::time::sleep(PROBE_PERIOD).await;
    }
}

/// Starts and stops probers to match the Members. `probers` has each member's UID and the drain that stops its prober.
fn sync_probers(context: &Arc<Context>, probers: &mut BTreeMap<String, (String, Drain)>, drain: &Drain) {
    let (fleet, mut objects) = (&context.fleet, context.members.list());
    objects.retain(|object| !object.is_terminating());
    probers.retain(|name, (uid, drain)| {
        let stays = objects.iter().any(|object| object.uid() == uid);
        if !stays {
            drain.begin();
            fleet.members.write().remove(name);
            fleet.changed.send_replace(());
        }
        stays
    });
    for object in objects {
        let (name, labels) = (object.name().to_owned(), object.metadata.labels.clone().unwrap_or_default());
        if probers.contains_key(&name) {
            fleet.update(&name, |member| member.labels = labels);
            continue;
        }
        let namespaces = Arc::new(RwLock::new(object.status.namespaces.clone()));
        let collections = Arc::new(RwLock::new(object.status.collections.clone()));
        let member = Member { name: name.clone(), labels, namespaces, collections, ..Member::default() };
        fleet.members.write().insert(name.clone(), Arc::new(member));
        fleet.changed.send_replace(());
        let own = drain.child();
        own.spawn_until_drain("federation-probe", Prober::new(context, &name, &own).run());
        probers.insert(name, (object.uid().to_owned(), own));
    }
}
