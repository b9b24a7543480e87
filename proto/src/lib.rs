//! Messages and services on the wire, generated from the .proto files of this crate by `cargo xtask proto`.

mod codec;
mod events;
#[allow(missing_docs, clippy::all)]
mod generated {
    pub mod authpb {
        include!("generated/authpb.rs");
    }
    pub mod mvccpb {
        include!("generated/mvccpb.rs");
    }
    pub mod etcdserverpb {
        include!("generated/etcdserverpb.rs");
    }
    pub mod runtime {
        include!("generated/runtime.v1.rs");
    }
    pub mod kms {
        include!("generated/v2.rs");
    }
    pub mod csi {
        include!("generated/csi.v1.rs");
    }
    pub mod device_plugin {
        include!("generated/v1beta1.rs");
    }
    pub mod dra {
        include!("generated/k8s.io.kubelet.pkg.apis.dra.v1.rs");
    }
    pub mod v1alpha1 {
        include!("generated/v1alpha1.rs");
    }
    pub mod plugin_registration {
        include!("generated/pluginregistration.rs");
    }
    pub mod v1 {
        include!("generated/v1.rs");
    }
    pub mod node_groups {
        include!("generated/clusterautoscaler.cloudprovider.v1.externalgrpc.rs");
    }
    pub mod cloud {
        include!("generated/windlass.cloud.v1.rs");
    }
    pub mod windlass {
        include!("generated/windlass.v1.rs");
    }
}

use codec::Codec;

/// Users and roles of the etcd v3 API.
pub use generated::authpb as etcd_auth;
/// Instances and routes of a cloud provider: see `cloud.proto`.
pub use generated::cloud;
/// The Node service of the Container Storage Interface v1.
pub use generated::csi;
/// The device plugin API v1beta1.
pub use generated::device_plugin;
/// The kubelet's calls to a DRA driver, v1.
pub use generated::dra;
/// Services and requests of the etcd v3 API.
pub use generated::etcdserverpb as etcd;
/// KMS v2 plugins for encryption at rest.
pub use generated::kms;
/// The stored record and its change events, etcd v3 API.
pub use generated::mvccpb as kv;
/// Node groups, by cluster-autoscaler's external gRPC provider protocol.
pub use generated::node_groups;
/// Registration of plugins with the kubelet.
pub use generated::plugin_registration;
/// The Container Runtime Interface v1.
pub use generated::runtime as cri;
/// The kubelet's pod-resources API v1.
pub use generated::v1 as pod_resources;
/// The health of a DRA driver's devices, v1, with the messages of [`dra_health`].
pub use generated::v1 as dra_health_v1;
/// The health of a DRA driver's devices, v1alpha1.
pub use generated::v1alpha1 as dra_health;
/// The kubelet's pods API v1alpha1.
pub use generated::v1alpha1 as pods;
/// The Kubernetes API as gRPC: see `windlass.proto`.
pub use generated::windlass;
