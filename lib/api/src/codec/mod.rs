//! Compiles the decoder and the encoder of each kind that several binaries use, once for all of them.
//!
//! rustc links a dependency's instance of a generic function if that is `#[inline(never)]`. A kind that is not listed
//! works too, and is compiled by each crate that uses it.

mod lenient;

use std::hint::black_box;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::{certificates, coordination, discovery, networking, policy, resource, storage};
use serde::Serialize;

pub use self::lenient::{from_slice, from_value};

/// Serializes an API type as JSON.
#[inline(never)]
pub fn to_vec<T: Serialize>(object: &T) -> Vec<u8> {
    serde_json::to_vec(object).expect("API types have string keys only")
}

macro_rules! instances {
    ($($kind:ty),* $(,)?) => {
        /// Never called. Being public, it makes this crate compile what it names.
        #[doc(hidden)]
        #[inline(never)]
        pub fn instantiate() {
            $(black_box([from_slice::<$kind> as *const (), to_vec::<$kind> as *const ()]);)*
        }
    };
}

instances! {
    core::ConfigMap, core::Event, core::Namespace, core::Node, core::PersistentVolume, core::PersistentVolumeClaim,
    core::Pod, core::PodSpec, core::Secret, core::Service, core::ServiceAccount,
    certificates::v1::CertificateSigningRequest, coordination::v1::Lease, discovery::v1::EndpointSlice,
    networking::v1::Ingress, networking::v1::ServiceCIDR, policy::v1::PodDisruptionBudget,
    resource::v1::ResourceClaim, resource::v1::ResourceSlice,
    storage::v1::CSIDriver, storage::v1::CSINode, storage::v1::StorageClass, storage::v1::VolumeAttachment,
}
