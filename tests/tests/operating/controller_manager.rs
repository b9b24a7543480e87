//! A controller manager with kubeadm's flags and no more than upstream's roles, in a dual-stack cluster.

use anyhow::{Result, ensure};
use k8s_openapi::ByteString;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use serde_json::{Value, json};
use windlass_tests::lab::eventually;
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{Fixture, NONE, Process, named};

const USERS: &str = "admin-token,admin,1,system:masters\nmanager-token,system:kube-controller-manager,2\n\
    node-token,system:node:n1,3,system:nodes\n";
const SERVICES: &str = "--service-cluster-ip-range=10.96.0.0/16,fd00:96::/112";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

pub(crate) struct Cluster {
    manager: Option<Process>,
    flags: Vec<String>,
    pub(crate) server: ApiServer,
    fixture: Fixture,
}

impl Cluster {
    /// Starts a cluster with leader election. `prepare` runs before the controller manager starts.
    fn start(prepare: impl FnOnce(&ApiServer) -> Result<()>) -> Result<Self> {
        let flags = "--leader-elect=true --leader-elect-resource-name=other --node-monitor-period=200ms \
            --node-monitor-grace-period=1s";
        Self::start_with(flags, prepare)
    }

    /// Starts a cluster with Nodes that stay ready without a kubelet, and no Lease for a restart to wait for.
    pub(crate) fn with_healthy_nodes(names: &[&str]) -> Result<Self> {
        let cluster = Self::start_with("--leader-elect=false --node-monitor-grace-period=1h", |_| Ok(()))?;
        for name in names {
            let annotations = json!({"volumes.kubernetes.io/controller-managed-attach-detach": "true"});
            let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            cluster.create(
                "/api/v1/nodes",
                json!({"metadata": {"name": name, "annotations": annotations}, "status": ready}),
            )?;
        }
        Ok(cluster)
    }

    pub(crate) fn start_with(more: &str, prepare: impl FnOnce(&ApiServer) -> Result<()>) -> Result<Self> {
        let fixture = Fixture::new()?;
        let users = fixture.flag("token-auth-file", USERS)?;
        let gates = more.split(' ').filter(|flag| flag.starts_with("--feature-gates="));
        let server =
            ApiServer::start_with(Store::Windlass, &Vec::from_iter(gates.chain([users.as_str(), SERVICES])))?;
        server.request("admin", &format!("DELETE {BINDINGS}/windlass:controllers"), NONE, 200)?;
        eventually("the binding's removal to take effect", || {
            server.request("manager", "GET /api/v1/nodes/any", NONE, 403)
        })?;
        prepare(&server)?;
        let kubeconfig = server.kubeconfig()?;
        std::fs::write(
            &kubeconfig,
            std::fs::read_to_string(&kubeconfig)?.replace("admin-token", "manager-token"),
        )?;
        let ca = rcgen::generate_simple_self_signed(["ca".to_owned()])?;
        let files = [
            format!("--kubeconfig={}", kubeconfig.display()),
            fixture.flag("cluster-signing-cert-file", ca.cert.pem())?,
            fixture.flag("cluster-signing-key-file", ca.signing_key.serialize_pem())?,
        ];
        let flags = "--allocate-node-cidrs=true --authentication-kubeconfig=a --authorization-kubeconfig=a \
            --bind-address=127.0.0.1 --client-ca-file=a --cluster-cidr=10.244.0.0/16,fd00:244::/56 --cluster-name=a \
            --controllers=*,bootstrapsigner,tokencleaner --requestheader-client-ca-file=a \
            --use-service-account-credentials=true --ops-bind-address=127.0.0.1:0 --v=4";
        let flags = flags.split(' ').chain(more.split(' ')).chain([SERVICES]).map(str::to_owned).chain(files);
        let mut cluster = Self { manager: None, flags: flags.collect(), server, fixture };
        cluster.restart_around(|_| Ok(()))?;
        Ok(cluster)
    }

    /// Runs `meanwhile` between killing the controller manager and starting another.
    pub(crate) fn restart_around(&mut self, meanwhile: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        self.manager = None;
        assert_eq!(self.denials(), "");
        meanwhile(self)?;
        let flags: Vec<_> = self.flags.iter().map(String::as_str).collect();
        self.manager = Some(self.fixture.spawn("windlass-controller-manager", "log", &flags)?);
        Ok(())
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.fixture.path("log")).unwrap_or_default()
    }

    pub(crate) fn create(&self, path: &str, object: Value) -> Result<Value> {
        self.server.request("admin", &format!("POST {path}"), &object, 201)
    }

    /// Creates a pod on a node, with the fields of `spec`.
    pub(crate) fn create_pod(&self, name: &str, node: &str, mut spec: Value) -> Result<Value> {
        (spec["nodeName"], spec["containers"]) = (node.into(), json!([{"name": "c", "image": "i"}]));
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        eventually("the default account", || self.create("/api/v1/namespaces/default/pods", pod.clone()))
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        self.server.request("admin", &format!("GET {path}"), NONE, 200)
    }

    pub(crate) fn delete(&self, path: &str) -> Result<()> {
        self.server.request("admin", &format!("DELETE {path}"), NONE, 200).map(drop)
    }

    pub(crate) fn patch(&self, path: &str, patch: Value) -> Result<()> {
        let (kind, patch) = ("Content-Type: application/merge-patch+json", patch.to_string());
        let arguments = ["-XPATCH", "--oauth2-bearer", "admin-token", "-H", kind, "-d", &patch];
        let (status, response) = self.server.curl(path, &arguments)?;
        ensure!(status == 200, "{response}");
        Ok(())
    }

    /// Waits until a part of an object or a list, or of the error for one that is missing, satisfies `is_good`.
    pub(crate) fn wait(&self, path: &str, pointer: &str, is_good: impl Fn(&Value) -> bool) -> Result<()> {
        eventually(&format!("{pointer} of {path}"), || {
            let (_, object) = self.server.curl(path, &["--oauth2-bearer", "admin-token"])?;
            ensure!(is_good(object.pointer(pointer).unwrap_or(NONE)), "{object}\n{}", self.denials());
            Ok(())
        })
    }

    pub(crate) fn wait_for(&self, path: &str, pointer: &str, expected: Value) -> Result<()> {
        self.wait(path, pointer, |found| *found == expected)
    }

    /// Waits for an event about an object of the default namespace.
    pub(crate) fn wait_for_event(&self, name: &str, reason: &str, text: &str) -> Result<()> {
        let is_match = |event: &Value| {
            let has_text = event["message"].as_str().is_some_and(|message| message.contains(text));
            event["involvedObject"]["name"] == name && event["reason"] == reason && has_text
        };
        self.wait("/api/v1/namespaces/default/events", "/items", |items| {
            items.as_array().is_some_and(|items| items.iter().any(is_match))
        })
    }

    pub(crate) fn count(&self, path: &str, expected: usize) -> Result<()> {
        self.wait(path, "/items", |items| items.as_array().map(Vec::len) == Some(expected))
    }

    pub(crate) fn denials(&self) -> String {
        self.log().lines().filter(|line| line.contains("is forbidden: User")).collect::<Vec<_>>().join("\n")
    }
}

fn workload(name: &str, mut spec: Value) -> Value {
    spec["template"] = json!({"metadata": {"labels": {"app": name}}, "spec": {
        "containers": [{"name": "c", "image": "i"}], "tolerations": [{"operator": "Exists"}]}});
    spec["selector"] = json!({"matchLabels": {"app": name}});
    json!({"metadata": {"name": name}, "spec": spec})
}

#[test]
fn controllers_work_with_the_roles_of_their_own_accounts() -> Result<()> {
    let cluster = Cluster::start(|_| Ok(()))?;
    let (core, apps) = ("/api/v1/namespaces/a", "/apis/apps/v1/namespaces/a");
    cluster.create("/api/v1/namespaces", named("a"))?;
    cluster.wait_for(&format!("{core}/serviceaccounts/default"), "/kind", json!("ServiceAccount"))?;
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    cluster.create("/api/v1/nodes", json!({"metadata": {"name": "n1"}, "status": ready}))?;
    cluster.wait_for("/api/v1/nodes/n1", "/spec/podCIDRs", json!(["10.244.0.0/24", "fd00:244::/64"]))?;
    cluster.wait_for("/api/v1/nodes/n1", "/status/conditions/0/status", json!("Unknown"))?;

    let pods = |app: &str, count| cluster.count(&format!("{core}/pods?labelSelector=app%3D{app}"), count);
    for (plural, shrink) in [
        ("deployments", json!({"replicas": 0})),
        ("statefulsets", json!({"replicas": 0})),
        ("daemonsets", json!({"template": {"spec": {"nodeSelector": {"no": "node"}}}})),
    ] {
        cluster.create(&format!("{apps}/{plural}"), workload(plural, json!({})))?;
        pods(plural, 1)?;
        cluster.patch(&format!("{apps}/{plural}/{plural}"), json!({"spec": shrink}))?;
        pods(plural, 0)?;
    }
    let mut job = workload("job", json!({"manualSelector": true}));
    job["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    cluster.create("/apis/batch/v1/namespaces/a/jobs", job)?;
    pods("job", 1)?;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "5"}}});
    cluster.create(&format!("{core}/resourcequotas"), quota)?;
    cluster.wait_for(&format!("{core}/resourcequotas/q"), "/status/used/pods", json!("1"))?;

    let spec =
        json!({"selector": {"app": "job"}, "ports": [{"port": 80}], "ipFamilyPolicy": "RequireDualStack"});
    let service =
        cluster.create(&format!("{core}/services"), json!({"metadata": {"name": "s"}, "spec": spec}))?;
    let address = |index: usize| service["spec"]["clusterIPs"][index].as_str().unwrap_or_default();
    assert!(address(0).starts_with("10.96.") && address(1).starts_with("fd00:96::"), "{service}");
    cluster.count("/apis/discovery.k8s.io/v1/namespaces/a/endpointslices", 2)?;

    let (size, modes) = (json!({"storage": "1Gi"}), json!(["ReadWriteOnce"]));
    let volume = json!({"capacity": size, "accessModes": modes, "hostPath": {"path": "/unused"}});
    cluster.create("/api/v1/persistentvolumes", json!({"metadata": {"name": "v"}, "spec": volume}))?;
    let claim =
        json!({"metadata": {"name": "c"}, "spec": {"accessModes": modes, "resources": {"requests": size}}});
    cluster.create(&format!("{core}/persistentvolumeclaims"), claim)?;
    cluster.wait_for("/api/v1/persistentvolumes/v", "/status/phase", json!("Bound"))?;
    for path in ["/api/v1/persistentvolumes/v", core] {
        cluster.server.request("admin", &format!("DELETE {path}"), NONE, 200)?;
    }
    cluster.wait_for("/api/v1/persistentvolumes/v", "/code", json!(404))?;
    cluster.wait_for(core, "/code", json!(404))?;

    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/other";
    cluster.wait_for(lease, "/spec/leaseDurationSeconds", json!(15))?;
    assert_eq!(cluster.denials(), "");
    assert_eq!(cluster.log().matches(" has no effect: ").count(), 6, "{}", cluster.log());
    Ok(())
}

#[test]
fn a_standby_writes_nothing_and_then_acts_on_what_it_has_watched() -> Result<()> {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
    let lease =
        json!({"metadata": {"name": "other"}, "spec": {"holderIdentity": "x", "leaseDurationSeconds": 3600}});
    let cluster =
        Cluster::start(|server| server.request("admin", &format!("POST {LEASES}"), &lease, 201).map(drop))?;
    eventually("the standby to watch", || {
        ensure!(cluster.log().contains("caches are synced"), "{}", cluster.log());
        Ok(())
    })?;
    cluster
        .create("/apis/apps/v1/namespaces/default/replicasets", workload("web", json!({"replicas": 2})))?;
    cluster.count("/api/v1/serviceaccounts", 0)?;
    cluster.patch(&format!("{LEASES}/other"), json!({"spec": {"holderIdentity": ""}}))?;
    cluster.count("/api/v1/pods", 2)?;
    assert!(!cluster.log().contains("write not sent"), "{}", cluster.log());
    assert_eq!(cluster.denials(), "");
    Ok(())
}

fn token(id: &str, expiration: &str, groups: &str) -> Value {
    json!({"metadata": {"name": format!("bootstrap-token-{id}")}, "type": "bootstrap.kubernetes.io/token",
        "stringData": {"token-id": id, "token-secret": "0123456789abcdef", "expiration": expiration,
            "auth-extra-groups": groups, "usage-bootstrap-authentication": "true", "usage-bootstrap-signing": "true"}})
}

fn request(name: &str, node: &str) -> Result<Value> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(DnType::CommonName, format!("system:node:{node}"));
    let pem = ByteString(params.serialize_request(&KeyPair::generate()?)?.pem()?.into_bytes());
    Ok(
        json!({"metadata": {"name": name}, "spec": {"request": pem, "usages": ["digital signature", "client auth"],
        "signerName": "kubernetes.io/kube-apiserver-client-kubelet"}}),
    )
}

#[test]
fn a_node_joins_with_a_bootstrap_token_and_renews_only_its_own_certificate() -> Result<()> {
    let cluster = Cluster::start(|server| {
        [
            token("joiner", "2999-01-01T00:00:00Z", "system:bootstrappers:b,system:bootstrappers:a"),
            token("lapsed", "2020-01-01T00:00:00Z", ""),
            token("greedy", "", "system:masters"),
            token("always", "", ""),
        ]
        .iter()
        .try_for_each(|token| server.request("admin", &format!("POST {SECRETS}"), token, 201).map(drop))?;
        eventually("the tokens", || post(server, "always", REVIEWS, &json!({}), 201))?;
        post(server, "lapsed", REVIEWS, &json!({}), 401).map(drop)
    })?;
    let server = &cluster.server;
    let bind = |role: &str, group: &str| {
        let binding = json!({"metadata": {"generateName": "b"}, "roleRef": {"kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "Group", "name": group}]});
        cluster.create(BINDINGS, binding)
    };
    let user = post(server, "joiner", REVIEWS, &json!({}), 201)?["status"]["userInfo"].take();
    let groups =
        ["system:bootstrappers", "system:bootstrappers:a", "system:bootstrappers:b", "system:authenticated"];
    assert_eq!(user, json!({"username": "system:bootstrap:joiner", "groups": groups}));
    post(server, "greedy", REVIEWS, &json!({}), 401)?;
    cluster.wait_for(&format!("{SECRETS}/bootstrap-token-lapsed"), "/code", json!(404))?;

    let info = json!({"metadata": {"name": "cluster-info"}, "data": {"kubeconfig": "text"}});
    cluster.create("/api/v1/namespaces/kube-public/configmaps", info)?;
    cluster.wait(
        "/api/v1/namespaces/kube-public/configmaps/cluster-info",
        "/data/jws-kubeconfig-joiner",
        Value::is_string,
    )?;

    // The permission to be approved comes after the request.
    let approved = "system:certificates.k8s.io:certificatesigningrequests";
    bind("system:node-bootstrapper", "system:bootstrappers")?;
    eventually("a request", || post(server, "joiner", REQUESTS, &request("first", "n1")?, 201))?;
    bind(&format!("{approved}:selfnodeclient"), "system:nodes")?;
    bind(&format!("{approved}:nodeclient"), "system:bootstrappers:a")?;
    post(server, "always", REQUESTS, &request("ungrouped", "n3")?, 201)?;
    server.request("node", &format!("POST {REQUESTS}"), &request("foreign", "n2")?, 403)?;
    server.request("node", &format!("POST {REQUESTS}"), &request("renewal", "n1")?, 201)?;
    for name in ["first", "renewal"] {
        cluster.wait(&format!("{REQUESTS}/{name}"), "/status/certificate", Value::is_string)?;
    }
    // One worker takes the requests in order, so it has already processed this one.
    assert_eq!(
        server.request("admin", &format!("GET {REQUESTS}/ungrouped"), NONE, 200)?["status"],
        json!({})
    );
    server.request("admin", &format!("DELETE {SECRETS}/bootstrap-token-joiner"), NONE, 200)?;
    eventually("a rejection", || post(server, "joiner", REVIEWS, &json!({}), 401))?;
    assert_eq!(cluster.denials(), "");
    Ok(())
}

/// Posts with the bootstrap token of that ID.
fn post(server: &ApiServer, id: &str, path: &str, body: &Value, expected: u16) -> Result<Value> {
    let (token, body) = (format!("{id}.0123456789abcdef"), body.to_string());
    let (status, response) = server.curl(path, &["--oauth2-bearer", &token, "--json", &body])?;
    ensure!(status == expected, "{id}: {status} {response}");
    Ok(response)
}
