//! The NodeDeclaredFeatures filter.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_pod_waits_for_a_node_that_declares_its_features() {
    let rule = |action| json!([{"name": "c", "restartPolicyRules": [{"action": action}]}]);
    let restart = |list: &str| ["Restart", "RestartAllContainers"].map(|action| json!({list: rule(action)}));
    let users = [true, false].map(|users| json!({"hostNetwork": true, "hostUsers": users}));
    for (feature, [plain, needing]) in [
        ("RestartAllContainersOnContainerExits", restart("containers")),
        ("RestartAllContainersOnContainerExits", restart("initContainers")),
        ("UserNamespacesHostNetworkSupport", users),
    ] {
        let server = Server::with_nodes(&[2]);
        server.member("a-0", 1, plain);
        server.member("b-0", 1, needing);
        let drain = server.schedule();
        assert_eq!(server.bound_after(5).await, [1, 0]);
        assert!(server.message("b-0").contains("1 node(s) didn't match Pod's required features"));
        server.edit("nodes", "n0", json!({"status": {"declaredFeatures": [feature]}}));
        assert_eq!(server.bound_after(5).await, [1, 1]);
        drain.begin();
    }
}
