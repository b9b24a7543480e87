//! Three control planes: the cluster keeps working when any one of them is lost. The hosts have IPv6 alone.

use anyhow::Result;
use windlass_tests::lab::{Lab, eventually, expect};

const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: shell}, spec: {nodeName: cp1, \
    containers: [{name: c, image: 'example/web:1', command: [sh, -c, 'echo started; exec sleep 3600']}]}}";

#[test]
fn any_control_plane_may_be_lost() -> Result<()> {
    let flags =
        "--control-planes 3 --workers 0 --subnet 10.213.0.0/24 --ip-family ipv6 --isolated --timeout 400";
    let guard = Lab::create("ha", flags)?;
    let lab = &guard.lab;

    let directory = tempfile::tempdir()?;
    lab.wladm(&format!("image load --node cp1 {}", crate::example_image(directory.path())?))?;
    eventually("a pod", || lab.apply("default", POD))?;

    for lost in 1..=3 {
        lab.kubectl(&format!("create configmap before-{lost}"))?;
        lab.wladm(&format!("node stop cp{lost}"))?;
        // The first calls may still find the lost one; after that everything must work.
        // Applied, not created: a write that failed may have happened.
        let map = format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: without-{lost}}}}}");
        eventually("a write without the lost control plane", || lab.apply("default", &map))?;
        for name in [format!("before-{lost}"), format!("without-{lost}")] {
            eventually("a read without the lost control plane", || {
                lab.kubectl(&format!("get configmap {name}"))
            })?;
        }
        lab.wladm(&format!("node start cp{lost}"))?;
        eventually("the control plane to be back", || {
            lab.kubectl(&format!("wait node/cp{lost} --for=condition=Ready --timeout=10s"))?;
            lab.wladm(&format!("exec cp{lost} -- busybox wget -qO- http://127.0.0.1:2381/health"))
        })?;
    }
    for made in 1..=3 {
        lab.kubectl(&format!("get configmap before-{made} without-{made}"))?;
    }

    eventually("the pod's log", || expect(&lab.kubectl("logs shell")?, "started"))?;
    eventually("a command in the pod", || expect(&lab.kubectl("exec shell -- hostname")?, "shell"))?;
    guard.finish(Ok(()))
}
