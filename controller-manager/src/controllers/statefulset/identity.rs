//! A StatefulSet pod's identity: its ordinal, name, hostname, labels and claims.

use std::collections::HashMap;

use client::{Key, Object};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    self, PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, PodTemplateSpec, Volume,
};

use crate::pods::{self, Pod};
use crate::unknown_fields;

pub(super) const REVISION_LABEL: &str = "controller-revision-hash";
const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// The pod's ordinal; `None` if its name is not that of one of the set's pods.
pub(super) fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let digits = pod.name().strip_prefix(set.name())?.strip_prefix('-')?;
    digits.parse().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The revision that a pod was made from.
pub(super) fn revision(pod: &Pod) -> &str {
    pod.labels.get(REVISION_LABEL).map_or("", String::as_str)
}

/// Builds the pod with that ordinal from a revision's template. Upstream: `newStatefulSetPod`.
pub(super) fn pod(set: &StatefulSet, template: &PodTemplateSpec, revision: &str, ordinal: i32) -> v1::Pod {
    let mut pod = pods::from_template(template, set.controller_reference(), set.namespace());
    let name = format!("{}-{ordinal}", set.name());
    pod.metadata.name = Some(name.clone());
    pod.metadata.labels.get_or_insert_default().insert(REVISION_LABEL.to_owned(), revision.to_owned());
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(name);
    spec.subdomain =
        set.spec.as_ref().and_then(|spec| spec.service_name.clone()).filter(|name| !name.is_empty());
    update_identity(set, &mut pod, ordinal);
    pod
}

/// Whether [`update_identity`] would leave the pod unchanged. Upstream: `identityMatches` and `storageMatches`.
pub(super) fn identity_matches(set: &StatefulSet, pod: &Pod, ordinal: i32) -> bool {
    let has_label = |label: &str, value: &str| pod.labels.get(label).is_some_and(|known| known == value);
    let volumes: HashMap<_, _> =
        pod.volumes.iter().map(|volume| (volume.name.as_str(), volume.claim.as_deref())).collect();
    let has_volume = |(template, claim): &(&PersistentVolumeClaim, Key)| {
        volumes.get(template.name()) == Some(&Some(claim.name.as_str()))
    };
    has_label(NAME_LABEL, pod.name())
        && has_label(INDEX_LABEL, &ordinal.to_string())
        && claims(set, ordinal).iter().all(has_volume)
}

/// Sets the labels and claim volumes that belong to the pod's ordinal. Returns true if the pod changed.
pub(super) fn update_identity(set: &StatefulSet, pod: &mut v1::Pod, ordinal: i32) -> bool {
    let name = pod.name().to_owned();
    let mut changed = false;
    let labels = pod.metadata.labels.get_or_insert_default();
    for (label, value) in [(NAME_LABEL, name), (INDEX_LABEL, ordinal.to_string())] {
        changed |= labels.insert(label.to_owned(), value.clone()).is_none_or(|before| before != value);
    }
    let volumes = pod.spec.get_or_insert_default().volumes.get_or_insert_default();
    let mut indexes: HashMap<_, _> =
        volumes.iter().enumerate().map(|(at, volume)| (volume.name.clone(), at)).collect();
    let had = volumes.len();
    for (template, claim) in claims(set, ordinal) {
        let at = *indexes.entry(template.name().to_owned()).or_insert(volumes.len());
        if at == volumes.len() {
            volumes.push(Volume::default());
        }
        if volumes[at].persistent_volume_claim.as_ref().is_none_or(|known| known.claim_name != claim.name) {
            let source = PersistentVolumeClaimVolumeSource { claim_name: claim.name, read_only: None };
            let name = template.name().to_owned();
            volumes[at] = Volume { name, persistent_volume_claim: Some(source), ..Default::default() };
            changed = true;
        }
    }
    // The added volumes come first, the last template's before the others.
    volumes[had..].reverse();
    volumes.rotate_left(had);
    if volumes.is_empty() {
        pod.spec.get_or_insert_default().volumes = None;
    }
    changed
}

/// Each volume claim template, with the key of its claim for that ordinal.
pub(super) fn claims(set: &StatefulSet, ordinal: i32) -> Vec<(&PersistentVolumeClaim, Key)> {
    let templates = set.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten());
    let key = |template: &str| Key::new(set.namespace(), format!("{template}-{}-{ordinal}", set.name()));
    templates.map(|template| (template, key(template.name()))).collect()
}

/// One of [`claims`] as it is created.
pub(super) fn claim(set: &StatefulSet, template: &PersistentVolumeClaim, key: Key) -> PersistentVolumeClaim {
    let mut claim = PersistentVolumeClaim { status: None, ..template.clone() };
    (claim.metadata.namespace, claim.metadata.name) = (Some(key.namespace), Some(key.name));
    let labels = set.spec.iter().filter_map(|spec| spec.selector.match_labels.clone()).flatten();
    claim.metadata.labels.get_or_insert_default().extend(labels);

    let mut templates = set.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten());
    let index = templates.position(|other| std::ptr::eq(other, template)).unwrap_or_default();
    unknown_fields::inherit(&mut claim, "/spec", set, &format!("/spec/volumeClaimTemplates/{index}/spec"));
    claim
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_pod_has_claims_of_its_own() {
        let set: StatefulSet = serde_json::from_value(json!({
            "metadata": {"name": "db", "namespace": "a"},
            "spec": {
                "selector": {"matchLabels": {"app": "db"}},
                "template": {"spec": {"containers": [], "volumes": [{"name": "tmp", "emptyDir": {}}]}},
                "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {}}],
            },
        }))
        .unwrap();
        let mut pod = pod(&set, &set.spec.as_ref().unwrap().template, "db-1", 2);
        let volumes = serde_json::to_value(&pod.spec.as_ref().unwrap().volumes).unwrap();
        assert_eq!(
            volumes,
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data-db-2"}}, {"name": "tmp", "emptyDir": {}}])
        );
        assert!(!update_identity(&set, &mut pod, 2) && identity_matches(&set, &Pod::from(&pod), 2));
        for (path, value) in
            [("metadata.labels", json!({NAME_LABEL: "db-2"})), ("spec.volumes", json!([{"name": "data"}]))]
        {
            let mut wrong =
                crate::tests::fixtures::parse(&crate::tests::fixtures::with(&json!(pod), path, value));
            assert!(
                !identity_matches(&set, &Pod::from(&wrong), 2) && update_identity(&set, &mut wrong, 2),
                "{path}"
            );
        }
        assert_eq!(ordinal(&set, &Pod::from(&pod)), Some(2));
        pod.metadata.name = Some("db-web-2".to_owned());
        assert_eq!(ordinal(&set, &Pod::from(&pod)), None);
    }

    #[test]
    fn a_pod_is_named_and_labelled_by_its_ordinal() {
        let set = json!({"metadata": {"name": "db"}, "spec": {"serviceName": "peers"}});
        let made = pod(&serde_json::from_value(set).unwrap(), &PodTemplateSpec::default(), "db-r", 2);
        assert_eq!(
            json!(made.metadata.labels),
            json!({NAME_LABEL: "db-2", INDEX_LABEL: "2", REVISION_LABEL: "db-r"})
        );
        let spec = made.spec.unwrap();
        assert_eq!(
            json!([made.metadata.name, spec.hostname, spec.subdomain]),
            json!(["db-2", "db-2", "peers"])
        );
    }

    mod recorded {
        use super::*;
        use crate::tests::recording::Recording;

        #[test]
        #[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
        fn pods_are_made_as_recorded() {
            let recording = Recording::read("statefulset-ordered");
            let set = &recording.versions::<StatefulSet>()[0].1;
            let recorded = &recording.versions::<v1::Pod>()[0].1;
            let made = pod(set, &set.spec.as_ref().unwrap().template, revision(&Pod::from(&**recorded)), 0);
            assert_eq!(made.metadata.name, recorded.metadata.name);
            assert_eq!(made.metadata.generate_name, recorded.metadata.generate_name);
            assert_eq!(made.metadata.labels, recorded.metadata.labels);
            assert_eq!(made.metadata.owner_references, recorded.metadata.owner_references);
            let (made, recorded) = (made.spec.unwrap(), recorded.spec.as_ref().unwrap());
            assert_eq!((&made.hostname, &made.subdomain), (&recorded.hostname, &recorded.subdomain));
        }
    }
}
