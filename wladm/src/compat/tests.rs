//! The released types beside a configuration with fields that they lack.

use std::path::Path;

use serde_json::json;

use super::config::Config;
use super::host::Host;
use crate::config::ClusterConfig;
use crate::node::host::Host as Model;

/// One entry for each row of `config::new_fields`.
const NEW_FIELDS: [&str; 4] = [
    "kubernetesVersion: 1.37",
    "podMTU: 1400",
    "virtualIP: '2001:db8::10'",
    "backup: {consistentCopies: true}",
];

fn config(fields: &str) -> ClusterConfig {
    serde_yaml::from_str(&format!("{{{fields}}}")).unwrap()
}

fn stored_host(root: &Path) -> Host {
    let mut host = Model::example(root);
    host.cluster.config = config(&NEW_FIELDS.join(", "));
    host.save().unwrap();
    Host::find(root).unwrap().unwrap()
}

#[test]
fn a_configuration_has_new_fields_exactly_if_the_released_type_rejects_it() {
    for fields in NEW_FIELDS.into_iter().chain(["", "virtualIP: 192.0.2.10, backup: {keep: 1}"]) {
        let config = config(fields);

        let released = serde_json::from_value::<Config>(json!(config));
        assert_eq!(config.has_new_fields(), released.is_err(), "{fields}");
        if let Ok(released) = released {
            assert_eq!(released.to_yaml().unwrap(), config.to_yaml().unwrap());
            assert_eq!(released, Config::view(config));
        }
    }
}

#[test]
fn saving_a_released_host_keeps_the_new_fields() {
    let root = tempfile::tempdir().unwrap();
    let mut host = stored_host(root.path());

    host.cluster.config = Config { name: "other".to_owned(), ..Config::default() };
    host.save().unwrap();

    let expected = config(&format!("name: other, {}", NEW_FIELDS.join(", ")));
    assert_eq!(Model::find(root.path()).unwrap().unwrap().cluster.config, expected);
}

#[test]
fn released_functions_act_on_the_new_fields() {
    let root = tempfile::tempdir().unwrap();
    let services = crate::node::services::all(&stored_host(root.path()));

    let proxy = services.iter().find(|service| service.name == "proxy").unwrap();
    assert!(proxy.arguments.contains(&"--pod-mtu=1400".to_owned()), "{proxy:?}");
}

#[test]
fn the_released_loader_rejects_a_field_that_it_would_drop() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "{apiVersion: wladm/v1, kind: ClusterConfig, podMTU: 1400}").unwrap();

    assert!(Config::load(file.path()).unwrap_err().to_string().ends_with("only ClusterConfig has podMTU"));
}
