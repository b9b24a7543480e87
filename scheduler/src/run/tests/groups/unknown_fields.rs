//! The scheduler's writes keep the fields of a later release.

use super::*;

fn stored(server: &Server, resource: &str, name: &str) -> Value {
    server.0.lock().all[&(resource.to_owned(), name.to_owned())].clone()
}

fn add_unknown_fields(server: &Server, resource: &str, name: &str) {
    server.edit(resource, name, json!({"spec": {"later": 1}, "status": {"later": 2}}));
}

#[track_caller]
fn assert_unknown_fields(object: &Value) {
    assert_eq!([&object["spec"]["later"], &object["status"]["later"]], [1, 2], "{object}");
}

#[tokio::test(start_paused = true)]
async fn a_claim_for_a_new_volume_keeps_them() {
    let server = Server::with_nodes(&[1]);
    server.member("a-0", 1, server.unbound_claim());
    add_unknown_fields(&server, "persistentvolumeclaims", "c");

    server.schedule();
    server.bound_after(1).await;

    let claim = stored(&server, "persistentvolumeclaims", "c");
    assert_eq!(claim["metadata"]["annotations"][api::volume::SELECTED_NODE], "n0");
    assert_unknown_fields(&claim);
}

#[tokio::test(start_paused = true)]
async fn a_reserved_volume_keeps_them() {
    let server = Server::with_nodes(&[1]);
    server.member("a-0", 1, server.unbound_claim());
    let spec = json!({"storageClassName": "sc", "capacity": {"storage": "1"}});
    server.0.lock().create("persistentvolumes", json!({"metadata": {"name": "v"}, "spec": spec}));
    add_unknown_fields(&server, "persistentvolumes", "v");

    server.schedule();
    server.bound_after(1).await;

    let volume = stored(&server, "persistentvolumes", "v");
    assert_eq!(volume["spec"]["claimRef"]["name"], "c");
    assert_unknown_fields(&volume);
}

#[tokio::test(start_paused = true)]
async fn a_resource_claim_keeps_them_when_it_is_deallocated_allocated_and_shared() {
    let server = Server::with_nodes(&[2]);
    let spec = server.device_claim();
    let nowhere =
        json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "gone", "operator": "Exists"}]}]});
    server.edit("resourceclaims", "gpu", json!({"status": {"allocation": {"nodeSelector": nowhere}}}));
    add_unknown_fields(&server, "resourceclaims", "gpu");
    server.member("a-0", 1, spec.clone());
    server.schedule();
    assert_eq!(server.bound_after(30).await, [1]);

    let mut users = stored(&server, "resourceclaims", "gpu")["status"]["reservedFor"].take();
    users[0]["later"] = 3.into();
    server.edit(
        "resourceclaims",
        "gpu",
        json!({"status": {"allocation": {"later": 4}, "reservedFor": users}}),
    );
    server.member("b-0", 1, spec);
    assert_eq!(server.bound_after(30).await, [1, 1]);

    let claim = stored(&server, "resourceclaims", "gpu");
    assert_unknown_fields(&claim);
    let status = &claim["status"];
    assert_eq!([&status["reservedFor"][0]["later"], &status["allocation"]["later"]], [3, 4]);
    assert_eq!(status["reservedFor"][1]["name"], "b-0");
}
