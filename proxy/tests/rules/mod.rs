//! What the proxy wants of nftables for the clusters in `scenarios/`. Each expected text shows the
//! elements and the chains that the cluster adds to the fixed part, which is in `fixed.nft`.
//! `WINDLASS_REWRITE=1` writes the texts anew: read the difference before you commit it.

use std::collections::BTreeSet;
use std::path::Path;

use windlass_proxy::pods::Nodes;
use windlass_proxy::rules::Rules;

use crate::cluster::cluster;

fn rendered(text: &str) -> String {
    let cluster = cluster(text);
    let nodes = Nodes::of(&cluster.nodes.list(), "here");
    let mut rules = Rules::new(vec!["10.244.0.0/16".parse().unwrap()], &["10.96.0.10:53".parse().unwrap()]);
    rules.update(&cluster, &cluster.take_pending(), &nodes);
    rules.enable_pods_table();
    rules.text()
}

fn compare(path: &Path, actual: &str) {
    if std::env::var_os("WINDLASS_REWRITE").is_some() {
        return std::fs::write(path, actual).unwrap();
    }
    let expected = std::fs::read_to_string(path).unwrap_or_default();
    let fresh: Vec<_> = actual.lines().filter(|line| !expected.lines().any(|known| known == *line)).collect();
    let lost: Vec<_> = expected.lines().filter(|line| !actual.lines().any(|known| known == *line)).collect();
    assert!(actual == expected, "{} differs; new: {fresh:#?} missing: {lost:#?}", path.display());
}

fn without_idle_chains(text: &str) -> String {
    let (mut kept, mut idle) = (String::new(), false);
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("  chain ").and_then(|rest| rest.strip_suffix(" {")) {
            let used = [",", " }"].iter().any(|end| text.contains(&format!("goto {name}{end}")));
            idle = name.ends_with(|last: char| last.is_ascii_digit()) && !used;
        }
        if !idle {
            kept += line;
            kept.push('\n');
        }
        idle &= line != "  }";
    }
    kept
}

#[test]
fn each_scenario_gives_the_reviewed_rules() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let fixed = rendered("");
    compare(&directory.join("fixed.nft"), &fixed);
    let known: BTreeSet<&str> = fixed.lines().collect();
    let mut scenarios = 0;
    for entry in std::fs::read_dir(&directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "yaml") {
            let all = rendered(&std::fs::read_to_string(&path).unwrap());
            // Chains for other numbers of endpoints are made beforehand.
            let all = without_idle_chains(&all);
            let added: String =
                all.lines().filter(|line| !known.contains(line)).map(|line| format!("{line}\n")).collect();
            compare(&path.with_extension("nft"), &added);
            scenarios += 1;
        }
    }
    assert!(scenarios > 0);
}
