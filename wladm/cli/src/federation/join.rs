//! `wladm federation join`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use api::selector::Labels;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use client::{PatchKind, Target};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Map, Value, json};
use wladm_host::progress::{Progress, Timeout};

use super::cluster::{
    Cluster, GROUP, VERSION, account, collection, credentials, items, read_kubeconfig, text,
};
use super::grants::Grants;
use super::{manifests, status};

/// The first minor version with ValidatingAdmissionPolicies, which confine the hub.
const MIN_MINOR_VERSION: u32 = 30;
/// The lifetime of the hub's token in a member. The hub renews it long before it expires.
const TOKEN_SECONDS: u64 = 30 * 24 * 3600;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Flags of `federation join`.
#[derive(Args, Debug)]
pub(super) struct JoinArgs {
    /// The member's name on the hub.
    #[arg(value_parser = member_name)]
    name: String,
    /// Kubeconfig of the member's administrator. The credentials in it are not stored.
    #[arg(long, value_name = "FILE")]
    member_kubeconfig: PathBuf,
    /// Context in --member-kubeconfig [default: its current context]
    #[arg(long, value_name = "NAME")]
    member_context: Option<String>,
    /// The URL at which the hub reaches the member [default: the one it used before, else the kubeconfig's server]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// A label that policies can select; may be repeated. Earlier labels stay.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    labels: Vec<(String, String)>,
    /// Further resources that the hub may write in its namespaces, such as roles,rolebindings. Earlier grants stay.
    #[arg(long, value_name = "RESOURCE[.GROUP]", value_delimiter = ',')]
    grant: Vec<String>,
    /// Granted resources that the hub may no longer write. Their copies stay in the member.
    #[arg(long, value_name = "RESOURCE[.GROUP]", value_delimiter = ',')]
    revoke: Vec<String>,
    #[command(flatten)]
    timeout: Timeout,
}

/// What is known of the cluster that is to join.
struct Candidate<'a> {
    name: &'a str,
    id: &'a str,
    /// The cluster's gitVersion, such as `v1.30.2-eks`.
    version: &'a str,
    hub_id: Option<&'a str>,
}

/// Registers the member, and waits until the hub reports it Ready. Doing it again issues a new token.
pub(super) async fn run(hub: &Cluster, args: &JoinArgs) -> Result<()> {
    let name = &args.name;
    let config = read_kubeconfig(&args.member_kubeconfig, args.member_context.as_deref())
        .context("--member-kubeconfig")?;
    ensure!(!config.ca.is_empty(), "--member-kubeconfig has no CA, which the hub needs to verify the member");
    let member = Cluster::connect(config).await.context("the member")?;
    let version: Value = serde_json::from_slice(&member.client.document("/version", "*/*").await?)?;
    let (members, its_hub) = (hub.members().await?, member.hub_id().await?);
    let version = text(&version, "/gitVersion");
    check(&Candidate { name, id: &member.id, version, hub_id: its_hub.as_deref() }, &hub.id, &members)?;
    let known = members.iter().find(|one| one["metadata"]["name"] == *name);
    let server = args.server.as_deref().or(known.map(|known| text(known, "/spec/server")));
    let server = server.unwrap_or(&member.config.server);
    let is_https = |uri: http::Uri| uri.scheme_str() == Some("https") && uri.query().is_none();
    ensure!(server.parse().is_ok_and(is_https), "the member's server must be an https URL, not {server:?}");
    if members.is_empty() {
        ensure_templates_have_no_pods(hub).await?;
    }
    let grants = Grants::resolve(&member, &args.grant, &args.revoke).await?;

    let mut progress = Progress::new(args.timeout);
    manifests::install_hub(hub, &mut progress).await?;
    manifests::install_member(&member, &hub.id, &grants, &mut progress).await?;
    register(hub, &member, args, server, known.is_some()).await?;
    until_ready(hub, args, server, &mut progress).await?;
    drop(progress);
    println!("{name} ({server}) is a member, and Ready.");
    if !grants.list().is_empty() {
        println!("It grants the hub {}.", grants.list());
    }
    Ok(())
}

fn check(candidate: &Candidate<'_>, hub_id: &str, members: &[Value]) -> Result<()> {
    let Candidate { name, id, version, .. } = *candidate;
    let minor = version.strip_prefix("v1.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    ensure!(
        minor.is_some_and(|minor| minor >= MIN_MINOR_VERSION),
        "the member runs Kubernetes {version}; it needs 1.{MIN_MINOR_VERSION} or later"
    );
    ensure!(id != hub_id, "that cluster is the hub itself, which cannot be its own member");
    if let Some(other) = candidate.hub_id.filter(|other| *other != hub_id) {
        bail!(
            "that cluster is a member of another hub ({other}): run `wladm federation leave` there. If that \
             hub is gone, run `wlctl -n windlass-federation delete serviceaccount hub` in the member"
        );
    }
    for member in members {
        let other = text(member, "/metadata/name");
        match (other == name, text(member, "/spec/clusterID") == id) {
            (true, false) => bail!(
                "the name {name} belongs to another cluster ({}): choose another, or first run \
                 `{leave}`",
                text(member, "/spec/server"),
                leave = command!("wladm federation leave {}", name)
            ),
            (false, true) => bail!("that cluster has already joined as {other}"),
            _ => {}
        }
    }
    Ok(())
}

/// Rejects template namespaces that have pods: until the first join nothing guards their label, and afterwards it
/// cannot be removed.
async fn ensure_templates_have_no_pods(hub: &Cluster) -> Result<()> {
    let label = format!("{GROUP}/templates");
    let gate = json!({"name": format!("{GROUP}/template")});
    let is_template = |pod: &Value| items(&pod["spec"]["schedulingGates"]).contains(&gate);
    for namespace in hub.list(&Target::of::<Namespace>(), &format!("{label}=true")).await? {
        let name = text(&namespace, "/metadata/name");
        ensure!(
            hub.list(&Target::of::<Pod>().in_namespace(name), "").await?.iter().all(is_template),
            "the hub's namespace {name} is labelled as one of templates, but has pods, which no controller looks \
             after. Run `{label_command}`, and create another namespace for templates",
            label_command = command!("wlctl label namespace {} {}-", name, label)
        );
    }
    Ok(())
}

/// Stores a new token and the Member. The Secret comes first, so that the hub never finds it missing.
async fn register(
    hub: &Cluster,
    member: &Cluster,
    args: &JoinArgs,
    server: &str,
    is_known: bool,
) -> Result<()> {
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "spec": {"expirationSeconds": TOKEN_SECONDS},
    });
    let issued = member.create(&account().sub("token"), &request).await.context("cannot get a token")?;
    let (name, api_version) = (&args.name, format!("{GROUP}/{VERSION}"));
    let (token, ca) = (STANDARD.encode(text(&issued, "/status/token")), STANDARD.encode(&member.config.ca));
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": {"token": token, "ca.crt": ca},
    });
    hub.patch(&credentials(name), PatchKind::Apply, &secret).await?;

    let labels = Map::from_iter(args.labels.iter().map(|(key, value)| (key.clone(), value.as_str().into())));
    let object = json!({
        "apiVersion": api_version, "kind": "Member", "metadata": {"name": name, "labels": labels},
        "spec": {"server": server, "clusterID": member.id},
    });
    let stored = if is_known {
        hub.patch(&collection("members").named(name), PatchKind::Merge, &object).await?
    } else {
        hub.create(&collection("members"), &object).await.context("cannot create the Member")?
    };
    let owner =
        json!({"apiVersion": api_version, "kind": "Member", "name": name, "uid": stored["metadata"]["uid"]});
    let owned = json!({"metadata": {"ownerReferences": [owner]}});
    hub.patch(&credentials(name), PatchKind::Merge, &owned).await.map(drop)
}

async fn until_ready(hub: &Cluster, args: &JoinArgs, server: &str, progress: &mut Progress) -> Result<()> {
    let (name, limit, started) = (&args.name, Duration::from_secs(args.timeout.timeout), Instant::now());
    loop {
        let member = hub.get(&collection("members").named(name)).await?.context("the Member was deleted")?;
        let Some((reason, message)) = status::why_not_ready(&member) else { return Ok(()) };
        let advice = match reason {
            "Unreachable" => {
                format!("If the hub reaches it at another URL than {server}, join again with --server")
            }
            status::NOT_OBSERVED => "Check that the hub runs Windlass's federation-controller".to_owned(),
            _ => "The hub keeps trying: see `wladm federation status`".to_owned(),
        };
        ensure!(
            started.elapsed() < limit,
            "{name} has joined, but is not Ready: {reason}: {message}\n{advice}"
        );
        progress.show(&format!("Waiting for {name} to be Ready: {reason}"));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn member_name(text: &str) -> Result<String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    ensure!(
        (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) && text.trim_matches('-') == text,
        "a name has 1 to 63 lower-case letters, digits and inner dashes"
    );
    Ok(text.to_owned())
}

fn label(text: &str) -> Result<(String, String)> {
    let (key, value) = text.split_once('=').context("a label is KEY=VALUE")?;
    let pair = (key.to_owned(), value.to_owned());
    Labels::from_object(&LabelSelector { match_labels: Some([pair.clone()].into()), ..Default::default() })?;
    Ok(pair)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_joins_one_hub_under_one_name() {
        let members =
            [json!({"metadata": {"name": "east"}, "spec": {"clusterID": "e", "server": "https://e"}})];
        for (name, id, version, hub_id, rejection) in [
            ("west", "w", "v1.30.0", None, ""),
            ("west", "w", "v1.100.2-eks-1", Some("hub"), ""),
            ("east", "e", "v1.36.0+windlass", Some("hub"), ""),
            ("east", "e", "v1.36.0", None, ""),
            ("west", "w", "v1.29.9", None, "needs 1.30"),
            ("west", "w", "", None, "needs 1.30"),
            ("west", "hub", "v1.36.0", None, "the hub itself"),
            ("west", "w", "v1.36.0", Some("other"), "another hub (other)"),
            ("west", "e", "v1.36.0", Some("hub"), "already joined as east"),
            ("east", "w", "v1.36.0", None, "belongs to another cluster (https://e)"),
        ] {
            let result = check(&Candidate { name, id, version, hub_id }, "hub", &members);
            let error = result.err().map(|error| error.to_string()).unwrap_or_default();
            assert!(
                error.contains(rejection) && error.is_empty() == rejection.is_empty(),
                "{name} {id}: {error}"
            );
        }
    }

    #[test]
    fn bad_names_and_labels_are_rejected_before_anything_is_written() {
        assert!(member_name("eu-1").is_ok() && label("example.com/region=").is_ok());
        for bad in ["", "East", "-a", "a.b", &"a".repeat(64)] {
            assert!(member_name(bad).is_err(), "{bad}");
        }
        for bad in ["region", "=eu", "a b=c", "a=b,c=d"] {
            assert!(label(bad).is_err(), "{bad}");
        }
    }
}
