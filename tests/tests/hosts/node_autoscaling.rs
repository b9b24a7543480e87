//! The node autoscaler and the lab as its cloud provider.

mod disruptive {
    use anyhow::{Result, ensure};
    use windlass_tests::lab::{Lab, binary, eventually, expect};

    /// A pod that the control plane's taint keeps pending, and a budget that allows no eviction.
    const WORKLOAD: &str = "
{apiVersion: apps/v1, kind: Deployment, metadata: {name: app}, spec: {selector: {matchLabels: {app: app}}, template: {
  metadata: {labels: {app: app}},
  spec: {terminationGracePeriodSeconds: 1, containers: [
    {name: c, image: 'autoscaled:1', imagePullPolicy: Never, command: [sleep, '3600']}]}}}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: app},
 spec: {minAvailable: 1, selector: {matchLabels: {app: app}}}}";

    fn load_image(lab: &Lab) -> Result<()> {
        let directory = tempfile::tempdir()?;
        let archive = directory.path().join("image.tar");
        let mut build = std::process::Command::new(binary("wladm"));
        build.args([
            "image",
            "build",
            concat!(env!("CARGO_MANIFEST_DIR"), "/images/busybox"),
            "-t",
            "autoscaled:1",
        ]);
        ensure!(build.arg("-o").arg(&archive).status()?.success(), "the image was not built");
        lab.wladm(&format!("image load {}", archive.display())).map(drop)
    }

    fn until_event(lab: &Lab, reason: &str, text: &str) -> Result<()> {
        eventually(reason, || {
            let events = lab.kubectl(&format!("get events -A --field-selector reason={reason}"))?;
            ensure!(events.contains(text), "{events}");
            Ok(())
        })
    }

    #[test]
    fn a_pending_pod_adds_a_node_which_is_removed_once_the_budget_allows() -> Result<()> {
        let flags = "--workers 0 --max-workers 1 --scale-down-after 1s --subnet 10.238.0.0/24 --isolated --timeout 400";
        let guard = Lab::create("scaling", flags)?;
        let lab = &guard.lab;
        load_image(lab)?;
        lab.apply("default", WORKLOAD)?;
        until_event(lab, "TriggeredScaleUp", "[{auto 0->1 (max: 1)}]")?;
        let pod = || lab.kubectl("get pods -o jsonpath={.items[*].spec.nodeName}/{.items[*].status.phase}");
        eventually("the pod to run on the new node", || expect(&pod()?, "auto1/Running"))?;
        let node = lab.get("node auto1")?;
        assert_eq!(node["spec"]["providerID"], "windlass-lab://scaling/auto1");
        assert_eq!(node["metadata"]["labels"]["topology.kubernetes.io/zone"], "lab");
        assert_eq!(node["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"], "10.238.0.121");
        assert!(lab.wladm("status")?.contains("auto1 (10.238.0.121): running"));
        eventually("the route to its pods", || {
            let route =
                "get node auto1 -o jsonpath={.status.conditions[?(@.type==\"NetworkUnavailable\")].reason}";
            expect(&lab.kubectl(route)?, "RouteCreated")
        })?;

        // The pod now fits elsewhere, so only its budget holds the node.
        lab.kubectl("taint node cp1 node-role.kubernetes.io/control-plane-")?;
        until_event(lab, "ScaleDownBlocked", "a disruption budget protects pod default/app-")?;
        assert_eq!(pod()?, "auto1/Running");

        lab.kubectl("delete poddisruptionbudget app")?;
        eventually("the node to be gone", || expect(&lab.kubectl("get nodes -o name")?, "node/cp1"))?;
        eventually("the pod to run elsewhere", || expect(&pod()?, "cp1/Running"))?;
        eventually("the machine to be gone", || {
            ensure!(!lab.wladm("status")?.contains("auto1"), "the lab still lists auto1");
            Ok(())
        })?;
        guard.finish(crate::existing_lab::keeps_its_data_through_changes_and_a_stop(lab))
    }
}
