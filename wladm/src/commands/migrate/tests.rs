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
    assert!(file(&inventory, PLAN).contains("ssh agent sudo tar"));
}

#[test]
fn the_plan_names_each_difference_and_no_credential() {
    let files = plan(&inventory(), "old").unwrap();
    let text = file(&inventory(), PLAN);

    for expected in [
        "ssh 192.0.2.21 sudo tar --numeric-owner --xattrs -C /storage/db -c . | sudo wladm volume import shop/db --from - --node agent --class local-path --size 2Gi\n",
        r"-C ''\''/mnt/my photos; reboot'\''' -c . | sudo tar --numeric-owner --xattrs -C '/mnt/my photos; reboot' -x",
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
