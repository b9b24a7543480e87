//! A hub with its controller manager, and members that are API servers alone, driven by wladm and wlctl.

mod guards;
mod kinds;
mod membership;
mod placement;
mod tenants;
mod tools;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;
use windlass_tests::lab::{call, eventually, expect};
use windlass_tests::server::{ApiServer, Store};

use crate::controller_manager::Cluster;

/// Names a binary, such as upstream's kube-apiserver, to run as the member `east`.
const OTHER_SERVER: &str = "WINDLASS_TEST_MEMBER_APISERVER";
const HUB_LABEL: &str = "federation.windlass.dev/hub";
const TEMPLATES: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {federation.windlass.dev/templates: 'true'}}}";

/// A user's kubeconfig for one cluster, with the namespace `shop`.
struct User(PathBuf);

impl User {
    fn new(server: &ApiServer, name: &str, token: &str) -> Result<Self> {
        let path = server.certificate().with_file_name(format!("{name}.conf"));
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u", "namespace": "shop"}}],
            "clusters": [{"name": "c", "cluster": {"server": server.url, "certificate-authority": "tls.crt"}}],
            "users": [{"name": "u", "user": {"token": token}}],
        });
        fs::write(&path, config.to_string())?;
        Ok(Self(path))
    }

    fn call(&self, binary: &str, words: &str, input: &str) -> Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.0.display());
        call(binary, &Vec::from_iter(words.split_whitespace().chain([kubeconfig.as_str()])), input)
    }

    fn wlctl(&self, words: &str) -> Result<String> {
        self.call("wlctl", words, "")
    }

    fn apply(&self, manifest: &str) -> Result<String> {
        self.call("wlctl", "apply -f -", &format!("---\n{manifest}"))
    }

    fn field(&self, object: &str, path: &str) -> Result<String> {
        self.wlctl(&format!("get {object} -o jsonpath={{{path}}}"))
    }

    fn until(&self, object: &str, path: &str, expected: &str) -> Result<()> {
        eventually(&format!("{path} of {object}"), || expect(&self.field(object, path)?, expected))
    }

    fn until_contains(&self, object: &str, path: &str, part: &str) -> Result<()> {
        eventually(&format!("{part:?} in {path} of {object}"), || {
            let found = self.field(object, path)?;
            anyhow::ensure!(found.contains(part), "{found}");
            Ok(())
        })
    }

    fn until_event(&self, name: &str, part: &str) -> Result<()> {
        self.until_contains(
            &format!("events --field-selector=involvedObject.name={name}"),
            ".items[*].message",
            part,
        )
    }

    fn until_gone(&self, object: &str) -> Result<()> {
        eventually(&format!("{object} to be deleted"), || {
            expect(&self.field(&format!("{object} --ignore-not-found"), ".kind")?, "")
        })
    }
}

struct Hub {
    admin: User,
    cluster: Cluster,
}

impl Hub {
    fn start() -> Result<Self> {
        let cluster =
            Cluster::start_with("--leader-elect=true --horizontal-pod-autoscaler-sync-period=500ms", |_| {
                Ok(())
            })?;
        Ok(Self { admin: User::new(&cluster.server, "admin", "admin-token")?, cluster })
    }

    /// Starts a hub with these members, each labelled `site=NAME`, and the template namespace `shop`.
    fn with<const N: usize>(names: [&str; N]) -> Result<(Self, [Member; N])> {
        let (hub, mut members) = (Self::start()?, Vec::new());
        for name in names {
            let member = Member::start(name)?;
            hub.federation(&format!("join {name} {} --label site={name}", member.flag()))?;
            members.push(member);
        }
        hub.admin.apply(TEMPLATES)?;
        Ok((hub, members.try_into().map_err(|_| anyhow::anyhow!("one member for each name"))?))
    }

    fn federation(&self, words: &str) -> Result<String> {
        self.admin.call("wladm", &format!("federation {words}"), "")
    }

    /// The hub's token for a member.
    fn token(&self, member: &str) -> Result<String> {
        let secret = self.cluster.get(&format!("/api/v1/namespaces/windlass-federation/secrets/{member}"))?;
        let mut data = serde_json::from_value::<Secret>(secret)?.data.unwrap_or_default();
        Ok(String::from_utf8(data.remove("token").unwrap_or_default().0)?)
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        // Shown if the test has failed.
        self.cluster
            .log()
            .lines()
            .filter(|line| line.contains("federation") && !line.contains("::watcher"))
            .for_each(|line| eprintln!("{line}"));
    }
}

struct Member {
    admin: User,
    server: ApiServer,
}

impl Member {
    /// Starts a member with one node, which stays ready.
    fn start(name: &str) -> Result<Self> {
        let server = match std::env::var_os(OTHER_SERVER).filter(|_| name == "east") {
            Some(executable) => ApiServer::start_other(Path::new(&executable), &[])?,
            None => ApiServer::start(Store::Windlass)?,
        };
        let capacity = json!({"cpu": "4", "memory": "8Gi", "pods": "110"});
        let status = json!({"capacity": capacity, "allocatable": capacity, "conditions": [{"type": "Ready", "status": "True"}]});
        server.request(
            "admin",
            "POST /api/v1/nodes",
            &json!({"metadata": {"name": "n"}, "status": status}),
            201,
        )?;
        let admin = User::new(&server, "admin", "admin-token")?;
        // Admission adds this taint, and no controller is there to remove it.
        admin.wlctl(r#"patch node n -p {"spec":{"taints":null}}"#)?;
        Ok(Self { admin, server })
    }

    fn flag(&self) -> String {
        format!("--member-kubeconfig={}", self.admin.0.display())
    }
}

fn policy(name: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: federation.windlass.dev/v1alpha1, kind: PlacementPolicy, metadata: {{name: {name}}}, spec: {{{spec}}}}}"
    )
}

/// A namespaced CRD of version `v1beta1` that takes any fields.
fn crd(kind: &str, plural: &str, group: &str) -> String {
    format!(
        "{{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
          metadata: {{name: {plural}.{group}, annotations: {{api-approved.kubernetes.io: unapproved}}}},
          spec: {{group: {group}, scope: Namespaced, names: {{kind: {kind}, plural: {plural}}},
            versions: [{{name: v1beta1, served: true, storage: true, subresources: {{status: {{}}}},
              schema: {{openAPIV3Schema: {{type: object, x-kubernetes-preserve-unknown-fields: true}}}}}}]}}}}"
    )
}

/// A Deployment manifest. `pod` has the fields of the pod's spec other than its containers.
fn deployment(name: &str, replicas: u32, pod: &str) -> String {
    format!(
        "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: {name}}}, spec: {{replicas: {replicas},
          selector: {{matchLabels: {{app: {name}}}}},
          template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{containers: [{{name: c, image: 'app:1'}}], {pod}}}}}}}}}"
    )
}
