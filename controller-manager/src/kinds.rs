//! The kinds that are stable since Kubernetes 1.37, which `k8s-openapi` has only in their beta versions.
//!
//! They are not among the shared caches: start-up must not wait for an API server that does not serve them yet.

use k8s_openapi::api::certificates::v1beta1::ClusterTrustBundleSpec;
use k8s_openapi::api::resource::v1::DeviceTaint;
use k8s_openapi::api::resource::v1beta2::{DeviceTaintRuleStatus, DeviceTaintSelector};
use k8s_openapi::api::storagemigration::v1beta1::{
    StorageVersionMigrationSpec, StorageVersionMigrationStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

/// A kind of version `v1`.
macro_rules! kind {
    ($name:ident, $group:literal, $plural:literal, $scope:ident, { $($field:ident: $of:ty),* }) => {
        #[derive(Clone, Debug, Serialize, Deserialize)]
        #[serde(default, tag = "kind", rename_all = "camelCase")]
        pub(crate) struct $name {
            pub(crate) api_version: String,
            pub(crate) metadata: ObjectMeta,
            $(pub(crate) $field: $of,)*
        }

        impl Default for $name {
            fn default() -> Self {
                let api_version = <Self as k8s_openapi::Resource>::API_VERSION.to_owned();
                Self { api_version, metadata: ObjectMeta::default(), $($field: <$of>::default(),)* }
            }
        }

        impl k8s_openapi::Resource for $name {
            const API_VERSION: &str = concat!($group, "/v1");
            const GROUP: &str = $group;
            const KIND: &str = stringify!($name);
            const VERSION: &str = "v1";
            const URL_PATH_SEGMENT: &str = $plural;
            type Scope = k8s_openapi::$scope;
        }

        impl k8s_openapi::Metadata for $name {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

kind!(ClusterTrustBundle, "certificates.k8s.io", "clustertrustbundles", ClusterResourceScope, {
    spec: ClusterTrustBundleSpec
});
kind!(DeviceTaintRule, "resource.k8s.io", "devicetaintrules", ClusterResourceScope, {
    spec: DeviceTaintRuleSpec, status: DeviceTaintRuleStatus
});
kind!(PodCertificateRequest, "certificates.k8s.io", "podcertificaterequests", NamespaceResourceScope, {});
kind!(StorageVersionMigration, "storagemigration.k8s.io", "storageversionmigrations", ClusterResourceScope, {
    spec: StorageVersionMigrationSpec, status: StorageVersionMigrationStatus
});

/// The beta spec, with the taint type that ResourceSlices have.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct DeviceTaintRuleSpec {
    pub(crate) device_selector: Option<DeviceTaintSelector>,
    pub(crate) taint: DeviceTaint,
}
