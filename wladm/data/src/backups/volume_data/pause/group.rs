//! Finds the volumes that must be copied as of one instant, because a pod uses them together.

use std::collections::{BTreeMap, BTreeSet};

use client::{Key, Object};
use k8s_openapi::api::core::v1::{self as core, Pod};

use crate::volumes::model::Volume;

/// Partitions `volumes`. Each group takes the place of its first member, and has either one volume or only local
/// volumes of one node.
pub(super) fn group(volumes: &[Volume], pods: &[Pod]) -> Vec<Vec<Volume>> {
    let mut by_claim = BTreeMap::new();
    for (index, volume) in volumes.iter().enumerate() {
        by_claim.extend(volume.claim().zip(volume.node()).map(|place| (place, index)));
    }

    // A group is known by the lowest index in it.
    let mut leaders = Vec::from_iter(0..volumes.len());
    for pod in pods {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
        let used = claims(pod).filter_map(|claim| by_claim.get(&(claim, node)).copied());
        let joined = BTreeSet::from_iter(used.map(|index| leaders[index]));
        if let Some(first) = joined.first().filter(|_| joined.len() > 1) {
            leaders.iter_mut().filter(|leader| joined.contains(leader)).for_each(|leader| *leader = *first);
        }
    }

    let mut groups: BTreeMap<usize, Vec<Volume>> = BTreeMap::new();
    for (volume, leader) in volumes.iter().zip(leaders) {
        groups.entry(leader).or_default().push(volume.clone());
    }
    groups.into_values().collect()
}

pub(super) fn uses(pod: &Pod, volume: &Volume) -> bool {
    volume.claim().is_some_and(|own| claims(pod).any(|claim| claim == own))
}

/// The claim behind one of the pod's volumes, which may be ephemeral.
pub(super) fn claim(pod: &Pod, source: &core::Volume) -> Option<Key> {
    let name = match &source.persistent_volume_claim {
        Some(claim) => claim.claim_name.clone(),
        None => source.ephemeral.as_ref().map(|_| format!("{}-{}", pod.name(), source.name))?,
    };
    Some(Key::new(pod.namespace(), name))
}

fn claims(pod: &Pod) -> impl Iterator<Item = Key> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|source| claim(pod, source))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volumes_are_grouped_through_the_pods_of_their_node_and_namespace() {
        let volumes = ["a", "b", "c", "d", "e", "p-scratch"].map(|claim| {
            let mut volume = Volume::example("/volumes".as_ref());
            volume.set(&["spec", "claimRef", "name"], claim);
            volume
        });
        let pods = [
            ("default", "w1", ["c", "e"]),
            ("default", "w1", ["e", "a"]),
            ("default", "w1", ["d", "scratch"]),
            ("default", "w2", ["a", "b"]),
            ("other", "w1", ["a", "b"]),
        ];
        let pods = pods.map(|(namespace, node, claims)| {
            let sources = claims.map(|name| match name {
                "scratch" => json!({"name": name, "ephemeral": {}}),
                _ => json!({"name": name, "persistentVolumeClaim": {"claimName": name}}),
            });
            let spec = json!({"nodeName": node, "containers": [], "volumes": sources});
            api::decode::from_value(&json!({"metadata": {"namespace": namespace, "name": "p"}, "spec": spec}))
                .unwrap()
        });

        let names = |group: &Vec<Volume>| {
            Vec::from_iter(group.iter().map(|volume| volume.claim().unwrap().name)).join(" ")
        };
        assert_eq!(Vec::from_iter(group(&volumes, &pods).iter().map(names)), ["a c e", "b", "d p-scratch"]);
    }
}
