//! The tasks that renew this host's certificates, record them, and apply key rotations.

pub mod api_servers;
pub mod issued;
mod key_sync;
pub mod renew;
pub mod report;

use std::sync::Arc;

use client::Client;
use process::Drain;
use tokio::sync::{Notify, watch};
use wladm_host::task::{self, HostWatch};

pub use self::issued::addresses::check_reservable;

/// Starts the agent's tasks.
pub(crate) fn spawn(client: &Client, current: &HostWatch, drain: &Drain) {
    let (host, new_keys) = (current.borrow().clone(), Arc::new(Notify::new()));
    let (state, reported) = watch::channel(None);
    let renewer = renew::Renewer {
        client: client.clone(),
        current: current.clone(),
        new_keys: new_keys.clone(),
        state,
    };
    drain.spawn_until_drain("certificates", renewer.run());
    let (own, name) = (client.clone(), host.machine.name.clone());
    if host.settings.witness {
        task::spawn_restarting(drain, "trust", move || {
            report::run_on_witness(own.clone(), name.clone(), reported.clone())
        });
    } else {
        task::spawn_restarting(drain, "trust", move || {
            report::run(own.clone(), name.clone(), reported.clone())
        });
    }
    if host.machine.control_plane {
        let (own, current) = (client.clone(), current.clone());
        task::spawn_restarting(drain, "issued", move || {
            issued::control_plane::run(own.clone(), current.clone())
        });
        let client = client.clone();
        task::spawn_restarting(drain, "keys", move || {
            key_sync::run(client.clone(), host.clone(), new_keys.clone())
        });
    }
}
