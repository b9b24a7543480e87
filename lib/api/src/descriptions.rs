//! The descriptions and required fields of built-in types, from `k8s-openapi`.

use std::collections::HashMap;

use schemars::SchemaGenerator;
use serde_json::{Map, Value};

/// The schemas of these packages' kinds and of all they refer to, by name as `io.k8s.api.core.v1.Pod`.
pub(crate) fn schemas<'a>(packages: impl Iterator<Item = &'a str>) -> Map<String, Value> {
    let mut generator = SchemaGenerator::default();
    packages.for_each(|package| visit(package, &mut generator));
    visit("meta.v1", &mut generator);
    generator.take_definitions(false)
}

/// The descriptions of fields named as `core.v1.PodSpec.nodeName`. An unknown field has no entry.
pub(crate) fn for_fields<'a>(fields: impl Iterator<Item = &'a str> + Clone) -> HashMap<&'a str, String> {
    let schemas = schemas(fields.clone().filter_map(|field| field.rsplitn(3, '.').nth(2)));
    let describe = |field: &'a str| {
        let (owner, property) = field.rsplit_once('.')?;
        let (_, schema) = schemas.iter().find(|(name, _)| name.ends_with(owner))?;
        Some((field, schema["properties"][property]["description"].as_str()?.to_owned()))
    };
    fields.filter_map(describe).collect()
}

macro_rules! visit {
    ($generator:ident, $($module:ident)::+: $($kind:ident)*) => {{
        use k8s_openapi::$($module)::+ as package;
        $($generator.subschema_for::<package::$kind>();)*
    }};
}

/// Adds a package's kinds to the generator; they reference all its other types.
fn visit(package: &str, generator: &mut SchemaGenerator) {
    match package {
        "core.v1" => {
            visit!(generator, api::core::v1: Binding ComponentStatus ConfigMap Endpoints Event LimitRange
            Namespace Node PersistentVolume PersistentVolumeClaim Pod PodTemplate ReplicationController
            ResourceQuota Secret Service ServiceAccount)
        }
        "apiregistration.v1" => {
            visit!(generator, kube_aggregator::pkg::apis::apiregistration::v1: APIService)
        }
        "apps.v1" => {
            visit!(generator, api::apps::v1: ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet)
        }
        "events.v1" => visit!(generator, api::events::v1: Event),
        "authentication.v1" => {
            visit!(generator, api::authentication::v1: SelfSubjectReview TokenRequest TokenReview)
        }
        "authorization.v1" => {
            visit!(generator, api::authorization::v1: LocalSubjectAccessReview SelfSubjectAccessReview
            SelfSubjectRulesReview SubjectAccessReview)
        }
        "autoscaling.v1" => visit!(generator, api::autoscaling::v1: HorizontalPodAutoscaler Scale),
        "autoscaling.v2" => visit!(generator, api::autoscaling::v2: HorizontalPodAutoscaler),
        "batch.v1" => visit!(generator, api::batch::v1: CronJob Job),
        "certificates.v1" => visit!(generator, api::certificates::v1: CertificateSigningRequest),
        "networking.v1" => {
            visit!(generator, api::networking::v1: IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR)
        }
        "policy.v1" => visit!(generator, api::policy::v1: Eviction PodDisruptionBudget),
        "rbac.v1" => visit!(generator, api::rbac::v1: ClusterRole ClusterRoleBinding Role RoleBinding),
        "storage.v1" => visit!(generator, api::storage::v1: CSIDriver CSINode CSIStorageCapacity StorageClass
            VolumeAttachment VolumeAttributesClass),
        "admissionregistration.v1" => {
            visit!(generator, api::admissionregistration::v1: MutatingAdmissionPolicy
            MutatingAdmissionPolicyBinding MutatingWebhookConfiguration ValidatingAdmissionPolicy
            ValidatingAdmissionPolicyBinding ValidatingWebhookConfiguration)
        }
        "apiextensions.v1" => {
            visit!(generator, apiextensions_apiserver::pkg::apis::apiextensions::v1: CustomResourceDefinition)
        }
        "scheduling.v1" => visit!(generator, api::scheduling::v1: PriorityClass),
        "coordination.v1" => visit!(generator, api::coordination::v1: Lease),
        "node.v1" => visit!(generator, api::node::v1: RuntimeClass),
        "discovery.v1" => visit!(generator, api::discovery::v1: EndpointSlice),
        "resource.v1" => {
            visit!(generator, api::resource::v1: DeviceClass ResourceClaim ResourceClaimTemplate ResourceSlice)
        }
        "flowcontrol.v1" => visit!(generator, api::flowcontrol::v1: FlowSchema PriorityLevelConfiguration),
        "meta.v1" => {
            visit!(generator, apimachinery::pkg::apis::meta::v1: APIGroupList APIResourceList APIVersions DeleteOptions
            ObjectMeta Status);
            visit!(generator, apimachinery::pkg::version: Info)
        }
        _ => {}
    }
}
