//! How every component and command talks to an API server: typed calls over gRPC or plain
//! Kubernetes REST, caches kept by watches, work queues, leader election, events.

pub mod delegation;
pub mod kubeadm;
pub mod kubeconfig;
pub mod leader;
pub mod rest;
pub mod transport;

mod cache;
mod connection;
mod contents;
mod error;
mod events;
mod grpc;
#[cfg(test)]
mod mock;
mod queue;
mod queue_metrics;
mod request_metrics;
mod retry;
mod secure_port;
mod service_accounts;
mod target;
mod typed;
mod watcher;

pub use cache::{Cache, Change, Index, Informer};
pub use connection::{Client, Config, Credentials, DeleteRequest, Page, Protocol, Raw, RawEvent, RawKind};
pub use error::Error;
pub use events::{EventType, Recorder, reference};
pub use queue::{Next, WorkQueue};
pub use service_accounts::ServiceAccounts;
pub use target::{Key, ListOptions, PatchKind, Target, WriteOptions};
pub use typed::{Api, Object};
pub use watcher::{Step, follow};
