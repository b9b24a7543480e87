//! Discovers the API server's resources, custom ones included. Upstream: `ServerPreferredResources`.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, Target};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a [`RestMapper`] trusts a resource that it has found.
const HIT_TTL: Duration = Duration::from_secs(60);

/// A resource in the version that its group prefers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiResource {
    /// The collection in all namespaces.
    pub(crate) target: Target,
    /// The kind, such as `Deployment`.
    pub(crate) kind: String,
    pub(crate) namespaced: bool,
    pub(crate) verbs: Vec<String>,
}

impl ApiResource {
    pub(crate) fn can(&self, verbs: &[&str]) -> bool {
        verbs.iter().all(|verb| self.verbs.iter().any(|one| one == verb))
    }
}

/// What the server's discovery documents say.
#[derive(Debug, Default)]
pub(crate) struct Discovery {
    pub(crate) resources: Vec<ApiResource>,
    /// Group versions, as `metrics.k8s.io/v1beta1`, whose server is down: their resources are not known for sure.
    pub(crate) stale: Vec<String>,
}

impl Discovery {
    /// Whether the resource is known not to be served in any version.
    fn lacks(&self, target: &Target) -> bool {
        let is_listed = |resource: &ApiResource| {
            resource.target.group == target.group && resource.target.resource == target.resource
        };
        let is_of_group = |version: &String| version.split('/').next() == Some(&target.group);

        !self.resources.iter().any(is_listed) && !self.stale.iter().any(is_of_group)
    }
}

/// Looks up resources in lazily read discovery, which grows with the number of CRDs. Cheap to clone. Upstream:
/// `RESTMapper`.
#[derive(Clone)]
pub(crate) struct RestMapper {
    client: Client,
    known: Arc<Mutex<Option<Discovered>>>,
}

/// When a read of discovery began, and the resources that it found.
type Discovered = (Instant, Vec<ApiResource>);

impl RestMapper {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, known: Arc::default() }
    }

    /// The first resource that `matches`. `None` comes only from a read of discovery that began at `since` or later.
    pub(crate) async fn find(
        &self,
        since: Instant,
        matches: impl Fn(&ApiResource) -> bool,
    ) -> Result<Option<ApiResource>, Error> {
        let find = |all: &[ApiResource]| all.iter().find(|resource| matches(resource)).cloned();
        let mut known = self.known.lock().await;
        if let Some((read_at, all)) = &*known {
            let found = find(all);
            if *read_at >= since || (found.is_some() && read_at.elapsed() < HIT_TTL) {
                return Ok(found);
            }
        }

        let read_at = Instant::now();
        let all = resources(&self.client).await?;
        Ok(find(&known.insert((read_at, all)).1))
    }

    /// Makes the next lookup read discovery, after a resource has proved to be no longer served.
    pub(crate) async fn reset(&self) {
        *self.known.lock().await = None;
    }
}

/// The preferred resources, ignoring groups whose discovery is stale.
pub(crate) async fn resources(client: &Client) -> Result<Vec<ApiResource>, Error> {
    Ok(discover(client).await?.resources)
}

/// Reads the aggregated discovery documents.
pub(crate) async fn discover(client: &Client) -> Result<Discovery, Error> {
    Ok(preferred(client::discovery::Discovery::read(client).await?))
}

/// Whether a list failed because its resource was removed since discovery, as with its CRD.
pub(crate) async fn was_removed(client: &Client, target: &Target, error: &Error) -> Result<bool, Error> {
    if error.is_not_found() {
        return Ok(true);
    }

    // A 404 without a `Status` may come from a proxy, and the objects may exist.
    Ok(error.is_not_found_or_unserved() && discover(client).await?.lacks(target))
}

/// Keeps each resource in its preferred version, which discovery lists first.
fn preferred(all: client::discovery::Discovery) -> Discovery {
    let mut seen = HashSet::new();
    let firsts =
        all.resources.into_iter().filter(|one| seen.insert((one.api.group.clone(), one.api.plural.clone())));
    let resources = firsts.map(|one| ApiResource {
        target: one.target(),
        kind: one.api.kind,
        namespaced: one.namespaced,
        verbs: one.verbs,
    });
    Discovery { resources: resources.collect(), stale: all.stale }
}

#[cfg(test)]
fn parse(document: &[u8]) -> Result<Discovery, Error> {
    client::discovery::Discovery::parse(&[document]).map(preferred)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_preferred_version_wins_and_stale_versions_are_named() {
        let [a, b] = ["as", "bs"].map(|name| json!({"resource": name, "scope": "Namespaced"}));
        let versions = json!([
            {"version": "v3", "freshness": "Current", "resources": [a]},
            {"version": "v2", "freshness": "Current", "resources": [a, b]},
            {"version": "v1", "freshness": "Stale"},
        ]);
        let document = json!({"items": [{"metadata": {"name": "g"}, "versions": versions}]});
        let found = parse(document.to_string().as_bytes()).unwrap();
        let paths: Vec<_> = found.resources.iter().map(|one| one.target.path()).collect();
        assert_eq!(paths, ["/apis/g/v3/as", "/apis/g/v2/bs"]);
        assert_eq!(found.stale, ["g/v1"]);
    }

    #[test]
    fn a_resource_is_lacking_only_if_no_version_has_it_and_its_group_is_current() {
        let group = |name: &str, freshness: &str| {
            let resources = json!([{"resource": "as", "scope": "Namespaced"}]);
            json!({"metadata": {"name": name}, "versions": [{"version": "v2", "freshness": freshness, "resources": resources}]})
        };
        let document = json!({"items": [group("current", "Current"), group("stale", "Stale")]});
        let found = parse(document.to_string().as_bytes()).unwrap();

        for (group, resource, expected) in
            [("current", "as", false), ("current", "bs", true), ("stale", "bs", false), ("gone", "as", true)]
        {
            let [group, version, resource] = [group, "v1", resource].map(str::to_owned);
            let target = Target { group, version, resource, ..Target::default() };
            assert_eq!(found.lacks(&target), expected, "{}", target.path());
        }
    }
}

#[cfg(test)]
mod recorded {
    use super::*;
    use crate::tests::recording;

    #[test]
    #[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
    fn each_resource_is_found_once_in_its_preferred_version() {
        let document = recording::reference("discovery-aggregated-v2.json");
        let found = parse(&document).unwrap().resources;
        let of = |name: &str| found.iter().filter(|one| one.target.resource == name).collect::<Vec<_>>();
        let [autoscalers] = of("horizontalpodautoscalers")[..] else { panic!("not once") };
        assert_eq!(
            (autoscalers.target.version.as_str(), autoscalers.kind.as_str()),
            ("v2", "HorizontalPodAutoscaler")
        );
        assert!(autoscalers.namespaced && autoscalers.can(&["list", "watch", "delete"]));
        assert!(!of("nodes").iter().any(|one| one.namespaced) && !of("tokenreviews")[0].can(&["list"]));
    }
}
