//! Runs the ACME controller, which is a crate of its own, if the flags name a CA.

use client::Key;

use crate::setup::Setup;

pub(super) fn register(setup: &mut Setup) {
    let Some(options) = setup.flags.acme.options() else { return };
    let (client, shared, drain) = (setup.client.clone(), setup.shared_client.clone(), setup.drain.clone());
    let namespaces = setup.caches.namespaces.clone();
    let holds_templates = move |name: &str| {
        namespaces.get(&Key::new("", name)).is_some_and(|namespace| federation::holds_templates(&namespace))
    };
    let policy = setup.flags.acme.policy();
    setup.when_synced(move || {
        acme::start(client, &shared, options, policy, Box::new(holds_templates), &drain)
    });
}
