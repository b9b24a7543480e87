//! Finds the Services and NetworkPolicies whose rules nftables rejects, by bisection with dry runs.

use client::{Key, Object};

use crate::nft::{Family, NftError, Table};
use crate::pods::attachments::Attachment;
use crate::policy::gate::Gate;
use crate::policy::{self, BuiltIns, Observed, PolicyCache};
use crate::problems::{Kind, Problems};
use crate::services::{Rendered, Services};

/// The most culprits of one kind that one sync searches for. The next sync finds further ones.
const MAX_CULPRITS: usize = 16;

/// An object, and the error with which nftables rejects its rules.
pub(crate) type Culprit = (Kind, Key, NftError);

/// The inputs of the services and policy tables at one moment. Objects are sorted by age, the oldest first.
pub(crate) struct Suspects {
    pub empty_tables: [Services; 2],
    pub services: Vec<(Key, [Rendered; 2])>,
    pub observed: Observed,
    pub node: String,
    pub built_ins: BuiltIns,
    pub attachments: Option<Vec<Attachment>>,
}

impl Suspects {
    /// The objects whose rules `check` rejects. There are none if it also rejects the tables without any object.
    pub(crate) fn culprits(&self, check: impl Fn(&str) -> Result<(), NftError>) -> Vec<Culprit> {
        let policies = &self.observed.policies;
        let services = bisect(self.services.len(), |subset| check(&self.services_ruleset(subset)));
        let services =
            services.into_iter().map(|(index, error)| (Kind::Service, self.services[index].0.clone(), error));
        let rejected = bisect(policies.len(), |subset| check(&self.policy_ruleset(subset)));
        services
            .chain(
                rejected
                    .into_iter()
                    .map(|(index, error)| (Kind::NetworkPolicy, policies[index].key(), error)),
            )
            .collect()
    }

    fn services_ruleset(&self, subset: &[usize]) -> String {
        let mut tables = self.empty_tables.each_ref().map(Services::emptied);
        for (key, rendered) in subset.iter().map(|index| &self.services[*index]) {
            for (table, rendered) in tables.iter_mut().zip(rendered) {
                table.install(key, rendered.clone());
            }
        }
        tables.iter_mut().map(|services| services.table().replacement()).collect()
    }

    fn policy_ruleset(&self, subset: &[usize]) -> String {
        let policies = subset.iter().map(|index| self.observed.policies[*index].clone()).collect();
        let gate = Gate::new(
            Observed { policies, ..self.observed.clone() },
            &self.node,
            self.attachments.as_deref(),
        );
        let mut tables = Family::ALL.map(policy::table);
        let mut cache = PolicyCache::default();
        gate.render(&self.built_ins, &mut cache, &mut Problems::default(), &mut policy::set_in(&mut tables));
        tables.iter().map(Table::replacement).collect()
    }
}

/// The indices below `count` that `check` rejects alone, or together with one lower index.
fn bisect<E>(count: usize, check: impl Fn(&[usize]) -> Result<(), E>) -> Vec<(usize, E)> {
    let (mut suspects, mut culprits) = (Vec::from_iter(0..count), Vec::new());
    let fails = |subset: &[usize]| check(subset).is_err();
    if suspects.is_empty() || fails(&[]) {
        return culprits;
    }
    while culprits.len() < MAX_CULPRITS && !suspects.is_empty() && fails(&suspects) {
        let witness = narrow(&suspects, &fails);
        // A failure that takes more than two objects, such as a ruleset that is too large, is no object's fault.
        let (Err(error), Some(&culprit)) = (check(&witness), witness.last()) else { break };
        suspects.retain(|index| *index != culprit);
        culprits.push((culprit, error));
    }
    culprits
}

/// Narrows suspects that fail together down to one, or to two if each half passes by itself.
fn narrow(mut suspects: &[usize], fails: &impl Fn(&[usize]) -> bool) -> Vec<usize> {
    while suspects.len() > 1 {
        let (older, younger) = suspects.split_at(suspects.len() / 2);
        let Some(half) = [older, younger].into_iter().find(|half| fails(half)) else {
            // The last element of the shortest prefix of `list` that fails together with `with`.
            let first_conflict = |list: &[usize], with: &[usize]| {
                let ends = Vec::from_iter(1..list.len());
                list[ends.partition_point(|end| !fails(&[&list[..*end], with].concat()))]
            };
            let second = first_conflict(younger, older);
            return vec![first_conflict(older, &[second]), second];
        };
        suspects = half;
    }
    suspects.to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_objects_that_fail_alone_or_in_a_pair_are_culprits() {
        type Fails = fn(&[usize]) -> bool;
        let cases: [(Fails, &[usize]); 6] = [
            (|_| false, &[]),
            (|_| true, &[]),
            (|subset| subset.len() > 60, &[]),
            (|subset| subset.iter().any(|index| [0, 41, 99].contains(index)), &[0, 41, 99]),
            (|subset| subset.contains(&7) && subset.contains(&80), &[80]),
            (|subset| subset.contains(&49) && subset.contains(&99), &[99]),
        ];
        for (fails, expected) in cases {
            let found = bisect(100, |subset| if fails(subset) { Err(()) } else { Ok(()) });
            assert_eq!(found.iter().map(|(index, ())| *index).collect::<Vec<_>>(), expected);
        }
    }
}
