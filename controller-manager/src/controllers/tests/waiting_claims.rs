//! A waiting claim costs nothing until what it waits for appears.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::live_server::LiveServer;
use super::*;

const BINDER: [&str; 1] = ["persistentvolume-binder"];
const CLAIMS: &str = "persistentvolumeclaims";

fn claim(name: &str, class: Option<&str>, size: &str) -> Value {
    let spec = json!({"storageClassName": class, "resources": {"requests": {"storage": size}}});
    object("PersistentVolumeClaim", name, json!({"spec": spec}))
}

fn volume(name: &str, class: Option<&str>, size: &str) -> Value {
    object(
        "PersistentVolume",
        name,
        json!({"spec": {"storageClassName": class, "capacity": {"storage": size}}}),
    )
}

fn class(name: &str, mode: &str) -> Value {
    object("StorageClass", name, json!({"provisioner": "csi.example.com", "volumeBindingMode": mode}))
}

fn as_default(class: &Value) -> Value {
    with(class, "metadata.annotations", json!({"storageclass.kubernetes.io/is-default-class": "true"}))
}

fn on_node(claim: &Value) -> Value {
    let mut claim = claim.clone();
    claim["metadata"]["annotations"][api::volume::SELECTED_NODE] = json!("n");
    claim
}

fn in_zone(volume: &Value, zone: &str) -> Value {
    let term = json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]});
    with(volume, "spec.nodeAffinity", json!({"required": {"nodeSelectorTerms": [term]}}))
}

fn node(zone: &str) -> Value {
    object("Node", "n", json!({"metadata": {"labels": {"zone": zone}}}))
}

#[tokio::test(start_paused = true)]
async fn waiting_claims_rest_but_keep_their_events() {
    let classes = [None, Some("missing"), Some("late"), Some("now")];
    let mut objects = Vec::from_iter((0..20).map(|at| claim(&format!("c{at}"), classes[at % 4], "1Gi")));
    objects.extend([class("late", "WaitForFirstConsumer"), class("now", "Immediate")]);
    let server = LiveServer::start(&BINDER, &[], &objects).await;
    server.run(10).await;

    assert_eq!(server.run(25 * 60).await, "");
    assert_eq!(server.run(30 * 60).await.matches("WRITE events").count(), 20);

    // Each sync of a waiting claim would record an Event.
    server.put(&class("other", "Immediate"));
    server.put(&node("a"));
    server.put(&volume("small", None, "1Mi"));
    server.put(&volume("fits", None, "1Gi"));
    let requests = server.run(1).await;
    assert!(!requests.contains("WRITE events"), "{requests}");
    assert_eq!(server.object("persistentvolumes", "fits")["status"]["phase"], "Bound");
}

#[tokio::test(start_paused = true)]
async fn a_claim_is_bound_as_soon_as_what_it_waits_for_appears() {
    let classless = claim("c", None, "1Gi");
    let late_claim = claim("c", Some("late"), "1Gi");
    let late_class = class("late", "WaitForFirstConsumer");
    let late_volume = in_zone(&volume("v", Some("late"), "1Gi"), "a");
    let free = volume("v", None, "1Gi");

    for (mut objects, awaited) in [
        (vec![classless.clone()], free.clone()),
        (vec![with(&classless, "spec.volumeName", json!("v"))], free.clone()),
        (vec![late_claim.clone()], with(&free, "spec.claimRef", json!({"namespace": "ns", "name": "c"}))),
        (vec![classless, late_volume.clone()], as_default(&class("late", "Immediate"))),
        (vec![late_claim.clone(), late_volume.clone(), late_class.clone()], class("late", "Immediate")),
        (vec![late_claim.clone(), late_volume.clone(), late_class, node("a")], on_node(&late_claim)),
        (vec![on_node(&late_claim), late_volume, node("b")], node("a")),
    ] {
        objects.push(class("other", "Immediate"));
        let server = LiveServer::start(&BINDER, &[], &objects).await;
        server.run(60).await;
        assert_eq!(server.object(CLAIMS, "c")["status"]["phase"], "Pending", "{awaited}");

        server.put(&awaited);
        server.run(1).await;
        assert_eq!(server.object(CLAIMS, "c")["status"]["phase"], "Bound", "{awaited}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_local_provisioner_rests_until_a_class_is_corrected() {
    let valid = with(&class("late", "WaitForFirstConsumer"), "provisioner", json!("windlass.dev/local"));
    let invalid = with(&valid, "parameters", json!({"unknown": "1"}));
    let objects = [on_node(&claim("c", Some("late"), "1Gi")), invalid, node("a")];
    let server = LiveServer::start(&[BINDER[0], "local-volume-provisioner"], &[], &objects).await;
    server.run(10).await;
    assert_eq!(server.run(25 * 60).await, "");

    server.put(&valid);
    assert!(server.run(1).await.contains("WRITE nodes/n"));
}

fn random_object(random: &mut StdRng, step: usize) -> Value {
    let name = format!("o{step}");
    let class_name = *[None, Some("a"), Some("b")].choose(random).unwrap();
    let size = *["1Gi", "2Gi"].choose(random).unwrap();
    let zone = *["a", "b"].choose(random).unwrap();
    let mode = *["Immediate", "WaitForFirstConsumer"].choose(random).unwrap();
    let neighbor = format!("o{}", step + random.random_range(1..4));

    match random.random_range(0..10) {
        0 | 1 => claim(&name, class_name, size),
        2 => on_node(&claim(&name, class_name, size)),
        3 => with(&claim(&name, class_name, size), "spec.volumeName", json!(neighbor)),
        4 => volume(&name, class_name, size),
        5 => in_zone(&volume(&name, class_name, size), zone),
        6 => with(
            &volume(&name, class_name, size),
            "spec.claimRef",
            json!({"namespace": "ns", "name": neighbor}),
        ),
        7 => class(zone, mode),
        8 => as_default(&class(zone, mode)),
        _ => node(zone),
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_finds_nothing_left_to_bind() {
    for seed in 0..8 {
        let mut random = StdRng::seed_from_u64(seed);
        let server = LiveServer::start(&BINDER, &[], &[]).await;
        for step in 0..32 {
            server.put(&random_object(&mut random, step));
            server.run(random.random_range(0..2)).await;
            if step % 8 < 7 {
                continue;
            }

            server.run(2).await;
            let requests = LiveServer::start(&BINDER, &[], &server.objects()).await.run(2).await;
            assert!(!requests.contains("WRITE persistentvolume"), "seed {seed}, step {step}: {requests}");
        }
    }
}
