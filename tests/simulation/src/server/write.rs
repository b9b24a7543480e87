//! Create, update, patch, apply and bind.

use api::decode::{self, FieldValidation};
use api::{Resource, apply, defaults, patch, validation};
use client::{Error, PatchKind, Raw, Target};
use serde_json::Value;

use super::{Actor, Server, Stored, delete, precondition, rejection, resource, success};
use crate::object::{Fields, set, set_condition};
use crate::random;

impl Server {
    pub(super) fn create(&mut self, actor: Actor, target: &Target, body: &[u8]) -> Result<Raw, Error> {
        assert!(target.subresource.is_empty(), "{} is not simulated", target.path());
        self.insert(actor, resource(target), read(resource(target), body))
    }

    fn insert(&mut self, actor: Actor, resource: &Resource, mut object: Value) -> Result<Raw, Error> {
        if object.name().is_empty() {
            let name = format!("{}{:05x}", object.meta("generateName").text(), random::between(0..1 << 20));
            object["metadata"]["name"] = name.into();
        }
        let metadata = &mut object["metadata"];
        metadata["uid"] = format!("uid-{}-{}", self.number, self.report.writes).into();
        metadata["creationTimestamp"] = self.clock.time_in(0);
        if resource.strategy.has_generation {
            metadata["generation"] = 1.into();
        }
        if object.kind() == "Service" {
            self.allocate(&mut object);
        }
        validate(resource, "", &mut object, None)?;
        if self.store.get(&resource.kind, object.namespace(), object.name()).is_some() {
            return Err(rejection(409, "AlreadyExists", object.name(), "already exists"));
        }
        self.admit(&mut object)?;
        Ok(self.put(actor, object))
    }

    pub(super) fn replace(&mut self, actor: Actor, target: &Target, body: &[u8]) -> Result<Raw, Error> {
        let (old, new) = (self.get(target)?, read(resource(target), body));
        precondition(&old.value, "uid", new.meta("uid").as_str())?;
        self.update(actor, target, &old, new)
    }

    pub(super) fn patch(
        &mut self,
        actor: Actor,
        target: &Target,
        kind: PatchKind,
        body: &[u8],
    ) -> Result<Raw, Error> {
        let (resource, old) = (resource(target), self.get(target)?);
        let patched = match kind {
            PatchKind::Json => patch::json(&old.value, body),
            PatchKind::Merge => Ok(patch::merge(&old.value, &parse(body))),
            PatchKind::Strategic => patch::strategic(&old.value, &parse(body), &resource.schema),
            PatchKind::Apply => unreachable!("an apply may create"),
        };
        let mut new = patched.map_err(|error| rejection(422, "Invalid", &target.name, error))?;
        decode::prune(&mut new, &resource.schema).expect("patches keep to the schema");
        defaults::apply(resource, &mut new);
        self.update(actor, target, &old, new)
    }

    /// Server-side apply, always forced. Only applies are noted in `managedFields`, so there would be no conflicts.
    pub(super) fn apply(
        &mut self,
        actor: Actor,
        target: &Target,
        body: &[u8],
        name: &str,
    ) -> Result<Raw, Error> {
        let (resource, old, config) = (resource(target), self.get(target).ok(), parse(body));
        let (api_version, now) = (resource.api_version(), self.clock.time_in(0));
        let manager = apply::Manager {
            name,
            api_version: &api_version,
            subresource: &target.subresource,
            time: now.text(),
        };
        let applied =
            apply::apply(&resource.schema, old.as_ref().map(|old| &old.value), &config, &manager, true);
        let mut new = applied.expect("clients keep to the schema");
        decode::restore(&mut new, &resource.schema).expect("clients keep to the schema");
        apply::blank_lists(&mut new, &resource.schema.root);
        defaults::apply_after_merge(&resource.schema, &mut new);
        if !target.namespace.is_empty() {
            new["metadata"]["namespace"] = target.namespace.as_str().into();
        }
        match old {
            Some(old) => {
                precondition(&old.value, "uid", config.meta("uid").as_str())?;
                self.update(actor, target, &old, new)
            }
            None if !target.subresource.is_empty() => {
                Err(rejection(404, "NotFound", &target.name, "not found"))
            }
            None if !new.uid().is_empty() => Err(rejection(409, "Conflict", &target.name, "uid mismatch")),
            None => self.insert(actor, resource, new),
        }
    }

    fn update(
        &mut self,
        actor: Actor,
        target: &Target,
        stored: &Stored,
        mut new: Value,
    ) -> Result<Raw, Error> {
        let (resource, old) = (resource(target), &stored.value);
        precondition(old, "resourceVersion", new.meta("resourceVersion").as_str())?;
        let kept = match target.subresource.as_str() {
            "" | "finalize" => "status",
            "status" => "spec",
            _ => panic!("{} is not simulated", target.path()),
        };
        set(&mut new, kept, old[kept].clone());
        for field in [
            "creationTimestamp",
            "deletionTimestamp",
            "deletionGracePeriodSeconds",
            "generation",
            "resourceVersion",
        ] {
            set(&mut new["metadata"], field, old.meta(field).clone());
        }
        for field in ["uid", "managedFields"] {
            if new.meta(field).is_null() {
                set(&mut new["metadata"], field, old.meta(field).clone());
            }
        }
        if resource.strategy.has_generation && new["spec"] != old["spec"] {
            new["metadata"]["generation"] = (old.meta("generation").number() + 1).into();
        }
        validate(resource, &target.subresource, &mut new, Some(old))?;
        if delete::is_free(&new) {
            let change = self.store.remove(old.clone());
            self.check(actor, &change, None);
            // As the real server: the response has the resourceVersion from before the removal.
            return Ok(new.to_string().into());
        }
        Ok(if new == *old { stored.json.clone() } else { self.put(actor, new) })
    }

    pub(super) fn bind(&mut self, actor: Actor, target: &Target, body: &[u8]) -> Result<Raw, Error> {
        let (mut pod, binding) = (self.get(target)?.value.clone(), parse(body));
        precondition(&pod, "uid", binding.meta("uid").as_str())?;
        if pod.is_terminating() || !pod.spec("nodeName").is_null() {
            return Err(rejection(409, "Conflict", pod.name(), "is being deleted or already assigned"));
        }
        pod["spec"]["nodeName"] = binding["target"]["name"].clone();
        set_condition(&mut pod, "PodScheduled", "True", self.clock);
        self.put(actor, pod);
        Ok(success())
    }
}

fn parse(body: &[u8]) -> Value {
    String::from_utf8_lossy(body).parse().expect("clients send JSON")
}

fn read(resource: &Resource, body: &[u8]) -> Value {
    let decoded = decode::json(body, &resource.schema, FieldValidation::Strict);
    let mut object = decoded.expect("clients keep to the schema").object;
    object["apiVersion"] = resource.api_version().into();
    object["kind"] = resource.kind.as_str().into();
    defaults::apply(resource, &mut object);
    object
}

fn validate(
    resource: &Resource,
    subresource: &str,
    new: &mut Value,
    old: Option<&Value>,
) -> Result<(), Error> {
    defaults::drop_disabled(&resource.schema, new);
    (resource.strategy.prepare)(subresource, new, old);
    let mut errors = validation::validate(resource, subresource, new, old);
    errors.extend(validation::custom::check(resource, subresource, new, old, &mut drop::<String>));
    match errors.first() {
        Some(error) => Err(rejection(422, "Invalid", new.name(), error)),
        None => Ok(()),
    }
}
