//! The kinds that are stable since Kubernetes 1.37, which `k8s-openapi` has only in their beta versions.
//!
//! They are not among the shared caches: start-up must not wait for an API server that does not serve them yet.

use client::kind;
use k8s_openapi::api::certificates::v1beta1::ClusterTrustBundleSpec;
use k8s_openapi::api::storagemigration::v1beta1::{
    StorageVersionMigrationSpec, StorageVersionMigrationStatus,
};

kind!(ClusterTrustBundle, "certificates.k8s.io" / "v1", "ClusterTrustBundle", "clustertrustbundles",
    ClusterResourceScope, {
    spec: ClusterTrustBundleSpec
});
kind!(
    PodCertificateRequest,
    "certificates.k8s.io" / "v1",
    "PodCertificateRequest",
    "podcertificaterequests",
    NamespaceResourceScope,
    {}
);
kind!(StorageVersionMigration, "storagemigration.k8s.io" / "v1", "StorageVersionMigration", "storageversionmigrations",
    ClusterResourceScope, {
    spec: StorageVersionMigrationSpec, status: StorageVersionMigrationStatus
});
