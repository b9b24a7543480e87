//! Plans for the cluster in `testdata/k3s-cluster.yaml`, and for changes of it.

use serde_json::{Value, json};

use super::inventory::Inventory;
use super::*;

fn inventory() -> Inventory {
    let mut inventory = Inventory::default();
    for object in api::yaml::documents(include_str!("../../../testdata/k3s-cluster.yaml")).unwrap() {
        let kind = object["kind"].as_str().unwrap();
        let key = match object["apiVersion"].as_str().and_then(|version| version.split_once('/')) {
            Some((group, _)) if group.contains('.') && !group.ends_with(".k8s.io") => {
                format!("{kind}.{group}")
            }
            _ => kind.to_owned(),
        };
        inventory.objects.entry(key).or_default().push(object);
    }
    inventory
}

fn file(inventory: &Inventory, name: &str) -> String {
    plan(inventory, "old").unwrap().into_iter().find(|(file, _)| *file == name).unwrap().1
}

fn config(inventory: &Inventory) -> Value {
    serde_yaml::from_str(&file(inventory, "config.yaml")).unwrap()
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

    assert!(plan(&inventory, "old").unwrap().iter().all(|(_, text)| !text.contains("ProxyCommand")));
    assert!(file(&inventory, PLAN).contains("ssh agent 'sudo tar"));
}

/// Runs `script` in bash, where each tool only records its arguments, and ssh hands its command to a second shell.
fn calls(script: &str) -> Vec<Vec<String>> {
    const TOOLS: &str = r#"
        record() { printf '%s\0' "$@" >"$(mktemp -p calls)"; }
        old() { record old "$@"; }
        kubectl() { record kubectl "$@"; }
        helm() { record helm "$@"; }
        sudo() { record "$@"; }
        ssh() { [ "$1" != -- ] || shift; record ssh "$1"; shift; eval "$*"; }
    "#;
    let directory = tempfile::tempdir().unwrap();
    let calls = directory.path().join("calls");
    std::fs::create_dir(&calls).unwrap();

    let mut bash = std::process::Command::new("bash");
    let output = bash.args(["-c", &format!("{TOOLS}\n{script}")]).current_dir(&directory).output().unwrap();
    assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(!directory.path().join("marker").exists(), "{script}");

    let arguments = |text: String| text.split_terminator('\0').map(str::to_owned).collect();
    files::entries(&calls).into_iter().map(|(_, path)| arguments(files::read(&path).unwrap())).collect()
}

#[test]
fn bash_gives_each_tool_the_old_clusters_names_as_they_are() {
    for name in [
        "a b; touch marker",
        "$(touch marker)'\"`touch marker`",
        "a\ntouch marker\n```\n\x1b[2J\\",
        r"* ~ {a,b} !! \' \x2d",
        "--kubeconfig=absent",
    ] {
        let mut inventory = inventory();
        for object in inventory.objects.values_mut().flatten() {
            rename(object, name);
        }

        let plan = file(&inventory, PLAN);
        let blocks = plan.split("\n```sh\n").skip(1).map(|block| block.split_once("\n```\n").unwrap().0);
        let pasted = calls(&Vec::from_iter(blocks).join("\n"));
        let scripted =
            ["copy-secrets.sh", "import-volumes.sh"].map(|script| calls(&file(&inventory, script))).concat();

        // `@` stands for the name. One that looks like an option is joined to its flag, or follows `--`.
        let (of_scripts, others) = if name.starts_with('-') {
            (
                [
                    "old -n=@ get secrets -o yaml -- @",
                    "wladm volume import --from - --node=@ --class local-path --size 2Gi -- @/@",
                ],
                [
                    "old -n=@ exec -i copy-uploads -- tar -C /data -c .",
                    "kubectl taint --overwrite node -- @ @=logs:NoSchedule",
                ],
            )
        } else {
            (
                [
                    "old -n @ get secrets @ -o yaml",
                    "wladm volume import @/@ --from - --node @ --class local-path --size 2Gi",
                ],
                [
                    "old -n @ exec -i copy-uploads -- tar -C /data -c .",
                    "kubectl taint --overwrite node @ @=logs:NoSchedule",
                ],
            )
        };
        let call = |line: &str| Vec::from_iter(line.split(' ').map(|word| word.replace('@', name)));

        for line in of_scripts.into_iter().chain(["ssh @", "tar --numeric-owner --xattrs -C /@ -c ."]) {
            assert!(scripted.contains(&call(line)) && pasted.contains(&call(line)), "{line}\n{scripted:?}");
        }
        for line in others.into_iter().chain(["mkdir -p /@", "tar --numeric-owner --xattrs -C /@ -x"]) {
            assert!(pasted.contains(&call(line)), "{line}\n{pasted:?}");
        }
    }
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
    let files = plan(&inventory(), "old").unwrap();
    let text = file(&inventory(), PLAN);

    for expected in [
        "ssh 192.0.2.21 'sudo tar --numeric-owner --xattrs -C /storage/db -c .' | sudo wladm volume import shop/db --from - --node agent --class local-path --size 2Gi\n",
        r"-C '\''/mnt/my photos; reboot'\'' -c .' | sudo tar --numeric-owner --xattrs -C '/mnt/my photos; reboot' -x",
        "old -n shop exec -i copy-uploads -- tar",
        "NFS export nas:/media. Set its reclaim policy to Retain",
        "old -n shop get secrets password -o yaml",
        "SealedSecret: shop/sealed",
        "--version 37.1.0 -f traefik-helmchart.yaml -f traefik-helmchartconfig.yaml",
        "private, of k8s.io/ingress-nginx, has 1 Ingresses at 192.0.2.201",
        "ConfigMap shop/settings names 192.0.2.21, of Node agent",
        "CronJob shop/report",
        "CronJob shop/report names /var/lib/rancher",
        "--kube-apiserver-arg oidc-client-id\n",
        "That was longhorn",
        "NOT IMPORTED: 2 other volumes",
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
