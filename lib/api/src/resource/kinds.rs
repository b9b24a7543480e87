//! The built-in kinds, one line each, in the order of discovery.

use release::Gate;

use super::builtin::Scope::{Cluster, Namespaced};
use super::builtin::{CONNECT, Group, READ_WRITE, SCALE, STATUS, SubresourceRow, group, kind};
use super::prepare;
use crate::validation::{
    admission_policies, authorization, autoscaling, certificates, classes, config, custom, device_taints,
    devices, endpoints, events, flow_control, jobs, migrations, networking, nodes, persistent_volumes,
    pod_certificates, pods, quotas, rbac, resource_slices, services, stateful_sets, storage, trust_bundles,
    warnings, webhooks, workloads,
};

#[rustfmt::skip]
pub(super) static GROUPS: &[Group] = &[
    group("", "v1", &[
        kind("Binding", "bindings", Namespaced).verbs("create"),
        kind("ComponentStatus", "componentstatuses", Cluster).short(&["cs"]).verbs("get list").deprecated("v1 ComponentStatus is deprecated in v1.19+"),
        kind("ConfigMap", "configmaps", Namespaced).short(&["cm"]).validate(config::validate_config_map),
        kind("Endpoints", "endpoints", Namespaced).short(&["ep"]).upsert().validate(endpoints::validate_endpoints).warn(warnings::for_endpoints).deprecated("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"),
        kind("Event", "events", Namespaced).short(&["ev"]).upsert().select(EVENT_FIELDS).validate(events::validate_core_event),
        kind("LimitRange", "limitranges", Namespaced).short(&["limits"]).upsert().validate(quotas::validate_limit_range),
        kind("Namespace", "namespaces", Cluster).short(&["ns"]).verbs("create delete get list patch update watch").with(&[("finalize", "", "update"), STATUS]).select(&["status.phase"]).prepare(prepare::namespace).validate(config::validate_namespace),
        kind("Node", "nodes", Cluster).short(&["no"]).with(&[("proxy", "/v1/NodeProxyOptions", CONNECT), STATUS]).select(&["spec.unschedulable"]).prepare(prepare::node).validate(nodes::validate_node).warn(warnings::for_node),
        kind("PersistentVolumeClaim", "persistentvolumeclaims", Namespaced).short(&["pvc"]).with(&[STATUS]).prepare(prepare::persistent_volume_claim).validate(persistent_volumes::validate_claim).warn(warnings::for_claim),
        kind("PersistentVolume", "persistentvolumes", Cluster).short(&["pv"]).with(&[STATUS]).validate(persistent_volumes::validate_volume).prepare(prepare::persistent_volume).warn(warnings::for_volume),
        kind("Pod", "pods", Namespaced).short(&["po"]).category("all").with(POD_SUBRESOURCES).generation().select(&["spec.nodeName", "spec.restartPolicy", "spec.schedulerName", "spec.serviceAccountName", "spec.hostNetwork", "status.phase", "status.podIP", "status.podIPs", "status.nominatedNodeName"]).prepare(prepare::pod).validate(pods::validate_pod).warn(warnings::for_pod),
        kind("PodTemplate", "podtemplates", Namespaced).generation().validate(workloads::validate_pod_template).warn(warnings::for_workload),
        kind("ReplicationController", "replicationcontrollers", Namespaced).short(&["rc"]).category("all").with(&[SCALE, STATUS]).generation().select(&["status.replicas"]).validate(workloads::validate_replication_controller).warn(warnings::for_workload),
        kind("ResourceQuota", "resourcequotas", Namespaced).short(&["quota"]).with(&[STATUS]).validate(quotas::validate_quota).warn(warnings::for_quota),
        kind("Secret", "secrets", Namespaced).select(&["type"]).validate(config::validate_secret).warn(config::tls_secret_warnings),
        kind("ServiceAccount", "serviceaccounts", Namespaced).short(&["sa"]).with(&[("token", "authentication.k8s.io/v1/TokenRequest", "create")]).prepare(prepare::service_account).validate(config::validate_service_account).warn(warnings::for_service_account),
        kind("Service", "services", Namespaced).short(&["svc"]).category("all").with(&[("proxy", "/v1/ServiceProxyOptions", CONNECT), STATUS]).upsert().select(&["spec.clusterIP", "spec.type"]).prepare(prepare::service).validate(services::validate_service).warn(warnings::for_service),
    ]),
    group("apiregistration.k8s.io", "v1", &[
        kind("APIService", "apiservices", Cluster).category(API).with(&[STATUS]).conditional().prepare(prepare::api_service).validate(webhooks::validate_api_service),
    ]),
    group("apps", "v1", &[
        kind("ControllerRevision", "controllerrevisions", Namespaced).validate(workloads::validate_revision),
        kind("DaemonSet", "daemonsets", Namespaced).short(&["ds"]).category("all").with(&[STATUS]).generation().prepare(prepare::daemon_set).validate(workloads::validate_daemon_set).warn(warnings::for_workload),
        kind("Deployment", "deployments", Namespaced).short(&["deploy"]).category("all").with(&[SCALE, STATUS]).generation().prepare(prepare::deployment).validate(workloads::validate_deployment).warn(warnings::for_workload),
        kind("ReplicaSet", "replicasets", Namespaced).short(&["rs"]).category("all").with(&[SCALE, STATUS]).generation().validate(workloads::validate_replica_set).warn(warnings::for_workload),
        kind("StatefulSet", "statefulsets", Namespaced).short(&["sts"]).category("all").with(&[SCALE, STATUS]).generation().validate(stateful_sets::validate_stateful_set).warn(warnings::for_workload),
    ]),
    group("events.k8s.io", "v1", &[
        kind("Event", "events", Namespaced).short(&["ev"]).upsert().select(NEW_EVENT_FIELDS).validate(events::validate_event),
    ]),
    group("authentication.k8s.io", "v1", &[
        kind("SelfSubjectReview", "selfsubjectreviews", Cluster).verbs("create"),
        kind("TokenReview", "tokenreviews", Cluster).verbs("create"),
    ]),
    group("authorization.k8s.io", "v1", &[
        kind("LocalSubjectAccessReview", "localsubjectaccessreviews", Namespaced).verbs("create").validate(authorization::validate_review),
        kind("SelfSubjectAccessReview", "selfsubjectaccessreviews", Cluster).verbs("create").validate(authorization::validate_review),
        kind("SelfSubjectRulesReview", "selfsubjectrulesreviews", Cluster).verbs("create"),
        kind("SubjectAccessReview", "subjectaccessreviews", Cluster).verbs("create").validate(authorization::validate_review),
    ]),
    group("autoscaling", "v2", &[
        kind("HorizontalPodAutoscaler", "horizontalpodautoscalers", Namespaced).short(&["hpa"]).category("all").with(&[STATUS]).generation_with(Gate::HPAGeneration).validate(autoscaling::validate_hpa),
    ]),
    group("autoscaling", "v1", &[
        kind("HorizontalPodAutoscaler", "horizontalpodautoscalers", Namespaced).short(&["hpa"]).category("all").with(&[STATUS]).generation_with(Gate::HPAGeneration).validate(autoscaling::validate_hpa),
    ]),
    group("batch", "v1", &[
        kind("CronJob", "cronjobs", Namespaced).short(&["cj"]).category("all").with(&[STATUS]).generation().validate(jobs::validate_cron_job).warn(warnings::for_workload),
        kind("Job", "jobs", Namespaced).category("all").with(&[STATUS]).generation().select(&["status.successful"]).prepare(prepare::job).validate(jobs::validate_job).warn(warnings::for_workload),
    ]),
    group("certificates.k8s.io", "v1", &[
        kind("CertificateSigningRequest", "certificatesigningrequests", Cluster).short(&["csr"]).with(&[("approval", "", READ_WRITE), STATUS]).select(&["spec.signerName"]).prepare(prepare::csr).validate(certificates::validate_csr),
        kind("ClusterTrustBundle", "clustertrustbundles", Cluster).gate(Gate::ClusterTrustBundle).conditional().select(&["spec.signerName"]).validate(trust_bundles::validate_bundle),
        kind("PodCertificateRequest", "podcertificaterequests", Namespaced).gate(Gate::PodCertificateRequest).with(&[STATUS]).conditional().select(&["spec.signerName", "spec.podName", "spec.nodeName"]).validate(pod_certificates::validate_request),
    ]),
    group("networking.k8s.io", "v1", &[
        kind("IngressClass", "ingressclasses", Cluster).generation().validate(networking::validate_ingress_class),
        kind("Ingress", "ingresses", Namespaced).short(&["ing"]).with(&[STATUS]).generation().validate(networking::validate_ingress).warn(warnings::for_ingress),
        kind("IPAddress", "ipaddresses", Cluster).short(&["ip"]).validate(networking::validate_ip_address),
        kind("NetworkPolicy", "networkpolicies", Namespaced).short(&["netpol"]).generation().validate(networking::validate_network_policy).warn(warnings::for_network_policy),
        kind("ServiceCIDR", "servicecidrs", Cluster).with(&[STATUS]).validate(networking::validate_service_cidr),
    ]),
    group("policy", "v1", &[
        kind("PodDisruptionBudget", "poddisruptionbudgets", Namespaced).short(&["pdb"]).with(&[STATUS]).generation().conditional().validate(autoscaling::validate_pdb),
    ]),
    group("rbac.authorization.k8s.io", "v1", &[
        kind("ClusterRoleBinding", "clusterrolebindings", Cluster).upsert().validate(rbac::validate_cluster_binding),
        kind("ClusterRole", "clusterroles", Cluster).upsert().validate(rbac::validate_cluster_role),
        kind("RoleBinding", "rolebindings", Namespaced).upsert().validate(rbac::validate_binding),
        kind("Role", "roles", Namespaced).upsert().validate(rbac::validate_role),
    ]),
    group("storage.k8s.io", "v1", &[
        kind("CSIDriver", "csidrivers", Cluster).conditional().prepare(prepare::csi_driver).validate(storage::validate_csi_driver).warn(warnings::for_csi_driver),
        kind("CSINode", "csinodes", Cluster).conditional().validate(storage::validate_csi_node),
        kind("CSIStorageCapacity", "csistoragecapacities", Namespaced).conditional().validate(storage::validate_capacity).warn(warnings::for_capacity),
        kind("StorageClass", "storageclasses", Cluster).short(&["sc"]).validate(classes::validate_storage_class).warn(warnings::for_class),
        kind("VolumeAttachment", "volumeattachments", Cluster).with(&[STATUS]).conditional().validate(storage::validate_attachment),
        kind("VolumeAttributesClass", "volumeattributesclasses", Cluster).short(&["vac"]).validate(classes::validate_attributes_class),
    ]),
    group("admissionregistration.k8s.io", "v1", &[
        kind("MutatingAdmissionPolicy", "mutatingadmissionpolicies", Cluster).category(API).generation().conditional().validate(admission_policies::validate_mutating_policy),
        kind("MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings", Cluster).category(API).generation().conditional().validate(admission_policies::validate_mutating_binding),
        kind("MutatingWebhookConfiguration", "mutatingwebhookconfigurations", Cluster).category(API).generation().conditional().validate(webhooks::validate_configuration),
        kind("ValidatingAdmissionPolicy", "validatingadmissionpolicies", Cluster).category(API).with(&[STATUS]).generation().conditional().validate(admission_policies::validate_validating_policy),
        kind("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings", Cluster).category(API).generation().conditional().validate(admission_policies::validate_validating_binding),
        kind("ValidatingWebhookConfiguration", "validatingwebhookconfigurations", Cluster).category(API).generation().conditional().validate(webhooks::validate_configuration),
    ]),
    group("apiextensions.k8s.io", "v1", &[
        kind("CustomResourceDefinition", "customresourcedefinitions", Cluster).short(&["crd", "crds"]).category(API).with(&[STATUS]).generation().conditional().prepare(prepare::crd).validate(custom::validate_crd).warn(custom::crd_warnings),
    ]),
    group("scheduling.k8s.io", "v1", &[
        kind("PriorityClass", "priorityclasses", Cluster).short(&["pc"]).generation().prepare(prepare::priority_class).validate(classes::validate_priority_class),
    ]),
    group("coordination.k8s.io", "v1", &[
        kind("Lease", "leases", Namespaced).upsert().conditional().validate(nodes::validate_lease),
    ]),
    group("node.k8s.io", "v1", &[
        kind("RuntimeClass", "runtimeclasses", Cluster).upsert().conditional().validate(classes::validate_runtime_class).warn(warnings::for_class),
    ]),
    group("discovery.k8s.io", "v1", &[
        kind("EndpointSlice", "endpointslices", Namespaced).generation().prepare(prepare::endpoint_slice).validate(endpoints::validate_slice).warn(warnings::for_endpoints),
    ]),
    group("resource.k8s.io", "v1", &[
        kind("DeviceClass", "deviceclasses", Cluster).generation().validate(devices::validate_class),
        kind("DeviceTaintRule", "devicetaintrules", Cluster).gate(Gate::DRADeviceTaintRules).with(&[STATUS]).generation().validate(device_taints::validate_rule),
        kind("ResourceClaim", "resourceclaims", Namespaced).with(&[STATUS]).prepare(prepare::resource_claim).validate(devices::validate_claim),
        kind("ResourceClaimTemplate", "resourceclaimtemplates", Namespaced).validate(devices::validate_template),
        kind("ResourceSlice", "resourceslices", Cluster).generation().select(&["spec.nodeName", "spec.driver", "spec.pool.name since=1.37"]).validate(resource_slices::validate_slice).warn(warnings::for_resource_slice),
    ]),
    group("flowcontrol.apiserver.k8s.io", "v1", &[
        kind("FlowSchema", "flowschemas", Cluster).with(&[STATUS]).generation().validate(flow_control::validate_flow_schema),
        kind("PriorityLevelConfiguration", "prioritylevelconfigurations", Cluster).with(&[STATUS]).generation().validate(flow_control::validate_priority_level),
    ]),
    group("storagemigration.k8s.io", "v1", &[
        kind("StorageVersionMigration", "storageversionmigrations", Cluster).gate(Gate::StorageVersionMigrator).with(&[STATUS]).conditional().validate(migrations::validate_migration),
    ]),
];

const POD_SUBRESOURCES: &[SubresourceRow] = &[
    ("attach", "/v1/PodAttachOptions", "create get"),
    ("binding", "/v1/Binding", "create"),
    ("ephemeralcontainers", "", READ_WRITE),
    ("eviction", "policy/v1/Eviction", "create"),
    ("exec", "/v1/PodExecOptions", "create get"),
    ("log", "", "get"),
    ("portforward", "/v1/PodPortForwardOptions", "create get"),
    ("proxy", "/v1/PodProxyOptions", CONNECT),
    ("resize", "", READ_WRITE),
    STATUS,
];

const API: &str = "api-extensions";

const EVENT_FIELDS: &[&str] = &[
    "involvedObject.kind",
    "involvedObject.namespace",
    "involvedObject.name",
    "involvedObject.uid",
    "involvedObject.apiVersion",
    "involvedObject.resourceVersion",
    "involvedObject.fieldPath",
    "reason",
    "reportingComponent",
    "source",
    "type",
];

const NEW_EVENT_FIELDS: &[&str] = &[
    "regarding.kind",
    "regarding.namespace",
    "regarding.name",
    "regarding.uid",
    "regarding.apiVersion",
    "regarding.resourceVersion",
    "regarding.fieldPath",
    "reason",
    "reportingController",
    "type",
];
