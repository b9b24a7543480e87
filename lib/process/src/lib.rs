//! The runtime that every daemon shares, as upstream's `component-base`: logging, health checks, metrics, TLS, JWTs,
//! HTTP serving and clients, back-off, atomic files, and graceful shutdown.
//!
//! A daemon's `main` reads: parse flags, [`logging::init`], build, spawn on a [`Drain`],
//! [`Drain::until_signal`].

pub mod features;
pub mod flags;
pub mod fnv;
pub mod health;
pub mod https;
pub mod inotify;
pub mod jwt;
pub mod kubeconfig;
pub mod logging;
pub mod mounts;
pub mod series;
pub mod server;
pub mod terminal;
pub mod tls;
pub mod zpages;

mod atomic_file;
mod backoff;
mod coalesce;
mod connections;
mod date;
mod drain;
mod error_chain;
mod heap;
mod listener;
mod ops;
mod panics;
mod reloading;
mod remove;
mod stalls;
mod streams;
mod tasks;
mod usage;

pub use atomic_file::{AtomicFile, WriteError};
pub use backoff::Backoff;
pub use coalesce::Coalescing;
pub use connections::Connections;
pub use drain::Drain;
pub use error_chain::error_chain;
pub use health::Health;
pub use heap::{configure_heap, trim_heap};
pub use listener::listen;
pub use ops::{OpsArgs, PLATFORM, VERSION, metrics, routes as ops_routes, slis, version};
pub use panics::{Panicked, contain, contained};
pub use reloading::Reloading;
pub use remove::remove_tree;
pub use server::keep_alive;
pub use stalls::{ObjectFailure, contain_object, contained_object, quarantine_stalls};
pub use streams::after_others;
pub use tasks::count_tasks;
pub use usage::gather;
