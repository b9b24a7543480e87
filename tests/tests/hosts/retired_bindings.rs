//! The bindings that a cluster of 0.2.0 has, and that upgrades and restores delete.

use anyhow::{Result, ensure};
use windlass_tests::lab::Lab;

pub(crate) fn create(lab: &Lab) -> Result<()> {
    for binding in [
        "clusterrolebinding windlass:proxy-pods",
        "clusterrolebinding windlass:previous-join",
        "rolebinding windlass:previous-join -n kube-system",
    ] {
        lab.kubectl(&format!("create {binding} --clusterrole=view --user=nobody"))?;
    }
    Ok(())
}

pub(crate) fn ensure_deleted(lab: &Lab) -> Result<()> {
    let bindings = lab.kubectl("get clusterrolebindings,rolebindings --all-namespaces -o name")?;
    ensure!(!bindings.contains("proxy-pods") && !bindings.contains("previous-join"), "{bindings}");
    Ok(())
}
