//! An API server in memory, on the `api` crate's decoding, defaults, strategies, validation and patches.
//! A request is one atomic step, and the invariants are checked after each change.

mod admission;
mod custom;
mod delete;
mod discovery;
mod store;
mod write;

use std::sync::Arc;

use api::Resource;
use client::transport::Write;
use client::{Error, PatchKind, Raw, Target};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Status, StatusDetails};
use serde_json::{Value, json};

pub(crate) use self::store::{Change, Selection, Store, Stored};
use crate::clock::Clock;
use crate::daemon::Component;
use crate::invariants::Invariants;
use crate::object::Fields;
use crate::report::Report;

/// Who sends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Actor {
    User,
    Kubelet,
    Admission,
    /// A daemon's process, with its unique number.
    Daemon(Component, u32),
    /// In a member, the process of the hub's controller manager that has this number.
    Hub(u32),
}

#[derive(Default)]
pub(crate) struct Server {
    pub(crate) store: Store,
    pub(crate) invariants: Invariants,
    pub(crate) report: Report,
    pub(crate) clock: Clock,
    /// The cluster's number among the members of a federation, from 1; 0 for any other cluster.
    pub(crate) number: usize,
    /// The hub's last change here, which is then checked against all clusters.
    pub(crate) changed_by_hub: Option<Change>,
    /// A kind of write that daemons may not make, such as `create pods` or `update jobs/status`.
    pub(crate) forbidden: Option<&'static str>,
}

impl Server {
    /// The clock of one of this cluster's hosts.
    pub(crate) fn clock_of(&self, host: &str) -> Clock {
        Clock::of(format!("{}{host}", self.report.prefix))
    }

    pub(crate) fn get(&self, target: &Target) -> Result<Arc<Stored>, Error> {
        let found = self.store.stored(&resource(target).kind, &target.namespace, &target.name);
        found.cloned().ok_or_else(|| rejection(404, "NotFound", &target.name, "not found"))
    }

    /// Serves a write request. `manager` is the field manager of an apply.
    pub(crate) fn write(
        &mut self,
        actor: Actor,
        target: &Target,
        write: &Write,
        manager: &str,
    ) -> Result<Raw, Error> {
        let result = match write {
            _ if self.forbids(actor, target, write) => {
                Err(rejection(403, "Forbidden", &target.name, "denied by a policy"))
            }
            Write::Create(body) if target.subresource == "binding" => self.bind(actor, target, body),
            Write::Create(body) => self.create(actor, target, body),
            Write::Update(body) => self.replace(actor, target, body),
            Write::Patch(PatchKind::Apply, body) => self.apply(actor, target, body, manager),
            Write::Patch(kind, body) => self.patch(actor, target, *kind, body),
            Write::Delete(request) => {
                self.delete(actor, target, &request.options.clone().unwrap_or_default())
            }
        };
        if let Err(error) = &result {
            self.report.trace(format_args!("{actor:?} is rejected at {}: {error}", target.resource));
        }
        result
    }

    /// Changes an object without defaults or validation, for the models of what is not under test.
    pub(crate) fn edit(&mut self, actor: Actor, target: &Target, edit: impl FnOnce(&mut Value)) {
        if let Ok(old) = self.get(target) {
            let mut new = old.value.clone();
            edit(&mut new);
            self.put(actor, new);
        }
    }

    fn put(&mut self, actor: Actor, object: Value) -> Raw {
        let change = self.store.put(object);
        self.check(actor, &change, None)
    }

    /// Records a change and checks the invariants; `delete` are the options if a DELETE made it.
    fn check(&mut self, actor: Actor, change: &Change, delete: Option<&DeleteOptions>) -> Raw {
        self.report.write(&change.new.json);
        self.report.trace(format_args!("{actor:?} {change}"));
        for (invariant, detail) in self.invariants.check(&self.store, actor, change, delete) {
            self.report.violation(invariant, detail);
        }
        if matches!(actor, Actor::Hub(_)) {
            self.changed_by_hub = Some(change.clone());
        }
        change.new.json.clone()
    }
}

/// Builds the tables that `api` builds on first use, once for all seeds.
pub(crate) fn load_tables() {
    for resource in api::builtin() {
        api::defaults::apply(resource, &mut json!({"metadata": {}}));
    }
    for has_crds in [false, true] {
        discovery::groups("/api", has_crds);
    }
}

pub(crate) fn resource(target: &Target) -> &'static Resource {
    find(|one| one.plural == target.resource && one.group == target.group && one.version == target.version)
}

fn resource_of(kind: &str) -> &'static Resource {
    find(|resource| resource.kind == kind)
}

fn find(is_wanted: impl Fn(&Resource) -> bool) -> &'static Resource {
    let builtin = api::builtin().iter().map(|one| &**one).find(|one| is_wanted(one));
    builtin.or_else(|| custom::RESOURCES.iter().find(|one| is_wanted(one))).expect("the kind is simulated")
}

/// The request target of an object.
pub(crate) fn target_of(object: &Value) -> Target {
    let Resource { group, version, plural, .. } = resource_of(object.kind());
    let all = Target {
        group: group.clone(),
        version: version.clone(),
        resource: plural.clone(),
        ..Target::default()
    };
    all.in_namespace(object.namespace()).named(object.name())
}

pub(crate) fn rejection(code: i32, reason: &str, name: &str, message: impl std::fmt::Display) -> Error {
    Error::Api(Box::new(Status {
        code: Some(code),
        reason: Some(reason.to_owned()),
        message: Some(format!("{name}: {message}")),
        details: Some(StatusDetails { name: Some(name.to_owned()), ..Default::default() }),
        ..Default::default()
    }))
}

/// A conflict unless the metadata field is as the client expects, if it expects anything.
fn precondition(object: &Value, field: &str, expected: Option<&str>) -> Result<(), Error> {
    match expected {
        Some(expected) if object.meta(field) != expected => {
            Err(rejection(409, "Conflict", object.name(), format_args!("{field} is not {expected}")))
        }
        _ => Ok(()),
    }
}

fn success() -> Raw {
    Raw::from_static(br#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Success"}"#)
}
