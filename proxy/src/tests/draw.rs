//! Both forms of the choice of an endpoint, in the kernel. A host's libnftables selects only one of them.

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use nix::sched::{CloneFlags, unshare};
use serde_json::json;

use super::guards::{cluster, rules, update};
use crate::nft::Kernel;
use crate::services::Draw;

const ENDPOINTS: [&str; 3] = ["10.244.1.5", "10.244.1.6", "10.244.1.7"];
/// They miss one of the endpoints with a probability of 1e-17.
const CONNECTIONS: usize = 100;

#[test]
fn connections_reach_every_endpoint_with_the_rules_for_nftables_1_0_2_too() {
    for draw in [Draw::InPriority, Draw::supported(&mut Kernel::open().unwrap())] {
        let reached = std::thread::spawn(move || reached_in_new_namespace(draw)).join().unwrap();
        assert_eq!(Vec::from_iter(reached), ENDPOINTS, "{draw:?}");
    }
}

fn reached_in_new_namespace(draw: Draw) -> BTreeSet<String> {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let setup = "ip link set lo up; ip address add 10.244.1.1/24 dev lo; ip route add default dev lo";
    assert!(Command::new("sh").args(["-ec", setup]).status().unwrap().success());
    let service = json!({
        "kind": "Service", "metadata": {"namespace": "a", "name": "web"},
        "spec": {"clusterIP": "10.96.0.80", "ports": [{"port": 80}]},
    });
    let slice = json!({
        "kind": "EndpointSlice", "addressType": "IPv4", "ports": [{"port": 8080}],
        "metadata": {"namespace": "a", "name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "endpoints": ENDPOINTS.map(|address| json!({"addresses": [address]})),
    });
    let mut rules = rules();
    rules.configure(draw);
    update(&mut rules, &cluster(&[service, slice]));
    Kernel::open().unwrap().apply(&rules.take_changes()).unwrap();

    let listener = TcpListener::bind("0.0.0.0:8080").unwrap();
    let connect = || {
        let _client = TcpStream::connect("10.96.0.80:80").unwrap();
        listener.accept().unwrap().0.local_addr().unwrap().ip().to_string()
    };
    std::iter::repeat_with(connect).take(CONNECTIONS).collect()
}
