//! Extreme templates and policies go through a decision, rendering and the status.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::kinds::{Id, KINDS, Kind};
use crate::member::{Health, Member};
use crate::placer::copy::MemberCopy;
use crate::placer::decision::{Inputs, MemberState, decide};
use crate::placer::{aggregate, status};
use crate::policy::{self, Policy};
use crate::store::Item;
use crate::template::Template;

/// Places the object in two ready members and a lost one, twice: the second time each has its copy.
fn place(object: &Value, policy: &Value) {
    let kind = Kind::named(object["kind"].as_str().unwrap()).unwrap();
    let (id, now) = (Id::new(kind, "n", object["metadata"]["name"].as_str().unwrap()), Instant::now());
    let Some(template) = Template::read(&id, &object.to_string().into()).map(Arc::new) else { return };
    let policies = [Arc::new(Policy::new(client::decode(policy.to_string().as_bytes()).unwrap()))];
    policy::winner(&policies, &id, &template.labels);
    let ready = Health::Ready { since: now, seen: now, returned: true };
    let mut members =
        [("a", ready), ("b", ready), ("c", Health::Lost { since: now })].map(|(name, health)| {
            let member = Arc::new(Member { name: name.to_owned(), health, ..Member::default() });
            MemberState { member, copy: None, is_synced: true, has_namespace: true, inherited: None }
        });
    for recorded in [0, u32::MAX] {
        let recorded = BTreeMap::from(["a", "b", "c"].map(|name| (name.to_owned(), recorded)));
        let (template, policy) = (template.clone(), Some(policies[0].clone()));
        let mut decision =
            decide(&Inputs { id: &id, template, policy, members: &members, recorded, before: None });
        for member_state in &mut members {
            let Some(slot) = decision.slots.get_mut(&member_state.member.name) else { continue };
            slot.is_known = true;
            let Ok(desired) = &slot.desired else { continue };
            let mut copy = desired.render(&id, "u");
            (copy["metadata"]["uid"], copy["metadata"]["resourceVersion"]) = (json!("c"), json!("1"));
            copy["status"] = object["status"].clone();
            member_state.copy = MemberCopy::read(&id, &copy.to_string().into()).map(Arc::new);
        }
        status::placement(&id, &decision);
        aggregate::patch(kind, &decision, Timestamp::UNIX_EPOCH);
    }
}

#[test]
fn extreme_templates_are_placed() {
    let policy = json!({"spec": {
        "replicas": {"strategy": "FreeCapacity"},
        "overrides": [{"patch": [{"op": "add", "path": "/metadata/labels/a", "value": "b"}]}],
    }});
    extremes::check(&Vec::from_iter(KINDS.iter().map(|kind| kind.name)), |object| place(object, &policy));
}

#[test]
fn extreme_policies_place_the_largest_workload() {
    let object = json!({"kind": "Deployment", "metadata": {"name": "web", "uid": "u"}, "spec": {"replicas": i32::MAX}});
    extremes::check(&["PlacementPolicy"], |policy| place(&object, policy));
}
