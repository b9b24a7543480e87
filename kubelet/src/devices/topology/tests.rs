//! The policies on a machine whose even NUMA nodes are close to each other, as are the odd ones.

use super::*;

fn manager(nodes: u32, policy: &str) -> Result<Option<TopologyManager>, String> {
    let sysfs = tempfile::tempdir().unwrap();
    for from in 0..nodes {
        let directory = sysfs.path().join(format!("node{from}"));
        std::fs::create_dir(&directory).unwrap();
        let row: String = (0..nodes).map(|to| if (from + to) % 2 == 0 { "10 " } else { "20 " }).collect();
        std::fs::write(directory.join("distance"), row).unwrap();
    }
    TopologyManager::new(&Flags::parse(&format!("--topology-manager-policy={policy}")).unwrap(), sysfs.path())
}

/// A request is `COUNT:NODE|NODE|...`, with `.` for a free unit, `x` for a taken one and `r` for a reusable one.
fn affinity(policy: &str, requests: &str) -> String {
    let request = |text: &str| {
        let ((count, nodes), mut supply) = (text.split_once(':').unwrap(), Supply::default());
        for (node, units) in nodes.split('|').enumerate() {
            units.chars().for_each(|unit| supply.add(mask([node]), unit == '.', unit == 'r'));
        }
        (count.parse().unwrap(), supply)
    };
    match manager(4, policy).unwrap().unwrap().affinity(&requests.split(' ').map(request).collect::<Vec<_>>())
    {
        Ok(Some(mask)) => {
            (0..4).filter(|node| (mask >> node) & 1 == 1).map(|node| node.to_string()).collect()
        }
        Ok(None) => "any".to_owned(),
        Err(_) => "rejected".to_owned(),
    }
}

#[test]
fn each_policy_admits_what_upstreams_does() {
    for (requests, expected, why) in [
        ("1:", ["any"; 3], "no locality"),
        ("2:..|.. 1:", ["0"; 3], "the lowest node"),
        ("2:..|.. 1:x|.", ["1"; 3], "where both are free"),
        ("2:..|r.", ["1"; 3], "where the init container ran"),
        ("3:..|..", ["01", "01", "rejected"], "larger than a node"),
        ("2:x.|x.", ["01", "rejected", "rejected"], "fragmented"),
        ("3:..|.. 1:.|.", ["01", "rejected", "rejected"], "preferred widths differ"),
        ("2:..|xx 1:|.", ["1", "rejected", "rejected"], "on different nodes"),
        ("1:. 1:|.", ["any", "rejected", "rejected"], "no node in common"),
        ("1:x|. 1:x|x", ["1", "rejected", "rejected"], "exhausted"),
    ] {
        let found =
            ["best-effort", "restricted", "single-numa-node"].map(|policy| affinity(policy, requests));
        assert_eq!(found, expected, "{why}");
    }
}

#[test]
fn options_prefer_close_nodes_and_allow_large_machines() {
    let with = |option: &str| format!("restricted --topology-manager-policy-options={option}");
    assert_eq!(affinity("restricted", "2:.|.|.|."), "01");
    assert_eq!(affinity(&with("prefer-closest-numa-nodes=true"), "2:.|.|.|."), "02");
    assert!(manager(9, "restricted").unwrap_err().contains("9 NUMA nodes"));
    assert!(manager(9, &with("max-allowable-numa-nodes=9")).unwrap().is_some());
}
