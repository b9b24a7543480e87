//! Where one template belongs, with how many replicas and which overrides. A pure function.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use super::copy::MemberCopy;
use crate::kinds::Id;
use crate::member::{Health, Member};
use crate::names::{PARTITION_ANNOTATION, stable_hash};
use crate::policy::Policy;
use crate::replicas::{self, Candidate, Rules};
use crate::resources::{State, Strategy};
use crate::template::{Content, Patched, Template, hash};

/// The inputs of the decision for one template.
pub(super) struct Inputs<'a> {
    pub(super) id: &'a Id,
    pub(super) template: Arc<Template>,
    pub(super) policy: Option<Arc<Policy>>,
    pub(super) members: &'a [MemberState],
    /// The members' shares so far.
    pub(super) recorded: BTreeMap<String, u32>,
    pub(super) before: Option<&'a Decision>,
}

/// The state of a template in one member.
pub(super) struct MemberState {
    pub(super) member: Arc<Member>,
    pub(super) copy: Option<Arc<MemberCopy>>,
    /// Whether a missing `copy` means that there is none.
    pub(super) is_synced: bool,
    /// Whether the hub has the template's namespace in the member.
    pub(super) has_namespace: bool,
    /// The policy of another template that is placed in the member and depends on this one.
    pub(super) inherited: Option<Arc<Policy>>,
}

pub(super) struct Decision {
    pub(super) template: Arc<Template>,
    /// The policy that selects the template.
    pub(super) policy: Option<Arc<Policy>>,
    pub(super) is_divided: bool,
    /// Whether the shares depend on the previous ones, and so must be persisted at once.
    pub(super) is_sticky: bool,
    /// Whether the decision can change with time alone.
    pub(super) is_provisional: bool,
    /// The placements by member. A member without one must have no copy.
    pub(super) slots: BTreeMap<String, Slot>,
}

pub(super) struct Slot {
    /// `None` for a protected template that no policy places in the member.
    pub(super) policy: Option<Arc<Policy>>,
    /// What to report in place of `Applied`, if the copy is not what the policies ask for.
    pub(super) notice: Option<Progress>,
    /// The desired copy, or why the existing one is left unchanged.
    pub(super) desired: Result<DesiredCopy, Progress>,
    patched: Patched,
    /// The replicas that are assigned to it.
    pub(super) share: Option<u32>,
    pub(super) is_surplus: bool,
    pub(super) copy: Option<Arc<MemberCopy>>,
    pub(super) progress: Progress,
    /// Whether the copy is idle, and stays as it is because it rejects the update.
    pub(super) is_update_skipped: bool,
    /// Whether it is known what runs there, or that the member is lost.
    pub(super) is_known: bool,
}

/// A state, with a message for the user.
pub(super) type Progress = (State, Option<String>);

/// The desired state of a copy in one member.
#[derive(Clone, Debug)]
pub(super) struct DesiredCopy {
    pub(super) content: Arc<Content>,
    /// Overrides the content's replicas.
    pub(super) replicas: Option<u32>,
    /// Overrides the content's partition, which is then not 0.
    partition: Option<u32>,
}

impl DesiredCopy {
    pub(super) fn hash(&self) -> u64 {
        hash(&(self.content.hash, self.replicas, self.partition))
    }

    /// The object to apply.
    pub(super) fn render(&self, id: &Id, template_uid: &str) -> Value {
        let mut object = self.content.render(id, template_uid, self.replicas);
        if let Some(partition) = self.partition {
            object["metadata"]["annotations"][PARTITION_ANNOTATION] =
                self.content.partition.to_string().into();
            object["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = partition.into();
        }
        object
    }
}

impl Decision {
    /// The dependencies that must be copied to a slot's member.
    pub(super) fn dependencies_of<'a>(&'a self, slot: &'a Slot) -> &'a [Id] {
        &slot.desired.as_ref().map_or(&self.template.content, |desired| &desired.content).dependencies
    }

    /// The dependencies that must be copied to any member.
    pub(super) fn dependencies(&self) -> BTreeSet<&Id> {
        self.slots.values().flat_map(|slot| self.dependencies_of(slot)).collect()
    }

    pub(super) fn shares(&self) -> BTreeMap<String, u32> {
        let slots = self.slots.iter().filter(|_| self.is_divided);
        slots.filter_map(|(name, slot)| Some((name.clone(), slot.share?))).collect()
    }
}

/// Decides where a template is placed. The caller fills in each slot's progress.
pub(super) fn decide(inputs: &Inputs<'_>) -> Decision {
    let rules = inputs.policy.as_ref().and_then(|policy| rules(&inputs.template, policy));
    let is_divided = rules.is_some_and(|rules| rules.strategy != Strategy::Duplicate);
    let is_pinned = rules.is_some_and(|rules| rules.is_pinned);
    let candidates: Vec<_> = inputs
        .members
        .iter()
        .map(|member_state| candidate(inputs, member_state, is_divided, is_pinned))
        .collect();
    let counts = rules.as_ref().and_then(|rules| {
        let shares = replicas::shares(rules, &candidates)?;
        Some((replicas::with_surplus(rules, &candidates, &shares), shares))
    });
    let whole = inputs.template.content.partition;
    let partitions = rules
        .zip(counts.as_ref())
        .filter(|_| is_divided && whole > 0)
        .map(|(rules, (_, shares))| replicas::partitions(&rules, &candidates, shares, whole));
    let has_no_target = inputs.policy.is_some() && !candidates.iter().any(|one| one.is_target);
    let hold: Option<Progress> = match inputs.policy.as_ref().and_then(|policy| policy.error.clone()) {
        Some(error) => Some((State::Failed, Some(error))),
        None if rules.is_some() && counts.is_none() => {
            Some((State::Pending, Some("waits for members to be probed".into())))
        }
        // Most likely a typo in the policy. Replicas stay as a surplus, and dependencies stay with their workload.
        None if has_no_target && rules.is_none() && !inputs.id.kind().is_dependency() => {
            Some((State::Pending, Some("stays as it is while the policy selects no member".into())))
        }
        None => None,
    };
    let mut slots = BTreeMap::new();
    for (at, (member_state, candidate)) in inputs.members.iter().zip(&candidates).enumerate() {
        if let Some(slot) = protected(inputs, member_state) {
            slots.insert(member_state.member.name.clone(), slot);
            continue;
        }
        let (kept, share) =
            counts.as_ref().filter(|_| hold.is_none()).map(|(kept, shares)| (kept[at], shares[at])).unzip();
        let (name, is_surplus) = (&member_state.member.name, kept > share);
        let stays = candidate.is_target || is_surplus || hold.is_some() && member_state.copy.is_some();
        let Some(policy) = inputs.policy.as_ref().filter(|_| stays).or(member_state.inherited.as_ref())
        else {
            continue;
        };
        let replicas = kept.filter(|_| is_divided || is_surplus);
        let patched = patched(inputs, policy, &member_state.member, &slots);
        let rejection =
            policy.override_error(inputs.id, &member_state.member, inputs.template.allows_overrides);
        let content = policy.error.clone().or(rejection).map_or_else(|| patched.result.clone(), Err);
        // 0.2.0 sent the whole partition. Dividing it before the user changes it would update pods unasked.
        let has_whole =
            member_state.copy.as_ref().is_some_and(|copy| copy.undivided_partition == Some(whole));
        let partition = partitions
            .as_ref()
            .filter(|_| !has_whole)
            .map(|parts| if is_surplus { whole } else { parts[at] });
        let desired = content
            .map(|content| DesiredCopy {
                partition: partition.filter(|_| content.partition == whole),
                content,
                replicas,
            })
            .map_err(|why| (State::Failed, Some(why)));
        let desired = hold.clone().map_or(desired, Err);
        // A member that joins again may turn out to have the data, so nothing is recorded of it yet.
        let is_unread = is_pinned && !member_state.is_synced;
        let share = match &desired {
            Ok(desired) if replicas.is_none() => desired.content.replicas,
            _ if is_unread && share == Some(0) && candidate.recorded.is_none() => None,
            _ => share.or(candidate.recorded),
        };
        let (policy, copy, progress) = (Some(policy.clone()), member_state.copy.clone(), Progress::default());
        let slot = Slot {
            policy,
            notice: None,
            desired,
            patched,
            share,
            is_surplus,
            copy,
            progress,
            is_update_skipped: false,
            is_known: false,
        };
        slots.insert(name.clone(), slot);
    }
    let may_fail_over = |(one, member_state): (&Candidate, &MemberState)| {
        let share = slots.get(&member_state.member.name).and_then(|slot| slot.share);
        is_divided && matches!(one.health, Health::Lost { .. }) && share > Some(0)
    };
    Decision {
        template: inputs.template.clone(),
        policy: inputs.policy.clone(),
        is_divided,
        is_sticky: is_divided && rules.is_some_and(|rules| rules.is_sticky()),
        is_provisional: slots.values().any(|slot| slot.is_surplus)
            || candidates.iter().zip(inputs.members).any(may_fail_over),
        slots,
    }
}

/// The slot of a copy that no policy may remove, change or keep from being updated, since the policy's author may be
/// unable to write the template. `None` leaves the member to the policies.
fn protected(
    inputs: &Inputs<'_>,
    MemberState { member, copy, has_namespace, .. }: &MemberState,
) -> Option<Slot> {
    let policy = inputs.policy.clone().filter(|policy| policy.error.is_none() && policy.targets(member));
    let Template { content, allows_overrides, is_mandatory, .. } = &*inputs.template;
    let is_protected = if *is_mandatory {
        *has_namespace || copy.is_some() || policy.is_some()
    } else {
        copy.is_some() && inputs.id.kind().is_protected() && !allows_overrides
    };
    if !is_protected {
        return None;
    }
    let notice = match &policy {
        Some(policy) => policy.override_error(inputs.id, member, false).map(|why| {
            (
                State::Failed,
                Some(if *is_mandatory { "a mandatory limit takes no overrides".into() } else { why }),
            )
        }),
        None if *is_mandatory => None,
        None => {
            let why = "no policy places it here, but the copy stays until it or its template is deleted";
            Some((State::Applied, Some(why.to_owned())))
        }
    };
    Some(Slot {
        policy,
        notice,
        desired: Ok(DesiredCopy { content: content.clone(), replicas: None, partition: None }),
        patched: content.patched(inputs.id, &[], None),
        share: None,
        is_surplus: false,
        copy: copy.clone(),
        progress: Progress::default(),
        is_update_skipped: false,
        is_known: false,
    })
}

/// The rules for dividing a template's replicas; `None` for a kind without replicas.
fn rules(template: &Template, policy: &Policy) -> Option<Rules> {
    let spec = &policy.object.spec;
    Some(Rules {
        total: template.content.replicas?,
        strategy: spec.replicas.strategy,
        is_pinned: template.content.has_claims && !spec.failover.move_claims,
        toleration: policy.toleration(),
        stabilization: policy.stabilization(),
    })
}

fn candidate(
    inputs: &Inputs<'_>,
    MemberState { member, copy, .. }: &MemberState,
    is_divided: bool,
    is_pinned: bool,
) -> Candidate {
    let running = copy.as_ref().filter(|copy| !copy.is_terminating).map(|copy| copy.running);
    let found = running.filter(|_| is_pinned).map(|running| running.wanted);
    let recorded = inputs.recorded.get(&member.name).copied().or(found);
    let policy = inputs.policy.as_ref().filter(|policy| policy.targets(member));
    let weight = policy.filter(|_| is_divided).map(|policy| match policy.object.spec.replicas.strategy {
        Strategy::FreeCapacity => member.capacity.fits(inputs.template.pod),
        _ => policy.weight(&member.name),
    });
    Candidate {
        // Replicas with claims stay even in a member that the policy no longer selects.
        is_target: policy.is_some() || is_pinned && recorded > Some(0),
        health: member.health,
        weight: weight.unwrap_or(0),
        rank: weight.map_or(0, |_| stable_hash(&format!("{}/{}", inputs.id, member.name))),
        recorded,
        running: running.unwrap_or_default(),
    }
}

/// Applies a member's overrides. Members with the same ones share a result: `others` are the slots so far.
fn patched(
    inputs: &Inputs<'_>,
    policy: &Policy,
    member: &Member,
    others: &BTreeMap<String, Slot>,
) -> Patched {
    let before = inputs.before.and_then(|before| before.slots.get(&member.name));
    let known = before.into_iter().chain(others.values()).map(|slot| &slot.patched);
    let is_dependency = inputs.policy.as_ref().is_none_or(|own| !std::ptr::eq(&**own, policy));
    inputs.template.content.patched(inputs.id, &policy.patches(inputs.id, member, is_dependency), known)
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;
    use tokio::time::Instant;

    use super::*;
    use crate::kinds::{CONFIG_MAP, DEPLOYMENT, JOB, Kind, LIMITS, STATEFUL_SET};
    use crate::policy::tests::policy;
    use crate::replicas::Running;
    use crate::store::Item;

    /// The decision for a template with 4 replicas. `a` runs them all, `b` inherits `inherited`, and `c` has nothing.
    pub(in crate::placer) fn decided(
        kind: &'static Kind,
        own: Option<Value>,
        inherited: Option<Value>,
    ) -> Decision {
        let claims = if kind == STATEFUL_SET { json!([{}]) } else { json!([]) };
        let spec = json!({"replicas": 4, "volumeClaimTemplates": claims});
        decided_from(kind, &spec, None, [own, inherited])
    }

    /// The decision for a template with this `spec`, whose copy in `a` has `undivided_partition`.
    fn decided_from(
        kind: &'static Kind,
        spec: &Value,
        undivided_partition: Option<u32>,
        policies: [Option<Value>; 2],
    ) -> Decision {
        let (id, now) = (Id::new(kind, "n", "x"), Instant::now());
        let object = json!({"metadata": {"uid": "u", "generation": 7}, "spec": spec});
        let [own, inherited] = policies.map(|spec| spec.map(|spec| policy("p", 2000, &spec)));
        let running = Running { wanted: 4, ready: 4, is_current: true };
        let health = Health::Ready { since: now, seen: now, returned: false };
        let members = ["a", "b", "c"].map(|name| MemberState {
            member: Arc::new(Member { name: name.to_owned(), health, ..Member::default() }),
            copy: (name == "a")
                .then(|| Arc::new(MemberCopy { running, undivided_partition, ..MemberCopy::default() })),
            is_synced: true,
            has_namespace: name != "c",
            inherited: inherited.clone().filter(|_| name == "b"),
        });
        let template = Arc::new(Template::read(&id, &object.to_string().into()).unwrap());
        decide(&Inputs {
            id: &id,
            template,
            policy: own,
            members: &members,
            recorded: BTreeMap::new(),
            before: None,
        })
    }

    #[test]
    fn each_member_gets_its_desired_copy() {
        let patch = |path: &str| json!([{"clusters": {"names": ["b"]}, "patch": [{"op": "replace", "path": path, "value": 1}]}]);
        let mut by_kind = patch("/spec/replicas");
        by_kind[0]["kind"] = json!("ConfigMap");
        let (weighted, only) = (json!({"strategy": "Weighted"}), |names: &[&str]| json!({"names": names}));
        let bad = json!({"labelSelector": {"matchExpressions": [{"key": "a", "operator": "Near"}]}, "names": ["c"]});
        let (role, mut of_role) = (Kind::named("Role").unwrap(), by_kind.clone());
        (of_role[0]["kind"], of_role[0]["group"]) = (role.name.into(), role.group.into());
        let [quota, range] = LIMITS.map(|name| Kind::intern(name, &client::Target::default()).unwrap());
        let claims = client::Target { group: "resource.k8s.io".into(), ..client::Target::default() };
        let claim = Kind::intern("ResourceClaim", &claims).unwrap();
        for (kind, own, inherited, expected) in [
            (role, Some(json!({"overrides": of_role})), None, "a=4 b=Failed c=4"),
            (role, None, None, "a=4"),
            (role, Some(json!({"clusters": only(&["c"])})), None, "a=4 c=4"),
            (role, Some(json!({"clusters": only(&["typo"])})), None, "a=4"),
            (role, Some(json!({"clusters": bad})), None, "a=4 c=Failed"),
            (claim, None, None, ""),
            (quota, None, None, "a=4"),
            (range, Some(json!({"clusters": only(&["a"])})), None, "a=4"),
            (DEPLOYMENT, None, None, ""),
            (DEPLOYMENT, Some(json!({"overrides": patch("/spec/replicas")})), None, "a=4 b=1 c=4"),
            (DEPLOYMENT, Some(json!({"overrides": patch("/no/such")})), None, "a=4 b=Failed c=4"),
            (
                DEPLOYMENT,
                Some(json!({"replicas": weighted, "clusters": only(&["b", "c"])})),
                None,
                "a=4 b=2 c=2",
            ),
            (STATEFUL_SET, Some(json!({"replicas": weighted, "clusters": only(&["b"])})), None, "a=4 b=0"),
            (STATEFUL_SET, Some(json!({"clusters": only(&["b"])})), None, "a=4 b=4"),
            (JOB, Some(json!({"clusters": only(&["typo"])})), None, "a=Pending"),
            (JOB, Some(json!({"clusters": only(&["b"])})), None, "b=4"),
            (DEPLOYMENT, Some(json!({"clusters": bad})), None, "a=Failed c=Failed"),
            (CONFIG_MAP, None, Some(json!({"overrides": patch("/spec/replicas")})), "b=4"),
            (CONFIG_MAP, None, Some(json!({"overrides": by_kind})), "b=1"),
            (CONFIG_MAP, Some(json!({"clusters": only(&["c"])})), Some(json!({})), "b=4 c=4"),
        ] {
            let describe = |(name, slot): (&String, &Slot)| match &slot.desired {
                Ok(desired) => {
                    format!("{name}={}", desired.render(&Id::new(kind, "n", "x"), "u")["spec"]["replicas"])
                }
                Err((state, _)) => format!("{name}={state:?}"),
            };
            let slots: Vec<_> = decided(kind, own, inherited).slots.iter().map(describe).collect();
            assert_eq!(slots.join(" "), expected);
        }
    }

    #[test]
    fn a_partition_is_divided_unless_that_would_update_pods_unasked() {
        let path = "/spec/updateStrategy/rollingUpdate/partition";
        let spec = json!({"replicas": 12, "updateStrategy": {"rollingUpdate": {"partition": 6}}});
        let overrides =
            json!([{"clusters": {"names": ["b"]}, "patch": [{"op": "replace", "path": path, "value": 1}]}]);
        for (change, undivided, expected) in [
            (json!({}), None, [2, 2, 2]),
            (json!({}), Some(6), [6, 2, 2]),
            (json!({}), Some(7), [2, 2, 2]),
            (json!({"overrides": overrides}), None, [2, 1, 2]),
            (json!({"clusters": {"names": ["b", "c"]}}), None, [6, 3, 3]),
            (json!({"replicas": {"strategy": "Duplicate"}}), None, [6, 6, 6]),
        ] {
            let policy = api::patch::merge(&json!({"replicas": {"strategy": "Weighted"}}), &change);
            let slots = decided_from(STATEFUL_SET, &spec, undivided, [Some(policy), None]).slots;
            let copies = slots
                .into_values()
                .map(|slot| slot.desired.unwrap().render(&Id::new(STATEFUL_SET, "n", "x"), "u"));
            let found = Vec::from_iter(copies.map(|copy| copy.pointer(path).unwrap().clone()));
            assert_eq!(found, expected, "{change} {undivided:?}");
        }
    }
}
