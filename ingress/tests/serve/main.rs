//! The data plane on loopback, between scripted clients and backends.
//!
//! Every timeout is an hour unless a test shortens it, and a test only ever waits for one to pass.

#![allow(clippy::unwrap_used)]

mod lifecycle;
mod limits;
mod peers;
mod protocols;
mod proxy;
mod retries;
mod routing;
