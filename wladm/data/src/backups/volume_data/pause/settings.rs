//! The administrator's switch for hooks and stops, and a claim's request to stop its pods.
//!
//! The switch is `backup.consistentCopies`. While that is unset, the ConfigMap of release 0.4.0 decides.

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Key, Object};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use wladm_host::cluster::NAMESPACE;

const CONFIG_MAP: &str = "windlass-backup";
const SWITCH: &str = "consistentCopies";
const OFF: &str =
    "consistent copies are off; `backup.consistentCopies: true` in the cluster's configuration turns them on";
const METHOD: &str = "local.windlass.dev/backup";
const STOP_PODS: &str = "stop-pods";

/// Fails unless the administrator lets backups run hooks and stop pods.
pub(super) async fn ensure_enabled(client: &Client, configured: Option<bool>) -> Result<()> {
    if let Some(is_on) = configured {
        ensure!(is_on, OFF);
        return Ok(());
    }

    let map = client.api::<ConfigMap>().get(&Key::new(NAMESPACE, CONFIG_MAP)).await;
    check_switch(map.with_context(|| format!("cannot read the ConfigMap {NAMESPACE}/{CONFIG_MAP}"))?)
}

/// Whether the administrator has not opted in. An unreadable or misspelled switch is not known to be off.
pub(super) async fn is_off(client: &Client, configured: Option<bool>) -> bool {
    if let Some(is_on) = configured {
        return !is_on;
    }

    let map = client.api::<ConfigMap>().get(&Key::new(NAMESPACE, CONFIG_MAP)).await;
    map.is_ok_and(|map| {
        let data = map.and_then(|map| map.data).unwrap_or_default();
        data.get(SWITCH).map_or(data.is_empty(), |value| value.trim() == "false")
    })
}

/// Whether a claim, if there is one, asks that its pods are stopped for the copy.
pub(super) fn wants_stop(claim: Option<&PersistentVolumeClaim>) -> Result<bool> {
    let Some(claim) = claim else { return Ok(false) };
    match claim.metadata.annotations.as_ref().and_then(|all| all.get(METHOD)).map(String::as_str) {
        None => Ok(false),
        Some(STOP_PODS) => Ok(true),
        Some(_) => bail!("the annotation {METHOD} of the claim {:?} must be {STOP_PODS}", claim.name()),
    }
}

fn check_switch(map: Option<ConfigMap>) -> Result<()> {
    let origin = format!("the ConfigMap {NAMESPACE}/{CONFIG_MAP}");
    let mut data = map.and_then(|map| map.data).unwrap_or_default();
    let value = data.remove(SWITCH);

    match (value.as_deref().map(str::trim), data.keys().next()) {
        (None, Some(other)) => bail!("{origin} has the key {other}, but not {SWITCH}"),
        (None | Some("false"), _) => bail!(OFF),
        (Some(value), _) => ensure!(value == "true", "{SWITCH} in {origin} must be true or false"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_true_turns_the_switch_on_and_a_typo_is_named() {
        for (data, expected) in [
            (json!({"consistentCopies": "true\n"}), None),
            (json!(null), Some("are off")),
            (json!({"consistentCopies": "false"}), Some("are off")),
            (json!({"consistentCopies": "yes"}), Some("true or false")),
            (json!({"consistent": "true"}), Some("has the key consistent,")),
        ] {
            let map =
                ConfigMap { data: serde_json::from_value(data.clone()).unwrap(), ..ConfigMap::default() };

            let error = check_switch(Some(map)).err().map(|error| error.to_string());
            assert_eq!(error.is_some(), expected.is_some(), "{data}");
            assert!(error.unwrap_or_default().contains(expected.unwrap_or_default()), "{data}");
        }
    }

    #[tokio::test]
    async fn the_config_map_is_read_only_while_the_field_is_unset() {
        // Nothing listens there, so a read fails.
        let config = client::Config { server: "http://127.0.0.1:1".to_owned(), ..client::Config::default() };
        let client = Client::new(&config).unwrap();
        let error = async |field| ensure_enabled(&client, field).await.err().map(|error| error.to_string());

        assert_eq!(error(Some(true)).await, None);
        assert_eq!(error(Some(false)).await.unwrap(), OFF);
        assert!(error(None).await.unwrap().starts_with("cannot read the ConfigMap"));
        assert!(is_off(&client, Some(false)).await && !is_off(&client, Some(true)).await);
    }

    #[test]
    fn a_claim_asks_for_a_stop_with_one_value() {
        let asks = |annotations: serde_json::Value| {
            let claim = serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            wants_stop(Some(&claim)).ok()
        };
        assert_eq!(
            [json!({}), json!({METHOD: "stop-pods"}), json!({METHOD: "stop"})].map(asks),
            [Some(false), Some(true), None]
        );
        assert!(!wants_stop(None).unwrap());
    }
}
