//! Plans for the cluster in `testdata/k3s-cluster.yaml`, and for changes of it.

use serde_json::{Value, json};

use super::inventory::Inventory;
use super::*;

fn inventory() -> Inventory {
    with("")
}

/// The cluster of the file, and these objects.
fn with(more: &str) -> Inventory {
    of(api::yaml::documents(&format!("{}\n---\n{more}", include_str!("../../testdata/k3s-cluster.yaml")))
        .unwrap())
}

fn of(objects: Vec<Value>) -> Inventory {
    let mut inventory = Inventory::default();
    for object in objects {
        let kind = object["kind"].as_str().unwrap();
        let key = match object["apiVersion"].as_str().and_then(|version| version.split_once('/')) {
            Some((group, _)) => format!("{kind}.{group}"),
            None => kind.to_owned(),
        };
        inventory.add(&key, object);
    }
    inventory
}

/// A cluster with one node, whose k3s has these flags, and with these objects.
fn single(flags: &str, more: &str) -> Inventory {
    let arguments = json!(Vec::from_iter(flags.split_whitespace())).to_string();
    let mut objects = api::yaml::documents(more).unwrap();
    objects.push(json!({"kind": "Node", "metadata": {"name": "server", "annotations": {"k3s.io/node-args": arguments}}}));
    of(objects)
}

fn all_files(inventory: &Inventory) -> Vec<(&'static str, String)> {
    plan(inventory, &Old::new(Path::new("/old"), None)).unwrap()
}

fn file(inventory: &Inventory, name: &str) -> String {
    all_files(inventory).into_iter().find(|(file, _)| *file == name).unwrap().1
}

/// The part of the plan under a title, or nothing.
fn section(inventory: &Inventory, title: &str) -> String {
    let plan = file(inventory, PLAN);
    plan.split("\n## ").find(|part| part.starts_with(&format!("{title}\n"))).unwrap_or_default().to_owned()
}

fn prerequisite(inventory: &Inventory, kind: &str, name: &str) -> Value {
    let objects = api::yaml::documents(&file(inventory, "prerequisites.yaml")).unwrap();
    objects
        .into_iter()
        .find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
        .unwrap_or_default()
}

fn config(inventory: &Inventory) -> Value {
    api::yaml::from_str(&file(inventory, "config.yaml")).unwrap()
}

#[test]
fn the_cluster_file_keeps_the_ranges_the_domain_and_the_labels() {
    let text = file(&inventory(), CLUSTER_FILE);
    let cluster = ClusterFile::parse(&text, Path::new("")).unwrap();
    let config = config(&inventory());

    assert_eq!(
        [&config["podRanges"][0], &config["serviceRanges"][0], &config["clusterDomain"]],
        ["10.52.0.0/16", "10.43.0.0/16", "home.test"]
    );
    assert_eq!([&config["disable"], &config["nodeLoadBalancer"]], [&json!(["ingress"]), &json!(true)]);
    assert!(cluster.hosts[0].is_control_plane());
    let worker = cluster.host("agent").unwrap().metadata();
    assert_eq!(json!(worker.labels), json!({"node-role.kubernetes.io/logging": "true"}));
    assert_eq!(worker.taints.len(), 1);
}

#[test]
fn a_nodes_address_cannot_be_an_option_of_ssh() {
    let mut inventory = inventory();
    for node in inventory.objects.get_mut("Node").unwrap() {
        node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "-oProxyCommand=reboot"}]);
    }

    assert!(all_files(&inventory).iter().all(|(_, text)| !text.contains("ProxyCommand")));
    assert!(file(&inventory, "import-volumes.sh").contains("local_volume shop/db agent "));
}

/// Tools that only record their arguments. ssh hands its command to a second shell, whose sudo wants a password.
const TOOLS: &str = r#"
    record() { printf '%s\0' "$@" >"$(mktemp -p calls)"; }
    kubectl() {
        record kubectl "$@"
        case "$*" in *'get namespace kube-system'*) echo "$1" ;; *'{.spec.replicas}'*) echo 3 ;; esac
    }
    helm() { record helm "$@"; }
    wladm() { record wladm "$@"; cat >/dev/null; }
    tar() { record tar "$@"; }
    id() { echo 1000; }
    ip() { :; }
    sudo() {
        case $1 in -n) return 1 ;; -S) read -r password && [ "$password" = 'pass word' ] || return 1; shift 3 ;; esac
        "$@"
    }
    ssh() { record ssh "$2"; eval "${*:3}"; }
"#;

/// What running a script has done.
struct Run {
    calls: Vec<Vec<String>>,
    is_success: bool,
    stderr: String,
}

/// Runs a script in bash with [`TOOLS`], in `directory`. Each prompt gets the password.
fn run_in(directory: &Path, script: &str, arguments: &[&str]) -> Run {
    let calls = tempfile::tempdir().unwrap();
    let tools = TOOLS.replace("-p calls", &format!("-p {}", calls.path().display()));
    std::fs::write(directory.join("script"), format!("{tools}\n{script}")).unwrap();
    std::fs::write(directory.join("input"), "pass word\n".repeat(2)).unwrap();

    let mut bash = std::process::Command::new("bash");
    bash.arg("script")
        .args(arguments)
        .current_dir(directory)
        .stdin(std::fs::File::open(directory.join("input")).unwrap());
    let output = bash.output().unwrap();
    assert!(!directory.join("marker").exists(), "{script}");

    let words = |text: String| text.split_terminator('\0').map(str::to_owned).collect();
    Run {
        calls: files::entries(calls.path())
            .into_iter()
            .map(|(_, path)| words(files::read(&path).unwrap()))
            .collect(),
        is_success: output.status.success(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

#[test]
fn bash_gives_each_tool_the_old_clusters_names_as_they_are() {
    for name in [
        "a b; touch marker",
        "$(touch marker)'\"`touch marker`",
        "a\ntouch marker\n```\n\x1b[2J\\",
        r"* ~ {a,b} !! \' \x2d &",
        "--kubeconfig=absent",
    ] {
        let mut inventory = inventory();
        for object in inventory.objects.values_mut().flatten() {
            rename(object, name);
        }

        let plan = file(&inventory, PLAN);
        let blocks = plan.split("\n```sh\n").skip(1).map(|block| block.split_once("\n```\n").unwrap().0);
        let scripts = ["copy-secrets.sh", "import-volumes.sh", "stop-workloads.sh"]
            .map(|script| file(&inventory, script));
        let directory = tempfile::tempdir().unwrap();
        let all = blocks.chain(scripts.iter().map(String::as_str));
        let calls = Vec::from_iter(all.flat_map(|script| run_in(directory.path(), script, &[]).calls));

        // `@` stands for the name. One that looks like an option is joined to its flag, or follows `--`.
        let varying = match name.starts_with('-') {
            true => [
                "wladm volume import --from - --node=@ --class local-path --size 2Gi --reclaim-policy Retain --volume-name pvc-1 -- @/@",
                "kubectl taint --overwrite node -- @ @=logs:NoSchedule",
            ],
            false => [
                "wladm volume import @/@ --from - --node @ --class local-path --size 2Gi --reclaim-policy Retain --volume-name pvc-1",
                "kubectl taint --overwrite node @ @=logs:NoSchedule",
            ],
        };
        for line in varying.into_iter().chain([
            "kubectl --kubeconfig /old get secrets --namespace=@ -o yaml -- @",
            "ssh @",
            "tar --numeric-owner --xattrs --sparse --sort=name -cf - -C /@ .",
            "wladm migrate export --from /old -- @/uploads",
            "wladm migrate import --claims=./claims.yaml --reclaim-policy=Delete -- @/uploads",
        ]) {
            let call = Vec::from_iter(line.split(' ').map(|word| word.replace('@', name)));
            assert!(calls.contains(&call), "{line}\n{calls:?}");
        }
    }
}

#[test]
fn the_import_fails_until_each_volume_is_accounted_for() {
    let script = file(&inventory(), "import-volumes.sh");
    let directory = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| run_in(directory.path(), &script, arguments);

    let first = run(&[]);
    let left = Vec::from_iter(
        first.stderr.lines().filter_map(|line| line.strip_prefix("NOT IMPORTED: ")?.split(' ').next()),
    );
    assert_eq!(left, ["host:/var/lib/rancher/k3s/storage", "volume:photos"]);
    assert!(!first.is_success && !run(&["shop/absent"]).is_success);

    assert!(run(&["volume:photos"]).is_success);
    assert!(!run(&[]).is_success);
    std::fs::write(directory.path().join("handled.txt"), left.join("\n")).unwrap();
    assert!(run(&[]).is_success);

    assert!(run(&["--save", "saved"]).is_success);
    let loaded = run(&["--load", "saved"]);
    assert!(
        loaded.is_success
            && loaded.calls.iter().all(|call| call[0] != "ssh" && !call.contains(&"/old".to_owned()))
    );
}

#[test]
fn a_second_stop_keeps_the_way_back() {
    let workload = |namespace: &str| {
        format!(
            "{{kind: Deployment, metadata: {{namespace: {namespace}, name: db}},
              spec: {{template: {{spec: {{volumes: [{{name: v, persistentVolumeClaim: {{claimName: db}}}}]}}}}}}}}\n---\n"
        )
    };
    let script = file(&single("", &["a", "b"].map(workload).concat()), "stop-workloads.sh");
    let directory = tempfile::tempdir().unwrap();

    assert!(run_in(directory.path(), &script, &[]).is_success);
    assert!(
        run_in(directory.path(), &script.replace("\nold() {", "\nold() { echo 0; return;"), &[]).is_success
    );
    let calls = run_in(directory.path(), &script, &["--undo"]).calls;
    assert_eq!(calls.len(), 2);
    assert!(calls.iter().all(|call| call.contains(&r#"{"spec":{"replicas":3}}"#.to_owned())), "{calls:?}");
}

#[test]
fn stopping_a_stateful_set_never_deletes_its_claims() {
    let inventory = single(
        "",
        "{kind: StatefulSet, metadata: {namespace: a, name: logs},
          spec: {volumeClaimTemplates: [{}], persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}}}",
    );
    let script = with_old(&file(&inventory, "stop-workloads.sh"), "*whenScaled}*) echo 1 Delete");
    let directory = tempfile::tempdir().unwrap();

    for (arguments, replicas, policy) in [(&[][..], 0, "Retain"), (&["--undo"][..], 1, "Delete")] {
        let calls = run_in(directory.path(), &script, arguments).calls;
        let patches = Vec::from_iter(calls.iter().flatten().filter_map(|word| word.parse::<Value>().ok()));
        let spec =
            json!({"replicas": replicas, "persistentVolumeClaimRetentionPolicy": {"whenScaled": policy}});
        assert_eq!(patches, [json!({"spec": spec})]);
    }
    assert!(section(&inventory, "Workloads to stop").contains("DELETES ITS CLAIMS"));
}

/// A script whose old cluster first responds with this arm of a `case` for kubectl's arguments.
fn with_old(script: &str, arm: &str) -> String {
    script.replace("\nold() {", &format!("\nold() {{ case $* in {arm}; return ;; esac;"))
}

#[test]
fn the_workloads_that_serve_volumes_keep_running() {
    let inventory = single(
        "",
        "{kind: DaemonSet, metadata: {namespace: driver, name: plugin}, spec: {template: {spec: {containers: [{image: csi-node-driver-registrar}]}}}}
---
{kind: StatefulSet, metadata: {namespace: driver, name: etcd}, spec: {volumeClaimTemplates: [{metadata: {name: data}}]}}
---
{kind: PersistentVolumeClaim, metadata: {namespace: driver, name: data-etcd-0}}
---
{kind: PersistentVolume, metadata: {name: v}, spec: {nfs: {server: 10.43.0.7}}}
---
{kind: Service, metadata: {namespace: a, name: nfs}, spec: {clusterIPs: [10.43.0.7], selector: {app: nfs}}}
---
{kind: StatefulSet, metadata: {namespace: a, name: nfs}, spec: {volumeClaimTemplates: [{}], template: {metadata: {labels: {app: nfs}}}}}
---
{kind: StatefulSet, metadata: {namespace: a, name: db}, spec: {volumeClaimTemplates: [{}]}}",
    );

    let script = file(&inventory, "stop-workloads.sh");
    let steps =
        Vec::from_iter(script.lines().filter(|line| line.starts_with("stop ") || line.starts_with("await ")));
    assert_eq!(steps, ["stop a statefulset/db replicas 0"]);
}

#[test]
fn the_import_fails_for_what_has_changed_since_the_plan() {
    let inventory = single(
        "",
        "{kind: PersistentVolume, metadata: {name: v}, spec: {claimRef: {namespace: a, name: c}, csi: {driver: other.test}}}
---
{kind: PersistentVolumeClaim, metadata: {namespace: a, name: c}, spec: {volumeName: v}}",
    );
    let script =
        file(&inventory, "import-volumes.sh").replace("\nvolume_of() {", "\nvolume_of() { echo uid; return;");
    let directory = tempfile::tempdir().unwrap();
    let run = |script: &str, arguments: &[&str]| run_in(directory.path(), script, arguments);

    assert!(run(&with_old(&script, "'get persistentvolumes'*) echo v a/c"), &[]).is_success);
    let later = run(&with_old(&script, "'get persistentvolumes'*) echo w a/new"), &[]);
    assert!(!later.is_success && later.stderr.contains("volume:w of a/new is newer than the plan"));
    assert!(!run(&with_old(&script, "'get pods'*) echo c pod"), &[]).is_success);

    run(&file(&inventory, "stop-workloads.sh"), &["--undo"]);
    assert!(!run(&script, &[]).is_success);
    assert!(run(&script, &["--overwrite"]).is_success && run(&script, &[]).is_success);
}

#[test]
fn data_outside_claims_is_accounted_for() {
    let workload = |kind: &str, path: &str, container: &str| {
        format!(
            "{{kind: {kind}, metadata: {{namespace: a, name: x}},
              spec: {{template: {{spec: {{volumes: [{{name: v, hostPath: {{path: {path}}}}}], containers: [{{{container}}}]}}}}}}}}"
        )
    };
    let custom = |version: &str, kind: &str| {
        format!("{{apiVersion: {version}, kind: {kind}, metadata: {{namespace: a, name: x}}}}")
    };
    let writer = "volumeMounts: [{name: v}]";

    for (object, has_data) in [
        (workload("DaemonSet", "/srv/dns", writer), true),
        (
            workload("DaemonSet", "/srv/dns", &format!("{writer}, securityContext: {{privileged: true}}")),
            false,
        ),
        (workload("Deployment", "/etc/pihole", writer), true),
        (workload("Deployment", "/run/media/disk", writer), true),
        (workload("Deployment", "/etc/localtime", writer), false),
        (workload("Deployment", "/etc/pki", "volumeMounts: [{name: v, readOnly: true}]"), false),
        (custom("longhorn.io/v1beta2", "Volume"), true),
        (custom("objectbucket.io/v1alpha1", "ObjectBucketClaim"), true),
    ] {
        let script = file(&single("", &object), "import-volumes.sh");
        let is_step = |line: &str| line.starts_with("left ") || line.starts_with("host_directory ");
        assert_eq!(script.lines().any(is_step), has_data, "{object}");
    }
}

#[test]
fn a_claim_keeps_its_directory_and_is_warned_of_a_new_group_or_less_space() {
    let inventory = with(
        "{kind: PersistentVolume, metadata: {name: static}, spec: {claimRef: {namespace: a, name: static}, local: {path: /srv/a},
          nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{operator: In, values: [agent]}]}]}}}}
---
{kind: PersistentVolumeClaim, metadata: {namespace: a, name: static}, spec: {volumeName: static}}
---
{kind: PersistentVolume, metadata: {name: old, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}},
 spec: {storageClassName: local-path, claimRef: {namespace: a, name: keys-git-0}, hostPath: {path: /storage/keys},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{operator: In, values: [agent]}]}]}}}}
---
{kind: PersistentVolumeClaim, metadata: {namespace: a, name: keys-git-0}, spec: {volumeName: old}}
---
{kind: StatefulSet, metadata: {namespace: a, name: git},
 spec: {volumeClaimTemplates: [{metadata: {name: keys}}], template: {spec: {securityContext: {fsGroup: 7}}}}}
---
{kind: PersistentVolume, metadata: {name: big}, spec: {claimRef: {namespace: a, name: big}, capacity: {storage: 10Gi}, csi: {}}}
---
{kind: PersistentVolumeClaim, metadata: {namespace: a, name: big}, spec: {volumeName: big, resources: {requests: {storage: 2Gi}}}}",
    );

    assert_eq!(prerequisite(&inventory, "PersistentVolume", "static")["spec"]["claimRef"]["name"], "static");
    assert!(section(&inventory, "Volumes to import").contains("fsGroup 7 had no effect"));
    assert!(section(&inventory, "Claims whose manifests need an edit").contains("its volume had 10Gi"));
}

#[test]
fn a_worker_cannot_configure_the_new_cluster() {
    let hostile = with(
        r#"{kind: Node, metadata: {name: w, annotations: {k3s.io/node-args: '["agent", "--tls-san", "bank.test", "--disable", "coredns"]'}}}"#,
    );
    assert_eq!(config(&hostile), config(&inventory()));
}

#[test]
fn traefik_gets_its_structured_values_too() {
    let inventory = single(
        "",
        "{apiVersion: helm.cattle.io/v1, kind: HelmChart,
          metadata: {namespace: kube-system, name: traefik, annotations: {objectset.rio.cattle.io/owner-name: traefik}}}
---
{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {namespace: kube-system, name: traefik}, spec: {values: {a: b}}}",
    );
    let text = section(&inventory, "Traefik");
    assert!(
        text.contains("{.spec.values}") && text.contains("-f traefik-helmchartconfig-values.yaml"),
        "{text}"
    );
}

#[test]
fn a_volume_stays_only_if_its_storage_is_known_to_be_outside() {
    const STAYS: &str = "Volumes that stay where they are";
    const COPIED: &str = "Volumes to copy";
    const LEFT: &str = "Volumes that need another way";

    for (source, title) in [
        ("nfs: {server: 192.0.2.99, path: /a}", STAYS),
        ("nfs: {server: nas.test, path: /a}", STAYS),
        ("csi: {driver: smb.csi.k8s.io, volumeAttributes: {source: //192.0.2.99/a}}", STAYS),
        ("nfs: {server: 192.0.2.21, path: /a}", LEFT),
        ("nfs: {server: agent.home.test, path: /a}", LEFT),
        ("nfs: {server: alias.test, path: /a}", LEFT),
        ("nfs: {server: unknown.test, path: /a}", LEFT),
        ("nfs: {server: 10.43.0.7, path: /a}", LEFT),
        ("csi: {driver: nfs.csi.k8s.io, volumeAttributes: {server: nfs.storage.svc.home.test}}", LEFT),
        ("iscsi: {targetPortal: 192.0.2.99}", LEFT),
        ("local: {path: /dev/disk/by-id/a}", LEFT),
        ("csi: {driver: driver.longhorn.io}", COPIED),
        ("csi: {driver: other.test}, volumeMode: Block", COPIED),
    ] {
        let mut inventory = with(&format!(
            "{{kind: PersistentVolume, metadata: {{name: v}}, spec: {{claimRef: {{namespace: shop, name: c, uid: '1'}}, {source}}}}}
---
{{kind: PersistentVolumeClaim, metadata: {{namespace: shop, name: c}}, spec: {{volumeName: v}}}}"
        ));
        for (name, address) in [("nas.test", [192, 0, 2, 99]), ("alias.test", [192, 0, 2, 21])] {
            inventory.resolved.insert(name.to_owned(), vec![address.into()]);
        }

        assert!(section(&inventory, title).contains("- shop/c "), "{source}");
        assert_eq!(file(&inventory, "import-volumes.sh").contains(" shop/c "), title != STAYS, "{source}");
        let reference = (title == STAYS).then(|| json!({"namespace": "shop", "name": "c"}));
        assert_eq!(prerequisite(&inventory, "PersistentVolume", "v")["spec"]["claimRef"], json!(reference));
    }
}

#[test]
fn a_restored_claim_gets_a_class_of_its_driver_and_nothing_of_its_old_volume() {
    let inventory = with(
        "{kind: PersistentVolume, metadata: {name: v},
          spec: {storageClassName: longhorn-static, claimRef: {namespace: a, name: c}, csi: {driver: driver.longhorn.io}}}
---
{kind: PersistentVolumeClaim, spec: {volumeName: v, storageClassName: longhorn-static},
 metadata: {namespace: a, name: c, annotations: {pv.kubernetes.io/bind-completed: 'yes', meta.helm.sh/release-name: r}}}",
    );

    let claim = &api::yaml::documents(&file(&inventory, "claims.yaml")).unwrap()[0];
    assert_eq!(claim["spec"], json!({"storageClassName": "longhorn"}));
    assert_eq!(claim["metadata"]["annotations"], json!({"meta.helm.sh/release-name": "r"}));
    assert!(section(&inventory, "Claims whose manifests need an edit").contains("a/c sets volumeName"));
}

#[test]
fn the_cluster_has_dns_with_any_network() {
    for (flags, has_pods) in [("", false), ("--flannel-backend none", true), ("--disable-kube-proxy", true)] {
        let inventory = single(flags, "");
        let is_disabled = config(&inventory)["disable"].as_array().unwrap().contains(&json!("dns"));
        let address = has_pods.then_some("10.43.0.10");

        assert_eq!(is_disabled, has_pods, "{flags}");
        assert_eq!(prerequisite(&inventory, "Service", "kube-dns")["spec"]["clusterIP"], json!(address));
    }

    let supplied = of(api::yaml::documents(
        &file(&single("--disable-kube-proxy", ""), "prerequisites.yaml").replace("apiVersion:", "old:"),
    )
    .unwrap());
    assert_eq!(section(&supplied, "Objects that are rejected"), "");
}

#[test]
fn the_kubelets_keep_the_settings_on_which_they_agree() {
    let flags = |inventory: &Inventory| config(inventory)["extraFlags"]["kubelet"].clone();
    assert_eq!(
        flags(&single("--disable servicelb --kubelet-arg max-pods=250 --kubelet-arg --pod-max-pids 9", "")),
        json!([
            "--eviction-hard=imagefs.available<5%,nodefs.available<5%",
            "--eviction-minimum-reclaim=imagefs.available=10%,nodefs.available=10%",
            "--max-pods=250",
            "--pod-max-pids=9",
        ])
    );

    let mut inventory = inventory();
    for (node, pods) in [("server", 110), ("agent", 200)] {
        let effective = json!({
            "maxPods": pods, "imageMinimumGCAge": "2m0s", "kubeReserved": {"memory": "1Gi"}, "cpuCFSQuota": false,
            "enableServer": false, "tlsCertFile": "/var/lib/rancher/kubelet.crt",
        });
        inventory.kubelets.insert(node.to_owned(), effective);
    }
    assert_eq!(flags(&inventory), json!(["--kube-reserved=memory=1Gi"]));
    let text = section(&inventory, "The kubelet");
    assert!(
        [r#""200" on agent"#, "cpuCFSQuota: false", "enableServer: false"]
            .iter()
            .all(|part| text.contains(part)),
        "{text}"
    );
}

#[test]
fn what_the_product_treats_differently_is_named() {
    let service = |more: &str, spec: &str| {
        format!(
            "{{kind: Service, metadata: {{namespace: a, name: x, {more}}}, spec: {{type: LoadBalancer, {spec}}}}}"
        )
    };
    let pod = |spec: &str| format!("{{kind: Pod, metadata: {{namespace: a, name: x}}, spec: {{{spec}}}}}");
    let policy = |egress: &str| {
        format!("{{kind: NetworkPolicy, metadata: {{namespace: a, name: x}}, spec: {{egress: [{egress}]}}}}")
    };
    let binding = |user: &str| {
        format!(
            "{{kind: RoleBinding, metadata: {{namespace: a, name: x}}, subjects: [{{kind: User, name: '{user}'}}]}}"
        )
    };
    let to_pods = "{to: [{ipBlock: {cidr: 10.42.0.0/16}}]}";

    for (object, title, expected) in [
        (service("", "ports: [{port: 22}]"), "Ports", "a/x has the reserved port 22"),
        (service("", "ports: [{port: 443}]"), "Configuration", "Service a/x needs its ports"),
        (service("annotations: {kube-vip.io/loadbalancerIPs: 192.0.2.7}", ""), "Addresses outside the cluster", "is fixed"),
        (service("annotations: {metallb.io/address-pool: lan}", ""), "Requests for a load balancer", "address-pool has no effect"),
        (pod("containers: [{image: 'localhost:30500/web'}]"), "Ports", "a/x names localhost:30500"),
        (pod("containers: [{ports: [{hostPort: 10250}]}]"), "Ports", "a/x has the reserved port 10250"),
        (pod("volumes: [{name: v, gitRepo: {}}]"), "Volumes that need another way", "a/x:v is of the type gitRepo"),
        (pod("nodeSelector: {beta.kubernetes.io/os: linux}"), "Objects that get a warning", "beta.kubernetes.io/os"),
        (pod("hostNetwork: true, containers: [{ports: [{containerPort: 67}]}]"), "What would act in both clusters", "DHCP"),
        (pod(""), "The kubelet", "stops its pods first"),
        (binding("alice"), "Users", "The User alice has a role"),
        (binding("system:anonymous"), "Users", "RoleBinding a/x will give its role to ANYONE"),
        (
            "{kind: Service, metadata: {namespace: kube-system, name: kube-dns, labels: {kustomize.toolkit.fluxcd.io/name: dns},
               annotations: {objectset.rio.cattle.io/owner-name: coredns}}}".to_owned(),
            "Parts of k3s that your manifests define",
            "Service kube-system/kube-dns",
        ),
        (policy(to_pods), "NetworkPolicies", "a/x admits DNS by the pods' addresses"),
        (policy("{to: [{ipBlock: {cidr: 10.0.0.1/8}}]}"), "Objects that are rejected", "ipBlock.cidr"),
        (
            "{kind: CronJob, metadata: {namespace: a, name: x, managedFields: [{apiVersion: batch/v1beta1}]}}".to_owned(),
            "Objects that are rejected",
            "written as batch/v1beta1",
        ),
        (
            "{kind: Ingress, metadata: {namespace: a, name: x, annotations: {nginx.ingress.kubernetes.io/auth-type: digest,
               nginx.ingress.kubernetes.io/enable-modsecurity: 'true'}}}".to_owned(),
            "Annotations that need their own controller",
            "enable-modsecurity",
        ),
    ] {
        let text = section(&single("", &object), title);
        assert!(text.contains(expected), "{object}\n{text}");
    }

    let with_dns =
        policy(&format!("{to_pods}, {{to: [{{namespaceSelector: {{}}}}], ports: [{{port: 53}}]}}"));
    assert!(!section(&single("", &with_dns), "NetworkPolicies").contains("admits DNS"));
}

#[test]
fn kubectl_reads_each_value_as_it_was() {
    let labels = json!({"on": "yes", "tier": "1_000", "y": "0o17"});
    let inventory =
        single("", &json!({"kind": "Namespace", "metadata": {"name": "no", "labels": labels}}).to_string());
    assert_eq!(prerequisite(&inventory, "Namespace", "no")["metadata"]["labels"], labels);
}

/// Puts `name` in place of the namespace, a node and its address, a claim, a Secret, a taint, and the volumes' paths.
fn rename(value: &mut Value, name: &str) {
    const TEXTS: [&str; 9] = [
        "shop",
        "agent",
        "192.0.2.21",
        "db",
        "password",
        "dedicated",
        "photos",
        "/storage/db",
        "/mnt/my photos; reboot",
    ];

    match value {
        Value::String(text) if TEXTS.contains(&text.as_str()) => name.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| rename(item, name)),
        Value::Object(fields) => fields.values_mut().for_each(|field| rename(field, name)),
        _ => {}
    }
}

#[test]
fn the_plan_names_each_difference_and_no_credential() {
    let files = all_files(&inventory());
    let text = file(&inventory(), PLAN);

    for expected in [
        "shop/db is /storage/db on agent. Its reclaim policy stays Retain",
        "volume:photos is /mnt/my photos; reboot on agent",
        "shop/uploads is in driver.longhorn.io",
        "is on 192.0.2.99:/media. Its reclaim policy is Delete",
        "shop: password",
        "Traefik is carried over",
        "SealedSecret: shop/sealed",
        "--version 37.1.0 -f traefik-helmchart.yaml -f traefik-helmchartconfig.yaml",
        "private, of k8s.io/ingress-nginx, has 1 Ingresses at 192.0.2.201",
        "ConfigMap shop/settings names 192.0.2.21, of Node agent",
        "CronJob shop/report",
        "CronJob shop/report names /var/lib/rancher",
        "--kube-apiserver-arg oidc-client-id: ",
        "That was longhorn",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    assert!(!text.contains("k3s-serving") && !text.contains("needs your edit"), "{text}");
    assert!(files.iter().all(|(_, text)| !text.contains("CREDENTIAL")));
}

#[test]
fn no_claim_and_no_route_gets_a_built_in_in_place_of_another() {
    let objects = api::yaml::documents(&file(&inventory(), "prerequisites.yaml")).unwrap();
    let classes = Vec::from_iter(objects.iter().filter(|object| object["kind"] == "StorageClass"));

    assert_eq!(
        Vec::from_iter(classes.iter().map(|class| &class["metadata"]["name"])),
        ["local-path", "windlass-local"]
    );
    assert!(classes.iter().all(|class| !class["metadata"]["annotations"].to_string().contains("true")));
    assert!(objects.iter().all(|object| object["kind"] != "IngressClass"));
}

#[test]
fn the_nodes_serve_no_load_balancer_if_that_could_publish_a_private_one() {
    let mut pooled = inventory();
    let service =
        json!({"kind": "Service", "metadata": {"labels": {"svccontroller.k3s.cattle.io/lbpool": "lan"}}});
    pooled.objects.insert("Service".to_owned(), vec![service]);
    assert_eq!(config(&pooled)["nodeLoadBalancer"], false);

    let mut unread = inventory();
    unread.objects.retain(|kind, _| kind == "Node");
    unread.unread =
        vec!["services: forbidden".to_owned(), "ingresses.networking.k8s.io: forbidden".to_owned()];
    assert_eq!(
        [&config(&unread)["nodeLoadBalancer"], &config(&unread)["disable"]],
        [&json!(false), &json!(["ingress"])]
    );
    assert!(file(&unread, PLAN).contains("- services: forbidden"));
}
