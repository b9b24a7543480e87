//! Applies the ingress's exclusive hosts to DNS-01, whose challenges do not pass through the ingress.

use client::{Client, ListOptions};
use k8s_openapi::api::core::v1::ConfigMap;

use crate::challenges::INGRESS;
use crate::names;

/// Marks the ConfigMaps in which the ingress records the hosts that each namespace holds.
const LABEL: &str = defaults::key::EXCLUSIVE_HOSTS;

/// Fails unless `namespace` holds all `hosts`, and no other namespace holds a name that one of them covers.
pub(crate) async fn check(client: &Client, namespace: &str, hosts: &[&String]) -> Result<(), String> {
    let options = ListOptions { labels: LABEL.to_owned(), ..ListOptions::default() };
    let records = client.api::<ConfigMap>().list(INGRESS, &options).await;
    let records = records.map_err(|error| format!("cannot list the exclusive hosts: {error}"))?;

    let held = holdings(&records);
    hosts.iter().try_for_each(|host| decide(&held, namespace, host))
}

/// Each namespace with each of its hosts.
fn holdings(records: &[ConfigMap]) -> Vec<(&str, &str)> {
    let mut held = Vec::new();
    for record in records {
        // An ingress node may give its own ConfigMap the label, but not such a name.
        if let Some(data) = &record.data
            && let Some((holder, hosts)) = data.get("namespace").zip(data.get("hosts"))
            && record.metadata.name == Some(format!("hosts-{holder}"))
        {
            held.extend(hosts.lines().map(|host| (holder.as_str(), host)));
        }
    }
    held
}

fn decide(held: &[(&str, &str)], namespace: &str, host: &str) -> Result<(), String> {
    if !held.contains(&(namespace, host)) {
        return Err(format!("the ingress has not granted {host}: the host may belong to another namespace"));
    }
    if held.iter().any(|(holder, name)| *holder != namespace && names::covers(host, name)) {
        return Err(format!(
            "{host} covers a host of another namespace; only acme.defaultCertificate may do that"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_config_map_with_the_name_of_its_namespace_is_a_record() {
        let records = ["hosts-own", "failures-w1", "hosts-other"].map(|name| {
            let record =
                serde_json::json!({"metadata": {"name": name}, "data": {"namespace": "own", "hosts": name}});
            serde_json::from_value(record).unwrap()
        });
        assert_eq!(super::holdings(&records), [("own", "hosts-own")]);
    }

    #[test]
    fn a_wildcard_may_not_cover_the_host_of_another_namespace() {
        let held = [("own", "*.a"), ("own", "*.b"), ("own", "x.b"), ("other", "x.a"), ("other", "x.y.b")];
        let mut hosts = vec!["*.a", "x.a", "*.b", "x.b", "unclaimed"];
        hosts.retain(|host| super::decide(&held, "own", host).is_ok());
        assert_eq!(hosts, ["*.b", "x.b"]);
    }
}
