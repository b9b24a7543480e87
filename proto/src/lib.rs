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
    pub mod windlass {
        include!("generated/windlass.v1.rs");
    }
}

use codec::Codec;

/// Users and roles of the etcd v3 API.
pub use generated::authpb as etcd_auth;
/// Services and requests of the etcd v3 API.
pub use generated::etcdserverpb as etcd;
/// Key services for encryption at rest, KMS v2.
pub use generated::kms;
/// The stored record and its change events, etcd v3 API.
pub use generated::mvccpb as kv;
/// The Container Runtime Interface v1.
pub use generated::runtime as cri;
/// The Kubernetes API as gRPC: see `windlass.proto`.
pub use generated::windlass;
