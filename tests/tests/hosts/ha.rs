//! Three control planes: the cluster keeps working when any one of them is lost.

use anyhow::Result;
use windlass_tests::lab::{Lab, eventually};

#[test]
fn any_control_plane_may_be_lost() -> Result<()> {
    let guard =
        Lab::create("ha", "--control-planes 3 --workers 0 --subnet 10.213.0.0/24 --isolated --timeout 400")?;
    let lab = &guard.lab;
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
    guard.finish(Ok(()))
}
