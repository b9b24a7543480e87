//! Pods get devices from a device plugin and from a DRA driver that run on a lab node.

/// Tests that restart a kubelet, and add resources to a Node and a DeviceClass to the cluster.
mod disruptive {
    use std::io::Write;
    use std::process::{Child, Command, Stdio};

    use anyhow::{Context, Result, ensure};
    use serde_json::{Value, json};
    use windlass_tests::lab::{Lab, binary, eventually, expect};

    const NODE: &str = "worker1";
    const HEALTH: &str = ".status.containerStatuses[0].allocatedResourcesStatus[0].resources[0].health";

    /// `windlass-test-devices` on the node, and a namespace. Both are removed on drop.
    struct Setup {
        lab: Lab,
        namespace: String,
        process: Child,
        log: tempfile::NamedTempFile,
    }

    impl Setup {
        fn new(role: &str, name: &str) -> Result<Self> {
            let (lab, namespace, log) =
                (Lab::open()?, format!("devices-{role}"), tempfile::NamedTempFile::new()?);
            lab.namespace(&namespace)?;
            let process = Command::new(binary("wladm"))
                .args(["lab", "exec", NODE, "--"])
                .arg(binary("windlass-test-devices"))
                .args([role, name])
                .stdin(Stdio::piped())
                .stdout(log.reopen()?)
                .spawn()?;
            let setup = Self { lab, namespace, process, log };
            eventually("the registration", || setup.calls("registered")?.pop().context("not yet"))?;
            Ok(setup)
        }

        /// The calls of one kind that the plugin has had.
        fn calls(&self, kind: &str) -> Result<Vec<String>> {
            let log = std::fs::read_to_string(&self.log)?;
            Ok(log.lines().filter(|line| line.starts_with(kind)).map(str::to_owned).collect())
        }

        fn set_unhealthy(&self, devices: &str) -> Result<()> {
            Ok(writeln!(self.process.stdin.as_ref().context("standard input is a pipe")?, "{devices}")?)
        }

        fn kubectl(&self, arguments: &str) -> Result<String> {
            self.lab.kubectl(&format!("-n {} {arguments}", self.namespace))
        }

        fn field(&self, object: &str, path: &str) -> Result<String> {
            self.kubectl(&format!("get {object} -o jsonpath={{{path}}}"))
        }

        fn wait(&self, object: &str, path: &str, expected: &str) -> Result<()> {
            eventually(&format!("{path} of {object}"), || expect(&self.field(object, path)?, expected))
        }

        /// Creates a pod that prints its devices' IDs if it can read from the device node.
        fn pod(&self, name: &str, resources: Value, mut spec: Value) -> Result<()> {
            let script = "trap exit TERM; [ -c /dev/$TEST_DEVICES ] && head -c1 /dev/$TEST_DEVICES >/dev/null \
                && echo $TEST_DEVICES; sleep 3600 & wait";
            spec["containers"] = json!([{"name": "c", "image": "registry.k8s.io/e2e-test-images/busybox:1.37.0-1",
                "command": ["sh", "-c", script], "resources": resources}]);
            spec["terminationGracePeriodSeconds"] = 1.into();
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
            self.lab.apply(&self.namespace, &pod.to_string()).map(drop)
        }

        fn has_device(&self, pod: &str, device: &str) -> Result<()> {
            eventually(&format!("{device} in {pod}"), || {
                expect(&self.kubectl(&format!("logs {pod}"))?, device)
            })
        }

        fn delete(&self, pods: &str) -> Result<()> {
            self.kubectl(&format!("delete pod {pods} --timeout=180s")).map(drop)
        }
    }

    impl Drop for Setup {
        fn drop(&mut self) {
            // Pods first: they cannot end without the driver.
            let deleted = self.delete("--all").and_then(|()| {
                self.lab.kubectl("delete deviceclass,resourceslice -l test=devices")?;
                self.lab.kubectl(&format!("delete namespace {} --wait=false", self.namespace))
            });
            // The plugin exits when `wait` closes its standard input.
            if let Err(error) = deleted.and(self.process.wait().map_err(Into::into)) {
                eprintln!("{} is left behind: {error:#}", self.namespace);
            }
        }
    }

    #[test]
    fn a_plugins_devices_stay_with_their_pods_through_a_kubelet_restart() -> Result<()> {
        let (setup, node) = (Setup::new("plugin", "windlass.test/gpu")?, format!("node/{NODE}"));
        let amounts = |expected| setup.wait(&node, r".status..windlass\.test/gpu", expected);
        let one = || json!({"limits": {"windlass.test/gpu": 1}});
        amounts("2 2")?;
        setup.pod("first", one(), json!({}))?;
        setup.has_device("first", "dev-0")?;
        setup.wait("pod/first", HEALTH, "Healthy")?;
        let container = setup.field("pod/first", "..containerID")?;

        setup.lab.kill(NODE, "kubelet")?;
        eventually("the second registration", || {
            ensure!(setup.calls("registered")?.len() >= 2, "not yet");
            Ok(())
        })?;
        setup.pod("second", one(), json!({}))?;
        setup.has_device("second", "dev-1")?;
        setup.pod("third", one(), json!({"nodeName": NODE}))?;
        setup.wait("pod/third", ".status.reason", "UnexpectedAdmissionError")?;
        expect(&setup.calls("allocate")?.join(", "), "allocate dev-0, allocate dev-1")?;
        ensure!(setup.calls("pre-start")?.contains(&"pre-start dev-1".to_owned()), "no PreStartContainer");

        setup.set_unhealthy("dev-0")?;
        setup.wait("pod/first", HEALTH, "Unhealthy")?;
        setup.wait(&node, r".status.allocatable.windlass\.test/gpu", "1")?;
        setup.wait(&node, r".status.capacity.windlass\.test/gpu", "2")?;
        expect(&setup.field("pod/first", "..containerID")?, &container)?;

        setup.delete("first second")?;
        setup.pod("fourth", one(), json!({}))?;
        setup.has_device("fourth", "dev-1")
    }

    #[test]
    fn a_claim_from_a_template_is_prepared_and_unprepared() -> Result<()> {
        let setup = Setup::new("driver", "dra.windlass.test")?;
        let class = json!({"selectors": [{"cel": {"expression": "device.driver == 'dra.windlass.test'"}}]});
        let slice = json!({"driver": "dra.windlass.test", "nodeName": NODE, "devices": [{"name": "dev-0"}],
            "pool": {"name": "test", "generation": 1, "resourceSliceCount": 1}});
        let request = json!({"name": "gpu", "exactly": {"deviceClassName": "test-devices"}});
        let template = json!({"spec": {"devices": {"requests": [request]}}});
        for (kind, spec) in
            [("DeviceClass", class), ("ResourceSlice", slice), ("ResourceClaimTemplate", template)]
        {
            let metadata = json!({"name": "test-devices", "labels": {"test": "devices"}});
            let object =
                json!({"apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": metadata, "spec": spec});
            setup.lab.apply(&setup.namespace, &object.to_string())?;
        }
        let claims =
            json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "test-devices"}]});
        setup.pod("p", json!({"claims": [{"name": "gpu"}]}), claims)?;
        setup.has_device("p", "dev-0")?;
        let claim = setup.field("pod/p", ".status.resourceClaimStatuses[0].resourceClaimName")?;
        ensure!(setup.calls("prepare")?.contains(&format!("prepare {claim}")), "{claim} was not prepared");
        setup.wait("pod/p", HEALTH, "Healthy")?;
        setup.set_unhealthy("dev-0")?;
        setup.wait("pod/p", HEALTH, "Unhealthy")?;

        ensure!(setup.calls("unprepare")?.is_empty(), "unprepared while in use");
        setup.delete("p")?;
        ensure!(
            setup.calls("unprepare")?.contains(&format!("unprepare {claim}")),
            "the pod went before its claim"
        );
        setup.wait("resourceclaims", ".items[*].metadata.name", "")
    }
}
