//! Readiness of the built-in pod network. Its CNI configuration outlasts a reboot, so the runtime reports the network
//! as ready before the proxy has restored its rules.

use std::path::Path;

use serde_json::Value;

/// Why no pod can be attached with this CNI configuration. A missing or invalid one is the runtime's to report.
pub(super) fn problem(config: &Path) -> Option<String> {
    let config: Value = serde_json::from_slice(&std::fs::read(config).ok()?).ok()?;
    let mut required =
        config["plugins"].as_array()?.iter().filter_map(|plugin| plugin["ipam"]["resolvConf"].as_str());
    let missing = required.find(|path| !Path::new(path).exists())?;
    Some(format!(
        "container runtime network not ready: the proxy has not installed its rules: {missing} is missing"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_network_waits_only_for_a_file_that_its_configuration_names() {
        let directory = tempfile::tempdir().unwrap();
        let [config, ready] = ["conflist", "ready"].map(|name| directory.path().join(name));
        let write = |ipam| std::fs::write(&config, json!({"plugins": [{"ipam": ipam}]}).to_string()).unwrap();
        write(json!({}));
        assert_eq!(problem(&config), None);
        write(json!({"resolvConf": ready}));
        assert!(problem(&config).unwrap().ends_with("/ready is missing"));
        std::fs::write(ready, "").unwrap();
        assert_eq!(problem(&config), None);
    }
}
