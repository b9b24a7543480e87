//! The privileges of a debug container (KEP-1441).

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde_json::{Value, json};

use crate::lookup::Lookup;

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum Profile {
    /// Adds SYS_PTRACE; on a node, uses the host namespaces and mounts its root at /host.
    General,
    /// Fits the baseline Pod Security Standard.
    Baseline,
    /// Fits the restricted Pod Security Standard.
    Restricted,
    /// Adds NET_ADMIN and NET_RAW.
    Netadmin,
    /// Runs a privileged container.
    Sysadmin,
    /// Behaves as kubectl did before it had profiles.
    Legacy,
}

/// Where the debug container runs.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Style {
    Ephemeral,
    Copy,
    Node,
}

impl Profile {
    pub(super) fn apply(self, container: &mut Value, style: Style) {
        if style == Style::Node && self.mounts_host() {
            container["volumeMounts"] = json!([{"name": "host-root", "mountPath": "/host"}]);
        }
        let context = &mut container["securityContext"];
        let mut allow = |names: &[&str]| {
            let added = &mut context["capabilities"]["add"];
            *added = added.items("").iter().cloned().chain(names.iter().map(|name| json!(name))).collect();
        };
        match self {
            Self::General if style != Style::Node => allow(&["SYS_PTRACE"]),
            Self::Netadmin => allow(&["NET_ADMIN", "NET_RAW"]),
            Self::General | Self::Baseline => *context = Value::Null,
            Self::Restricted => {
                *context = json!({
                    "runAsNonRoot": true, "allowPrivilegeEscalation": false,
                    "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
                });
            }
            Self::Sysadmin => context["privileged"] = json!(true),
            Self::Legacy => {}
        }
    }

    /// The `spec` of a pod that debugs a node, without its container.
    pub(super) fn node_spec(self) -> Value {
        let mut spec = json!({"restartPolicy": "Never", "tolerations": [{"operator": "Exists"}]});
        if self.mounts_host() {
            spec["volumes"] = json!([{"name": "host-root", "hostPath": {"path": "/"}}]);
        }
        if self.mounts_host() || self == Self::Netadmin {
            for namespace in ["hostNetwork", "hostPID", "hostIPC"] {
                spec[namespace] = json!(true);
            }
        }
        spec
    }

    fn mounts_host(self) -> bool {
        matches!(self, Self::General | Self::Sysadmin | Self::Legacy)
    }
}

/// Warns if the container has privileges that the pod's non-root user cannot use.
pub(super) fn warn_if_not_root(pod: &Value, container: &Value) {
    let context = &container["securityContext"];
    let has_privileges = context["privileged"] == true || !context.items("capabilities.add").is_empty();
    if has_privileges && pod.number("spec.securityContext.runAsUser") != 0 && context["runAsUser"] != 0 {
        eprintln!(
            r#"Warning: Non-root user is configured for the entire target Pod, and some capabilities granted by debug profile may not work. Please consider using "--custom" with a custom profile that specifies "securityContext.runAsUser: 0"."#
        );
    }
}

/// Merges the fields of `--custom` into a container, as a strategic merge patch.
pub(super) fn customize(container: &Value, mut custom: Value) -> Result<Value> {
    ensure!(custom.is_object(), "--custom does not contain a valid container spec");
    ensure!(
        ["name", "command", "image", "lifecycle", "volumeDevices"].iter().all(|key| custom[key].is_null()),
        "name, command, image, lifecycle and volume devices are not modifiable via custom profile"
    );
    custom["name"] = container["name"].clone();
    let schema = api::schema::builtin("", "v1", "Pod").context("Pod has a schema")?;
    let in_pod = |container: &Value| json!({"spec": {"containers": [container]}});
    Ok(api::patch::strategic(&in_pod(container), &in_pod(&custom), &schema)?["spec"]["containers"][0].take())
}
