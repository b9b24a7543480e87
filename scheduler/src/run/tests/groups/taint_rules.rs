//! DeviceTaintRules, from the watch to the allocation.

use api::Release;

use super::*;

/// A cluster in which the pod `a-0` needs a tainted device, and `b-0` needs none.
fn tainted(release: Release) -> Arc<Server> {
    release.serve();
    let server = Server::with_nodes(&[2]);
    server.member("a-0", 1, server.device_claim());
    server.member("b-0", 1, json!({}));
    server.0.lock().create("devicetaintrules", devices::rule(json!({"pool": "n0"}), "NoSchedule"));
    server
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_woken_when_the_rule_changes_or_goes() {
    let changes =
        [Some(json!({"taint": {"effect": "None"}})), Some(json!({"deviceSelector": {"pool": "n1"}})), None];
    for change in changes {
        let server = tainted(Release::V1_37);
        let drain = server.schedule();
        assert_eq!(server.bound_after(30).await, [0, 1]);
        assert!(server.message("a-0").contains("cannot allocate all claims"));

        match &change {
            Some(spec) => server.edit("devicetaintrules", "hot", json!({"spec": spec})),
            None => {
                let mut objects = server.0.lock();
                let rule = objects.all[&("devicetaintrules".to_owned(), "hot".to_owned())].clone();
                objects.put("devicetaintrules", RawKind::Deleted, rule);
            }
        }

        assert_eq!(server.bound_after(1).await, [1, 1], "{change:?}");
        drain.begin();
    }
}

#[tokio::test(start_paused = true)]
async fn only_devices_wait_for_the_rules_and_only_if_the_server_has_them() {
    for (release, code, expected) in [
        (Release::V1_36, None, [1, 1]),
        (Release::V1_37, Some(403), [1, 1]),
        (Release::V1_37, Some(404), [1, 1]),
        (Release::V1_37, Some(500), [0, 1]),
    ] {
        let server = tainted(release);
        server.0.lock().taint_rules_status = code;

        let drain = server.schedule();

        assert_eq!(server.bound_after(1).await, expected, "{release} {code:?}");
        drain.begin();
    }
}

#[tokio::test(start_paused = true)]
async fn a_rule_counts_before_the_informer_has_listed_it() {
    Release::V1_37.serve();
    let server = Server::with_nodes(&[1]);
    let spec = server.device_claim();
    server.0.lock().taint_rules_status = Some(404);
    server.schedule();
    server.bound_after(60).await;

    // The informer is backing off when the kind appears.
    server.0.lock().taint_rules_status = None;
    server.0.lock().create("devicetaintrules", devices::rule(json!({}), "NoExecute"));
    server.member("a-0", 1, spec);

    assert_eq!(server.bound_after(60).await, [0]);
    let events = json!(server.0.lock().events).to_string();
    assert!(events.contains("device d.test/n0/x is tainted by DeviceTaintRule hot"), "{events}");
    assert!(server.message("a-0").contains("cannot allocate all claims"));
}
