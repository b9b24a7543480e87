//! The Kubernetes client of every component and command, as client-go: typed calls over gRPC or REST, reflectors and
//! informers, work queues, leader election and events.
//!
//! - `connection`, `rest`, `grpc`, `typed`: calls
//! - `reflector`, `cache`, `store`: list, watch and local copies
//! - `projection`, `cached`, `interner`: compact forms of objects
//! - `leader`, `fence`, `standby`, `catch_up`: election and takeover
//!
//! Calls take a [`Target`] and options of our own, because kube-core's parameters build only REST requests, and not gRPC's.

pub mod delegation;
pub mod discovery;
pub mod kubeconfig;
pub mod leader;
pub mod projection;
pub mod rest;
pub mod spdy;
pub mod transport;

mod cache;
mod cached;
mod catch_up;
mod config;
mod connection;
mod continuity;
mod decode;
mod device_taint_rule;
mod error;
mod events;
mod fair_queue;
mod fence;
mod grpc;
mod heartbeat;
mod interner;
mod kind;
mod raw;
mod reflector;
mod request_metrics;
mod resend;
mod retry;
pub mod secure_port;
mod service_accounts;
mod standby;
mod store;
mod target;
#[cfg(test)]
mod tests;
mod typed;
mod workqueue;

pub use cache::{Cache, Change, Index, Informer};
pub use cached::{Cached, Identity, without_managed_fields};
pub use config::{Config, Credentials, Protocol};
pub use connection::Client;
pub use decode::{decode, decode_with, report_undecodable};
pub use device_taint_rule::{DeviceTaintRule, DeviceTaintRuleSpec};
pub use error::{Cause, Error};
pub use events::{EventType, Recorder, reference};
pub use heartbeat::HeartbeatSchedule;
pub use interner::Interner;
pub use raw::{DeleteRequest, Page, Raw, RawEvent, RawKind, View};
pub use reflector::{Delta, ReflectorEvent, list_and_watch, list_and_watch_paged};
pub use service_accounts::ServiceAccounts;
pub use store::Store;
pub use target::{Key, ListOptions, PatchKind, Target, WriteOptions};
pub use typed::{Api, Object};
pub use workqueue::{Next, ReconcileFailure, WorkQueue};
