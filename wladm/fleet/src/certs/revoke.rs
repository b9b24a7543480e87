//! `wladm certs revoke` and `revoked`: change and show the revocation list.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{ArgGroup, Args};
use client::kubeconfig::Kubeconfig;
use client::{Client, Key, ListOptions, Target};
use futures_util::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use tokio::time::sleep;
use wladm_agent::certs::{api_servers, issued};
use wladm_host::cluster::claims;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::revocations::{self, Revocation};
use wladm_host::config;
use wladm_host::machine::Machine;
use wladm_host::node::host::Host;
use wladm_host::node::leaves;
use wladm_host::pki::certificate::Certificate;
use wladm_host::pki::keys::CLUSTER_CA;
use wladm_host::progress::{Progress, Timeout};

/// The resourceVersion of the list that an API server has loaded.
pub(super) const METRIC: &str = "windlass_apiserver_revocation_list_revision";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long an API server that responds may take to load the list.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
const NODE_PREFIX: &str = "system:node:";

/// Flags of `wladm certs revoke`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("subject").required(true)))]
pub struct RevokeArgs {
    /// Revoke every certificate issued to this user so far.
    #[arg(long, value_name = "NAME", group = "subject")]
    user: Option<String>,
    /// Revoke the client certificates issued to this worker so far. Its Node stays.
    #[arg(long, value_name = "NAME", group = "subject")]
    node: Option<String>,
    /// Revoke the certificate in this kubeconfig or PEM file, and its renewals with the same key.
    #[arg(long, value_name = "FILE", group = "subject")]
    certificate: Option<PathBuf>,
    /// Accept a node that the cluster does not list, or a certificate that another host may be using.
    #[arg(long, conflicts_with_all = ["user", "undo"])]
    force: bool,
    /// Remove the revocation instead.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    timeout: Timeout,
}

/// Runs `wladm certs revoke`.
pub(super) async fn run(args: &RevokeArgs) -> Result<()> {
    let (mut host, mut progress) = (Host::open_control_plane()?, Progress::new(args.timeout));
    let entry = match (&args.node, &args.certificate) {
        (Some(node), _) => Revocation::node(node),
        (_, Some(path)) => {
            from_file(&host, path).with_context(|| format!("cannot use {}", path.display()))?
        }
        _ => Revocation { user: args.user.clone().unwrap_or_default(), ..Revocation::default() },
    };
    let client = host.connect().await?;
    host.cluster = progress.step("Reading the cluster's record", ClusterRecord::fetch(&client)).await?;
    let node = entry.user.strip_prefix(NODE_PREFIX).filter(|_| entry.public_key.is_none());
    let mut entries = node.map_or_else(|| vec![entry.clone()], |node| node_entries(&host.cluster, node));
    let problems = if args.undo {
        if let Some(node) = node {
            entries.extend(issued::revocations(&client, &host.cluster, node).await?);
        }
        progress.step("Removing the revocation", revocations::remove(&client, &entries)).await?;
        confirm(&host, &client, &mut progress).await?
    } else {
        check(&host, &entry, args.force)?;
        if let Some(node) = node {
            progress.step("Updating the node's claim", forget_key(&client, node, args.force)).await?;
            revoke_node(&host, &client, node, &entries, &mut progress).await?
        } else {
            revoke(&host, &client, &entries, &mut progress).await?
        }
    };
    drop(progress);
    ensure!(problems.is_empty(), "the change is stored, but:\n- {}", problems.join("\n- "));
    let user = &entry.user;
    match (args.undo, &entry.public_key) {
        (true, _) => println!("The revocation for {user} is removed on all API servers."),
        (_, Some(_)) => println!("All API servers reject this certificate of {user}."),
        (_, None) => println!("All API servers reject the certificates issued to {user} so far."),
    }
    Ok(())
}

/// Runs `wladm certs revoked`.
pub(super) async fn list() -> Result<()> {
    let mut entries = revocations::list(&Host::open_control_plane()?.connect().await?).await?;
    entries.sort_by_key(|entry| entry.as_ref().map_or(Timestamp::MAX, |entry| entry.time));
    println!("{:<22}{:<22}USER", "REVOKED", "CERTIFICATES");
    for entry in entries {
        let Revocation { user, time, public_key } = entry?;
        let scope = public_key.map_or_else(|| "all until then".to_owned(), |key| format!("key {key:.16}"));
        println!("{:<22}{scope:<22}{}", time.to_string(), user.escape_debug());
    }
    Ok(())
}

/// Revokes the [`node_entries`] of `node` and then its recorded keys, to which it can no longer add. Returns the
/// problems of [`revoke`].
pub(crate) async fn revoke_node(
    host: &Host,
    client: &Client,
    node: &str,
    entries: &[Revocation],
    progress: &mut Progress,
) -> Result<Vec<String>> {
    let problems = revoke(host, client, entries, progress).await?;
    let keys =
        progress.step("Reading the node's keys", issued::revocations(client, &host.cluster, node)).await?;
    if keys.is_empty() {
        progress.note(&format!(
            "Warning: no key is recorded for {node} alone: it runs 0.2.0, or shares its keys. If it has a \
             proxy-client.crt or admin.crt, end that with `wladm certs revoke --certificate` or `wladm certs rotate-ca`."
));
        return Ok(problems);
    }
    revoke(host, client, &keys, progress).await
}

/// Stores `entries` with the present time. Certificates that are issued after this returns are valid. The result has a
/// sentence for each API server that was not seen to enforce them.
async fn revoke(
    host: &Host,
    client: &Client,
    entries: &[Revocation],
    progress: &mut Progress,
) -> Result<Vec<String>> {
    let obsolete = issued::trusted_since(&leaves::bundle(host, CLUSTER_CA)?, &host.cluster);
    progress.step("Storing the revocation", store(client, entries, obsolete)).await?;
    let problems = confirm(host, client, progress).await?;
    if entries.iter().all(|entry| entry.public_key.is_some()) {
        return Ok(problems);
    }
    // A pending CSR would be signed after the entries' time, and one may have been by now.
    progress.step("Deleting the user's CSRs", delete_csrs(client, entries)).await?;
    let time = progress.step("Storing the revocation", store(client, entries, obsolete)).await?;
    let problems = confirm(host, client, progress).await?;
    let rest = Timestamp::now().duration_until(time + Duration::from_secs(1));
    sleep(rest.try_into().unwrap_or_default()).await;
    Ok(problems)
}

/// Returns the entries' time. It lies after their write, so that it covers a certificate that is renewed meanwhile.
async fn store(client: &Client, entries: &[Revocation], obsolete: Timestamp) -> Result<Timestamp> {
    let mut margin = 1;
    loop {
        let time = Timestamp::from_second(Timestamp::now().as_second() + margin)?;
        revocations::store(client, entries, time, obsolete).await?;
        if Timestamp::now() < time + Duration::from_millis(500) {
            return Ok(time);
        }
        margin *= 2;
    }
}

/// Deletes the CSRs that the users of `entries` have sent.
async fn delete_csrs(client: &Client, entries: &[Revocation]) -> Result<()> {
    // A typed list would skip a CSR that does not decode.
    let page = client.list(&Target::of::<CertificateSigningRequest>(), &ListOptions::default()).await?;
    for item in &page.items {
        let csr: serde_json::Value = serde_json::from_slice(item)?;
        if entries.iter().any(|entry| csr["spec"]["username"] == entry.user) {
            let [name, uid] =
                ["name", "uid"].map(|field| csr["metadata"][field].as_str().unwrap_or_default());
            client.api::<CertificateSigningRequest>().delete(&Key::new("", name), uid).await?;
        }
    }
    Ok(())
}

/// The entries for a node's kubelet and, if it can have a certificate, its ingress proxy. A worker may have requested
/// one under an earlier configuration.
pub(crate) fn node_entries(cluster: &ClusterRecord, name: &str) -> Vec<Revocation> {
    let mut entries = vec![Revocation::node(name)];
    let is_worker = cluster.control_planes.iter().all(|one| one.name != name);
    if is_worker || wladm_host::node::ingress::proxy_nodes(cluster).contains(name) {
        entries.push(Revocation {
            user: wladm_host::cluster::ingress::proxy_user(name),
            ..Revocation::default()
        });
    }
    entries
}

/// Rejects an entry that would stop a control plane, or lock wladm out of this one.
fn check(host: &Host, entry: &Revocation, force: bool) -> Result<()> {
    let (user, planes) = (&entry.user, &host.cluster.control_planes);
    ensure!(!user.is_empty(), "the user's name is empty");
    ensure!(
        !user.starts_with("system:serviceaccount:") || entry.public_key.is_some(),
        "{user} has tokens, not certificates: delete the ServiceAccount"
    );
    if let Some(node) = user.strip_prefix(NODE_PREFIX) {
        ensure!(wladm_host::network::is_dns_name(node), "{node:?} is not a node's name");
        ensure!(
            planes.iter().all(|one| one.name != node),
            "{node} is a control plane, which signs its own certificates: use `{remove}`",
            remove = command!("wladm node remove {}", node)
        );
        ensure!(
            entry.public_key.is_none() || force,
            "{node} may have renewed this certificate with another key: use {}, or add --force",
            command!("--node {}", node)
        );
    }
    for leaf in
        leaves::required_by(host).iter().filter(|leaf| leaf.ca == CLUSTER_CA && leaf.subject.name == *user)
    {
        let Some(key) = &entry.public_key else {
            bail!(
                "the cluster itself uses the user {user}: revoke one of its certificates with --certificate"
            )
        };
        ensure!(
            leaf.chain(host)?[0].pin()? != *key,
            "this host uses that key as {}.key: keep a copy of the certificate, run `wladm certs renew --new-keys`, \
             and revoke the copy",
            leaf.name
        );
        ensure!(
            force || planes.len() == 1 && user != leaves::PROXY_USER,
            "another host may use this certificate as its {}.crt. If so, run `wladm certs renew --new-keys` there \
             first. Then add --force",
            leaf.name
        );
    }
    Ok(())
}

fn from_file(host: &Host, path: &Path) -> Result<Revocation> {
    let mut pem = config::read_text(path)?;
    if !pem.contains("-----BEGIN ") {
        // The parser's error would quote the file, which may be a key.
        let file =
            Kubeconfig::read(path).ok().context("expected a PEM certificate or a kubeconfig in UTF-8")?;
        let identity = file.config(None)?.credentials.certificate;
        pem = String::from_utf8(identity.context("its current context has no client certificate")?.0)?;
    }
    let mut blocks = wladm_host::pki::split_pem(&pem);
    blocks.retain(|block| block.starts_with("-----BEGIN CERTIFICATE-"));
    let (mut found, cas) = (Certificate::parse_all(&blocks.concat())?, leaves::bundle(host, CLUSTER_CA)?);
    found.retain(|one| !one.is_ca());
    let [certificate] = &found[..] else {
        bail!("it has {} certificates other than CAs, not one", found.len())
    };
    ensure!(
        issued::has_own_client_cas(&host.cluster) || cas.iter().any(|ca| certificate.is_issued_by(ca)),
        "the certificate is not from this cluster's ca.crt"
    );
    Ok(Revocation { user: certificate.user(), public_key: Some(certificate.pin()?), ..Revocation::default() })
}

/// Keeps the revoked key from proving the node's name to the CSR approver, with any join token.
async fn forget_key(client: &Client, name: &str, force: bool) -> Result<()> {
    let (claim, node) = claims::find(client, name).await?;
    ensure!(
        claim.is_some() || node.is_some() || force,
        "the cluster has no node {name}. If it was deleted, use {}",
        command!("--node {} --force", name)
    );
    let Some(mut claim) = claim else { return Ok(()) };
    (claim.key, claim.requested) = (String::new(), Timestamp::now());
    Ok(claim.save(client, node.as_ref()).await?)
}

/// Waits for each API server to load the stored list, and describes those that do not.
async fn confirm(host: &Host, client: &Client, progress: &mut Progress) -> Result<Vec<String>> {
    let revision = progress.step("Waiting for the API servers", revocations::revision(client)).await?;
    let ask = async |machine: &Machine| {
        let error = wait_for(host, machine, revision).await.err()?;
        Some(format!("the API server of {} {error:#}", machine.name))
    };
    Ok(join_all(host.cluster.control_planes.iter().map(ask)).await.into_iter().flatten().collect())
}

async fn wait_for(host: &Host, machine: &Machine, revision: u64) -> Result<()> {
    let (started, series) = (Instant::now(), format!("{METRIC}{{name=\"{}\"}} ", revocations::NAME));
    loop {
        let loaded = api_servers::metric(host, machine, &series)
            .await
            .context("cannot be reached; it loads the revocation list when it returns")?
            .context("ignores the revocation list: upgrade that host")?;
        if loaded.parse::<u64>()? >= revision {
            return Ok(());
        }
        ensure!(started.elapsed() < LOAD_TIMEOUT, "has not loaded the revocation list: see `wladm status`");
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use wladm_host::machine::PKI;
    use wladm_host::pki::keys::Keys;
    use wladm_host::pki::{BACKDATE, Subject};

    use super::*;

    #[test]
    fn a_nodes_ingress_proxy_is_revoked_where_it_can_have_a_certificate() {
        let mut cluster = Host::example("/".as_ref()).cluster;
        for (config, node, expected) in [
            ("ingress: {}", "cp1", "system:node:cp1 windlass:ingress-proxy:cp1"),
            ("ingress: {nodes: [w1]}", "cp1", "system:node:cp1"),
            ("ingress: {}", "w1", "system:node:w1 windlass:ingress-proxy:w1"),
        ] {
            cluster.config = serde_yaml::from_str(config).unwrap();
            let users = Vec::from_iter(node_entries(&cluster, node).into_iter().map(|entry| entry.user));
            assert_eq!(users.join(" "), expected);
        }
    }

    #[test]
    fn the_clusters_own_credentials_are_not_revoked_by_accident() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let keys = Keys::create(&host.path(PKI)).unwrap();
        leaves::issue_all(&host, &keys).unwrap();
        let by_name =
            |user: &str| check(&host, &Revocation { user: user.to_owned(), ..Revocation::default() }, true);
        for user in
            ["", "admin", "system:kube-proxy", "system:kube-scheduler", "system:node:cp1", "system:node:"]
        {
            assert!(by_name(user).is_err(), "{user}");
        }
        assert!(by_name("alice").is_ok() && by_name("system:node:w1").is_ok());
        for file in ["ca.crt", "admin.key", "store-client.crt", "sealing.key"] {
            assert!(from_file(&host, &host.pki(file)).is_err(), "{file}");
        }
        assert!(check(&host, &from_file(&host, &host.pki("admin.crt")).unwrap(), true).is_err());

        let other = keys.ca(CLUSTER_CA).unwrap().issue(&Subject::user("admin", None), BACKDATE).unwrap();
        std::fs::write(host.pki("other.pem"), other.private + &other.public).unwrap();
        let other = from_file(&host, &host.pki("other.pem")).unwrap();
        check(&host, &other, false).unwrap();
        host.cluster.control_planes.push(Machine { name: "cp2".to_owned(), ..host.machine.clone() });
        assert!(check(&host, &other, false).is_err() && check(&host, &other, true).is_ok());
    }
}
