//! The approver survives whatever a user or a node can store.

use serde::Deserialize;

use super::*;

#[global_allocator]
static ALLOCATOR: extremes::Allocator = extremes::Allocator;

#[test]
fn no_node_keeps_a_request_from_being_decided() {
    let request = of_node("unrelated", &["IP:198.51.100.77"]);
    extremes::check(&["Node"], |node| {
        rules::unused(&request, &[NodeIdentity::deserialize(node).unwrap()], &[]).unwrap();
    });
}

#[test]
fn every_stored_request_can_be_read() {
    extremes::check(&["CertificateSigningRequest"], |object| {
        let spec = read_spec(object).unwrap();
        let _ = (signer_to_decide(&spec), Request::parse(&spec.request.0));
    });
}
