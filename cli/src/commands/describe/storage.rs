//! PersistentVolumes, claims, their classes, and CSINodes.

use anyhow::Result;
use serde_json::Value;

use super::text::{
    ANNOTATIONS, CREATED, INLINE_ANNOTATIONS, LABELS, NAME, NAMESPACE, PrefixWriter, concat, fill,
};
use super::{pod, related, volume};
use crate::lookup::{Lookup, uses_claim};
use crate::session::Session;

const FINALIZERS: &str = "Finalizers:\t{list metadata.finalizers}";

pub(super) fn volume(text: &mut PrefixWriter, object: &Value) {
    let spec = &object["spec"];
    text.lines(0, object, &[NAME, LABELS, ANNOTATIONS, FINALIZERS]);
    text.field(0, "StorageClass", volume::class_name(object));
    pod::phase(text, object);
    text.field(0, "Claim", &fill("{claimRef.namespace}/{claimRef.name?}", spec).unwrap_or_default());
    text.lines(
        0,
        spec,
        &["Reclaim Policy:\t{persistentVolumeReclaimPolicy}", "Access Modes:\t{modes accessModes}"],
    );
    text.lines(0, spec, &["VolumeMode:\t{volumeMode?}", "Capacity:\t{capacity.storage|0}"]);
    if spec.has("nodeAffinity.required") {
        text.line(0, "Node Affinity:\t\n  Required Terms:\t");
        terms(text, 2, spec.items("nodeAffinity.required.nodeSelectorTerms"), "matchExpressions");
    } else {
        text.field(0, "Node Affinity", "<none>");
    }
    text.lines(0, object, &["Message:\t{status.message}", "Source:"]);
    volume::source(text, spec, true);
}

pub(super) async fn claim(text: &mut PrefixWriter, session: &Session, claim: &Value) -> Result<()> {
    text.lines(0, claim, &[NAME, NAMESPACE]);
    text.field(0, "StorageClass", volume::class_name(claim));
    pod::phase(text, claim);
    text.lines(0, claim, &["Volume:\t{spec.volumeName}", LABELS, ANNOTATIONS, FINALIZERS]);
    volume::claim_tail(text, 0, claim);
    let pods = related(session, "pods", claim.namespace(), "", "").await?;
    let users = pods.iter().filter(|pod| uses_claim(pod, claim)).map(|pod| pod.name().to_owned());
    text.list(0, "Used By", &users.collect::<Vec<_>>());
    let title = "Conditions:\n  Type\tStatus\tLastProbeTime\tLastTransitionTime\tReason\tMessage\n  \
                 ----\t------\t-----------------\t------------------\t------\t-------";
    let row = "{type} \t{status} \t{time lastProbeTime} \t{time lastTransitionTime} \t{reason} \t{message}";
    text.section(0, title, claim.items("status.conditions"), &[row]);
    Ok(())
}

pub(super) fn class(text: &mut PrefixWriter, class: &Value) {
    let keys =
        ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
    text.lines(0, class, &[NAME]);
    text.field(
        0,
        "IsDefaultClass",
        if keys.iter().any(|key| class.annotation(key) == "true") { "Yes" } else { "No" },
    );
    text.lines(
        0,
        class,
        &[INLINE_ANNOTATIONS, "Provisioner:\t{provisioner}", "Parameters:\t{pairs parameters}"],
    );
    text.lines(0, class, &["AllowVolumeExpansion:\t{Bool allowVolumeExpansion|<unset>}"]);
    if class.items("mountOptions").is_empty() {
        text.field(0, "MountOptions", "<none>");
    }
    text.section(0, "MountOptions:", class.items("mountOptions"), &["{}"]);
    text.lines(0, class, &["ReclaimPolicy:\t{reclaimPolicy?}", "VolumeBindingMode:\t{volumeBindingMode?}"]);
    if class.has("allowedTopologies") {
        text.field(0, "AllowedTopologies", "");
        terms(text, 1, class.items("allowedTopologies"), "matchLabelExpressions");
    }
}

pub(super) fn attributes_class(text: &mut PrefixWriter, class: &Value) {
    text.lines(
        0,
        class,
        &[NAME, INLINE_ANNOTATIONS, "DriverName:\t{driverName}", "Parameters:\t{pairs parameters}"],
    );
}

pub(super) fn csi_node(text: &mut PrefixWriter, node: &Value) {
    text.lines(0, node, &[NAME, LABELS, ANNOTATIONS, CREATED, "Spec:"]);
    let count = "  Allocatables:\n        Count:\t{allocatable.count?}";
    let driver = ["{name}:", "  Node ID:\t{nodeID}", count, "  Topology Keys:\t{list topologyKeys?}"];
    text.section(1, "Drivers:", node.items("spec.drivers"), &driver);
}

fn terms(text: &mut PrefixWriter, level: usize, terms: &[Value], field: &str) {
    for (index, term) in terms.iter().enumerate() {
        let parts = ["{key} {lower operator|in}", " [{words values?}]"];
        let expressions: Vec<_> = term.items(field).iter().map(|item| concat(&parts, item)).collect();
        text.list(level, &format!("Term {index}"), &expressions);
    }
}

pub(super) fn version_migration(text: &mut PrefixWriter, migration: &Value) {
    text.lines(0, migration, &[NAME, LABELS, ANNOTATIONS, CREATED]);
    let resource = concat(&["{resource}", ".{group?}"], migration.at("spec.resource"));
    text.field(0, "Resource", &resource);

    let state = ["Failed", "Succeeded", "Running"].into_iter().find(|state| migration.is(state));
    text.field(0, "Status", state.unwrap_or("Pending"));
    text.lines(0, migration, &["Resource Version:\t{status.resourceVersion?}"]);
    text.conditions(migration);
}
