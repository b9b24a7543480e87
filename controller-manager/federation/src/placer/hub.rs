//! What the hub has: caches of namespaces, templates, policies and Placements, and the live reads before a deletion.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Cache, Client, Error, Key, ListOptions, Object, Target};
use k8s_openapi::api::core::v1::Namespace;
use process::Drain;
use tokio::sync::watch;

use super::catalog::{Catalog, Kinds};
use super::syncer::Notifier;
use crate::kinds::{Id, KINDS, Kind};
use crate::member::Member;
use crate::names::holds_templates;
use crate::policy::{self, Policy};
use crate::resources::{MemberObject, Placement, PlacementPolicy};
use crate::store::{Item, Scope, Store, StoreEvent};
use crate::template::{Template, hash};

/// Namespaces that are created within this time share one list of each kind.
const RELIST_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct Hub {
    pub(super) client: Client,
    /// May list and watch everything.
    pub(super) shared: Client,
    pub(super) catalog: Arc<Catalog>,
    pub(super) namespaces: Cache<Namespace>,
    pub(super) policies: Cache<Policy>,
    pub(super) placements: Cache<Placement>,
    pub(super) templates: Arc<Store<Template>>,
}

impl Hub {
    /// The namespace, if it holds templates and is not being deleted.
    pub(super) fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        self.namespaces.get(&Key::new("", name)).filter(|namespace| is_active(namespace))
    }

    /// Whether the caches have listed the template's kind and the kinds of its dependencies.
    pub(super) fn is_synced(&self, id: &Id) -> bool {
        let mut kinds = KINDS.iter().copied().filter(|kind| kind.is_dependency()).chain([id.kind()]);
        self.namespace(&id.namespace).is_none()
            || kinds.all(|kind| self.templates.is_synced(kind, &id.namespace))
    }

    /// Whether discovery has been read, and every kind that can have dependencies has been listed in a namespace.
    pub(super) fn has_listed_referrers(&self, namespace: &str) -> bool {
        let is_listed = |kind: &Kind| !kind.has_dependencies() || self.templates.is_synced(kind, namespace);
        self.catalog.matching("*", None).is_some_and(|kinds| kinds.into_iter().all(is_listed))
    }

    pub(super) fn template(&self, id: &Id) -> Option<Arc<Template>> {
        self.templates.get(id).filter(|_| self.namespace(&id.namespace).is_some())
    }

    /// Whether a template has a policy, and that does not select the member.
    pub(super) fn excludes(&self, id: &Id, member: &Member) -> bool {
        let (template, policies) = (self.template(id), self.policies.in_namespace(&id.namespace));
        template
            .and_then(|it| policy::winner(&policies, id, &it.labels))
            .is_some_and(|policy| !policy.targets(member))
    }

    pub(super) async fn live_template(&self, id: &Id) -> Result<Option<Template>, Error> {
        let found = if id.kind().is_on_demand() {
            // The permission to get every resource would include pods/exec and nodes/proxy.
            let name = id.name.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
            let options = ListOptions { fields: format!("metadata.name={name}"), ..ListOptions::default() };
            self.shared.list(&id.target().named(""), &options).await.map(|page| page.items.into_iter().next())
        } else {
            self.client.get(&id.target()).await.map(Some)
        };
        let template = match found {
            Err(error) if error.is_not_found() => return Ok(None),
            json => json?.and_then(|json| Template::read(id, &json)),
        };
        let namespace = self.client.api::<Namespace>().get(&Key::new("", &id.namespace)).await?;
        Ok(template.filter(|_| namespace.as_ref().is_some_and(is_active)))
    }

    /// Whether the template is gone, or everything that excluded it from the member is as the caches had it.
    pub(super) async fn confirms_removal(
        &self,
        id: &Id,
        member: &str,
        cached: Option<u64>,
    ) -> Result<bool, Error> {
        let Some(template) = self.live_template(id).await? else { return Ok(true) };
        // A policy that cannot be decoded may select the member, so it fails the check.
        let target = Target::of::<PlacementPolicy>().in_namespace(&id.namespace);
        let page = self.client.list(&target, &ListOptions::default()).await?;
        let policies: Vec<PlacementPolicy> =
            page.items.iter().map(|json| client::decode(json)).collect::<Result<_, _>>()?;
        let member = self.client.api::<MemberObject>().get(&Key::new("", member)).await?;
        let labels = member.map(|member| member.metadata.labels.unwrap_or_default());
        Ok(labels.is_some_and(|labels| Some(inputs_hash(&template, policies.iter(), &labels)) == cached))
    }

    /// The template that a Placement is about.
    pub(super) fn subject(catalog: &Catalog, placement: &Placement) -> Option<Id> {
        let resource = &placement.status.resource;
        Some(Id::new(catalog.get(&resource.kind)?, placement.namespace(), &resource.name))
    }

    /// Keeps the templates of all kinds up to date, in the namespaces `names`, as CRDs come and go.
    pub(super) fn watch_templates(
        &self,
        names: watch::Receiver<BTreeSet<String>>,
        notify: Notifier,
        drain: &Drain,
    ) {
        KINDS.iter().for_each(|kind| self.watch(kind, names.clone(), drain, notify.clone()));
        let (hub, parent, mut watches) =
            (self.clone(), drain.clone(), BTreeMap::<&'static Kind, Drain>::new());
        drain.spawn_until_drain("federation-discovery", async move {
            let on_change = |kinds: &Kinds| {
                for (kind, drain) in
                    watches.extract_if(.., |kind, _| kinds.get(&kind.to_string()) != Some(kind))
                {
                    drain.begin();
                    hub.templates.forget_kind(kind);
                }
                for &kind in kinds.values() {
                    if let Entry::Vacant(entry) = watches.entry(kind) {
                        hub.watch(kind, names.clone(), entry.insert(parent.child()), notify.clone());
                    }
                }
                notify(StoreEvent::Reset);
            };
            hub.catalog.watch(&hub.shared, on_change).await;
        });
    }

    /// Keeps the templates of one kind up to date. One watch covers all namespaces, since a connection has a limited
    /// number of streams. It relists when `names` changes: events for a namespace's objects may have arrived before
    /// the namespace did.
    fn watch(
        &self,
        kind: &'static Kind,
        mut names: watch::Receiver<BTreeSet<String>>,
        drain: &Drain,
        notify: Notifier,
    ) {
        let (templates, shared) = (self.templates.clone(), self.shared.clone());
        drain.spawn_until_drain("federation-templates", async move {
            let mut now = BTreeSet::new();
            loop {
                let before = std::mem::replace(&mut now, names.borrow_and_update().clone());
                before.difference(&now).for_each(|gone| templates.forget(kind, gone));
                let scope = Scope { kind, namespaces: Some(now.clone()), labels: String::new() };
                let outdated = async {
                    let _ = names.changed().await;
                    // A list is finished first, or namespaces that keep coming would keep it from ending.
                    tokio::time::sleep(RELIST_DELAY).await;
                    while !now.iter().all(|name| templates.is_synced(kind, name)) {
                        tokio::time::sleep(RELIST_DELAY).await;
                    }
                };
                tokio::select! {
                    biased;
                    () = outdated => {}
                    () = templates.watch(&shared, scope, &*notify), if !now.is_empty() => {}
                }
            }
        });
    }
}

fn is_active(namespace: &Namespace) -> bool {
    holds_templates(namespace) && !namespace.is_terminating()
}

/// A hash of everything on the hub that decides whether a template belongs in a member with these labels.
pub(super) fn inputs_hash<'a>(
    template: &Template,
    policies: impl Iterator<Item = &'a PlacementPolicy>,
    labels: &BTreeMap<String, String>,
) -> u64 {
    let policies: BTreeSet<_> = policies.map(|policy| (policy.uid(), policy.metadata.generation)).collect();
    hash(&(template.content.hash, policies, labels))
}
