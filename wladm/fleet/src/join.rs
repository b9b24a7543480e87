//! `wladm join`: makes this host a worker or another control plane of a running cluster, like `kubeadm join`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::{Client, Key};
use http_body_util::BodyExt;
use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use k8s_openapi::api::core::v1::Node;
use serde_json::Value;
use wladm_host::cluster::discovery::{self, VerifiedServer};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::token::{NodeScope, Token};
use wladm_host::cluster::{claims, reserved, shared_keys};
use wladm_host::config::Component;
use wladm_host::health::host_report::HostReport;
use wladm_host::health::verify::VerifyArgs;
use wladm_host::machine::{Machine, PKI};
use wladm_host::node::host::Host;
use wladm_host::node::leaves::{self, KUBELET_CLIENT};
use wladm_host::node::members::Store;
use wladm_host::node::preflight::{self, Findings, Problems};
use wladm_host::node::{self, release, services};
use wladm_host::operation::{self, Scope};
use wladm_host::pki::keys::Keys;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::releases::{self, skew};
use wladm_host::setup::{self, HostArgs};
use wladm_host::suggestion::suggest;
use wladm_host::{files, network};

/// Flags of `wladm join`.
#[derive(Args, Debug)]
pub struct JoinArgs {
    /// A control plane or the virtual IP, as HOST or HOST:PORT.
    #[arg(value_name = "ADDRESS")]
    server: String,
    /// The join token from `wladm init` or `wladm token create`. The environment variable keeps it out of the process
    /// list.
    #[arg(long, env = "WLADM_TOKEN", hide_env_values = true)]
    token: String,
    /// Join as a control plane: also run an API server, a store member, the scheduler and the controller manager.
    #[arg(long)]
    pub control_plane: bool,
    /// With --control-plane: run only a store member, as the third vote beside two control planes.
    #[arg(long, requires = "control_plane")]
    witness: bool,
    #[command(flatten)]
    host: HostArgs,
    #[command(flatten)]
    verify: VerifyArgs,
}

/// What the token gave access to.
pub(crate) struct JoinGrant {
    contact: VerifiedServer,
    /// The cluster record, which may lack the registries.
    cluster: ClusterRecord,
    keys: Option<Keys>,
}

/// Joins, or completes what an earlier run began.
pub async fn run(mut args: JoinArgs) -> Result<()> {
    args.host.settings.witness = args.witness;
    let token: Token = args.token.parse()?;
    let _lock = node::lock()?;
    let mut progress = Progress::new(args.host.timeout);
    let (mut host, grant) = match Host::find(Path::new("/"))? {
        Some(mut host) => {
            ensure!(
                host.machine.control_plane == args.control_plane,
                "this host has another role in the cluster: to keep it, {} --control-plane. `wladm apply` changes roles",
                if args.control_plane { "leave out" } else { "add" }
            );
            args.host.ensure_same(&host)?;
            skew::ensure_supported("this host", &releases::version_of(&host.wladm))
                .context("nothing was changed; after `wladm reset`, a host of any release can join")?;
            let grant = progress.step("Contacting the cluster", readmit(&host, &args, &token)).await?;
            if let Some(grant) = &grant {
                ensure_supported(&grant.contact.client, &grant.cluster.control_planes).await?;
                let registries = std::mem::take(&mut host.cluster.config.registries);
                host.cluster = grant.cluster.clone();
                host.cluster.config.registries = registries;
                host.save_cluster()?;
            }
            (host, grant)
        }
        None => {
            let (mut host, grant) =
                plan(&args.server, &token, args.control_plane, &args.host, &mut progress).await?;
            args.host.claim(&mut host)?;
            (host, Some(grant))
        }
    };
    start(&mut host, grant, args.host.timeout, &mut progress)
        .await
        .map_err(|error| setup::with_diagnosis(&host, &error))?;
    match preflight::nat::separated_workers(&host).await {
        Ok(None) => {}
        Ok(Some(warning)) => progress.note(&format!("Warning: {warning}.")),
        Err(error) => {
            progress.note(&format!("Warning: cannot look for workers behind another NAT: {error:#}"))
        }
    }
    args.verify.run(&host, &mut progress, args.host.timeout).await?;
    // `wladm apply` may have begun what this run has completed.
    files::remove(Path::new(super::model::observe::INSTALLING))?;
    drop(progress);
    println!("{} has joined the cluster as {}.", host.machine.name, host.role());
    if args.control_plane && !host.settings.witness {
        wladm_host::setup::admin_kubeconfig::install_defaults(&host);
        suggest!("Try: wlctl get nodes");
    }
    if args.control_plane && host.cluster.store_members().count() == 2 {
        println!("Two control planes stop when either is lost: add a third, or a small host with --witness.");
    }
    Ok(())
}

/// Describes this host as a member of the cluster at `server`, and fails unless it passes the preflight checks.
pub(crate) async fn plan(
    server: &str,
    token: &Token,
    control_plane: bool,
    args: &HostArgs,
    progress: &mut Progress,
) -> Result<(Host, JoinGrant)> {
    let grant = progress.step("Contacting the cluster", admit(server, token, control_plane)).await?;
    ensure_supported(&grant.contact.client, &grant.cluster.control_planes).await?;
    progress.show("Checking this host");
    let host = args.describe(grant.cluster.clone(), control_plane, Some(grant.contact.peer))?;
    // A worker that came through a public address is outside the control planes' network.
    let mut dialling = host.clone();
    if !control_plane && host.cluster.config.public_addresses.values().any(|one| *one == grant.contact.peer) {
        for machine in &mut dialling.cluster.control_planes {
            machine.address = host.cluster.public_address(machine).unwrap_or(machine.address);
        }
    }
    let client = &grant.contact.client;
    let is_known = has_node(client, &host.machine.name).await?;
    let local = args.examine(&host)?;
    let (control_planes, nat) =
        tokio::join!(preflight::control_planes(&dialling), preflight::nat::examine(&host, is_known));
    let findings = [local, control_planes, nat, conflicts(client, &host, is_known).await?.into()];
    Findings::from_iter(findings).report(progress)?;
    Ok((host, grant))
}

/// Admits a host that has joined before. A valid token gives it new credentials, as its own may have expired or lost
/// their CA. While those work it does not need the token, which may have expired.
async fn readmit(host: &Host, args: &JoinArgs, token: &Token) -> Result<Option<JoinGrant>> {
    let cas = process::tls::certificates(host.cluster.ca.as_bytes()).unwrap_or_default();
    let knows_ca = cas.iter().any(|ca| wladm_host::pki::pin(ca).is_ok_and(|pin| pin == token.pin));
    let grant = match admit(&args.server, token, args.control_plane).await {
        Ok(grant) => grant,
        Err(error) => {
            let own = async { ClusterRecord::fetch(&host.connect().await?).await };
            return match own.await {
                Ok(cluster) if knows_ca => setup::ensure_still_member(host, &cluster).map(|()| None),
                _ => Err(error),
            };
        }
    };
    // After a CA rotation or a restore, only the cluster can tell that this host is one of its nodes.
    let own = &host.machine;
    let node = grant.contact.client.api::<Node>().get(&Key::new("", &own.name)).await?;
    let is_listed = grant.cluster.store_members().any(|one| one == own)
        || node.is_some_and(|node| {
            wladm_host::cluster::addresses(&node).any(|one| one == own.address.to_string())
        });
    ensure!(
        knows_ca || is_listed,
        "this host is part of another cluster: check the address and the token. To leave that cluster, `wladm reset` \
         deletes this host's pods, keys and store data"
    );
    setup::ensure_still_member(host, &grant.cluster)?;
    Ok(Some(grant))
}

async fn admit(server: &str, token: &Token, control_plane: bool) -> Result<JoinGrant> {
    let contact = discovery::contact(server, token).await?;
    let cluster = read_record(&contact.client).await?;
    let keys =
        if control_plane { Some(shared_keys::fetch_with(&contact.client, token).await?) } else { None };
    Ok(JoinGrant { cluster, contact, keys })
}

/// Reads the record with the token of `client`.
async fn read_record(client: &Client) -> Result<ClusterRecord> {
    let error = match ClusterRecord::fetch_with_token(client).await {
        Ok(cluster) => return Ok(cluster),
        Err(error) => error,
    };
    ensure!(
        error.downcast_ref().and_then(client::Error::code) != Some(401),
        "the token is wrong, expired or deleted: run `wladm token create` on a control plane"
    );

    // A cluster that is too old or too new may keep its record elsewhere, or in another form.
    ensure_supported(client, &[]).await?;
    Err(error)
}

/// Fails if a control plane runs a release that this one does not work beside. Workers do not count: one that is older
/// or gone must not keep its replacement out.
async fn ensure_supported(client: &Client, control_planes: &[Machine]) -> Result<()> {
    let mut versions = Vec::new();
    for machine in control_planes {
        let node = client.api::<Node>().get(&Key::new("", &machine.name)).await?;
        let report = node.as_ref().and_then(HostReport::read);
        versions.extend(report.map(|report| (machine.name.as_str(), release::version(&report.release))));
    }
    // The agents of the oldest releases report nothing.
    versions.push(("the API server", api_server_version(client).await?));

    let supported = versions.iter().try_for_each(|(name, version)| skew::ensure_supported(name, version));
    supported.context("nothing was changed")
}

/// The Windlass version of the API server; empty for upstream's.
async fn api_server_version(client: &Client) -> Result<Vec<u64>> {
    let response = client.rest().send(http::Request::get("/version").body(Default::default())?).await?;
    let body = response.into_body().collect().await.context("cannot read the API server's version")?;

    let info: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
    let version = info["goVersion"].as_str().and_then(|text| text.strip_prefix("windlass-"));
    Ok(version.map_or_default(release::version))
}

async fn has_node(client: &Client, name: &str) -> Result<bool> {
    Ok(network::is_dns_name(name) && client.api::<Node>().get(&Key::new("", name)).await?.is_some())
}

/// Reports other nodes that have this host's name or address.
async fn conflicts(client: &Client, host: &Host, has_node: bool) -> Result<Problems> {
    let own = &host.machine;
    let mut problems = Vec::new();
    let review = client.api().create(&SelfSubjectReview::default()).await?;
    let groups = review.status.and_then(|status| status.user_info?.groups).unwrap_or_default();
    let scope = NodeScope::of(&groups, &own.name);
    let is_taken = host.cluster.store_members().any(|one| one.name == own.name)
        || scope != NodeScope::ThisNode && has_node;
    if scope == NodeScope::OtherNode {
        problems
            .push(format!("this token was made for another node than {}: give that with --name", own.name));
    } else if is_taken {
        problems.push(format!(
            "the cluster has a node named {}: choose another --name or, if this host replaces it, run \
             `{remove}` on a control plane. For a worker, the token of \
             `{create_token}` takes the node over with its pods",
            own.name,
            remove = command!("wladm node remove {}", own.name),
            create_token = command!("wladm token create --node {}", own.name)
        ));
    } else if let Some(other) = host.cluster.store_members().find(|one| one.address == own.address) {
        problems.push(format!(
            "{} is the address of the control plane {}: if this host replaces it, run `{remove}` \
             on a control plane",
            own.address,
            other.name,
            remove = command!("wladm node remove {}", other.name)
        ));
    } else if !own.control_plane && network::is_dns_name(&own.name) {
        let name = reserved::check_node_name(&host.cluster, &own.name).err();
        problems.extend(name.map(|error| format!("{error}: choose another --name")));
        let addresses = host.addresses().filter_map(|one| reserved::check_address(&host.cluster, one).err());
        problems.extend(addresses.map(|error| format!("{error}: choose another --address")));
    }
    Ok(problems)
}

async fn start(
    host: &mut Host,
    grant: Option<JoinGrant>,
    timeout: Timeout,
    progress: &mut Progress,
) -> Result<()> {
    progress.show("Creating certificates");
    match grant {
        Some(JoinGrant { keys: Some(keys), .. }) => {
            keys.write(Path::new(PKI))?;
            leaves::issue_all(host, &keys)?;
        }
        Some(JoinGrant { contact, .. }) => {
            files::write_public(&host.pki("ca.crt"), &host.cluster.ca)?;
            // While its own certificate works, the host renews that by itself.
            let is_locked_out = host.connect().await.is_err();
            for leaf in
                leaves::required_by(host).iter().filter(|leaf| is_locked_out && leaf.name == KUBELET_CLIENT)
            {
                leaves::remove_proxy_key(host)?;
                progress
                    .step("Waiting for the node's certificate", leaf.request(host, &contact.client))
                    .await?;
            }
        }
        None => {}
    }

    // Only now does the host have the credentials for the cluster's lock.
    let _operation =
        if host.machine.control_plane { Some(operation::lock(Scope::Cluster, timeout).await?) } else { None };

    // The host's own credentials also read the registries.
    let fetch = async || ClusterRecord::fetch(&host.connect().await?).await;
    host.cluster = progress.until("Reading the cluster's configuration", fetch).await?;
    host.save_cluster()?;
    setup::start_runtime(host, progress)?;
    if host.machine.control_plane {
        join_control_plane(host, progress).await?;
    } else {
        let client = host.connect().await?;
        // The ingress proxy's certificate may have been revoked with the node's.
        for leaf in leaves::required_by(host)
            .iter()
            .filter(|leaf| !leaf.is_current(host) || leaf.name == leaves::INGRESS_PROXY_CLIENT)
        {
            let text = format!("Waiting for the certificate {}", leaf.name);
            progress.step(&text, leaf.request_with_proof(host, &client)).await?;
        }
    }
    setup::finish(host, progress).await
}

/// Adds this host's store member, as a learner first: that does not count towards the quorum, so a host that fails on
/// the way cannot stop the cluster.
async fn join_control_plane(host: &mut Host, progress: &mut Progress) -> Result<()> {
    let own = host.machine.clone();
    if host.store.is_none() {
        let (claim, _) = claims::find(&host.connect().await?, &own.name).await?;
        ensure!(
            claim.is_none(),
            "a worker has a certificate for the name {}: choose another --name, or run `{remove}` on \
             a control plane",
            own.name,
            remove = command!("wladm node remove {}", own.name)
        );
        let mut joined = host.cluster.clone();
        joined.control_planes.push(own.clone());
        wladm_agent::certs::check_reservable(&host.connect().await?, &host.cluster, &joined).await?;
        // Recorded before it is a member, so that `wladm node remove` finds it whenever this command dies.
        let add = |cluster: &mut ClusterRecord| {
            if cluster.store_members().all(|one| *one != own) {
                let is_free = cluster.store_members().all(|one| one.name != own.name);
                ensure!(is_free, "another control plane named {} has joined meanwhile", own.name);
                let list =
                    if host.settings.witness { &mut cluster.witnesses } else { &mut cluster.control_planes };
                list.push(own.clone());
            }
            Ok(())
        };
        host.cluster = ClusterRecord::update(&host.connect().await?, add).await?;
        // Rotations wait for this host only now that it is in the record, so the grant's keys may be stale.
        let keys = shared_keys::fetch(&host.connect().await?, &host.keys()?.sealing_keys()).await.context(
            "cannot read the cluster's keys. If the sealing key was rotated, run `wladm reset` and join with a new token",
        )?;
        if keys.write(Path::new(PKI))? {
            leaves::issue_all(host, &keys)?;
        }
        let add = async || Store::connect(host, Some(&own.name)).await?.add_learner(&own).await;
        host.store = Some(progress.until("Adding a learner to the store", add).await?);
        host.save()?;
    }
    host.supervisor.start(&[services::component(host, Component::Store)])?;
    setup::promote_learner(host, progress).await?;
    if host.settings.witness {
        return Ok(());
    }
    host.supervisor.start(&[services::component(host, Component::Apiserver)])?;
    setup::own_api_server(host, progress).await?;
    // A promoted worker's agent has yet to start in its new role, together with the scheduler.
    let has_scheduler = host.supervisor.observe()?.iter().any(|one| one.name == Component::Scheduler.name());
    host.supervisor.retain(|name| has_scheduler || name != services::AGENT)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// The release that is `offset` minor releases from this one.
    fn version(offset: i64) -> String {
        skew::dotted(&skew::minor_release(offset))
    }

    /// A client of an API server of the release `server`, on which cp1 reports the release `reported`. Every other request
    /// fails with the code `rejection`.
    async fn connect(server: i64, reported: Option<i64>, rejection: u16) -> Client {
        let mut node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "cp1"}});
        if let Some(offset) = reported {
            let report = json!({"release": version(offset), "configured": true}).to_string();
            node["metadata"]["annotations"] = json!({"windlass.dev/host": report});
        }
        let respond = move |request: &str| match request.split([' ', '?']).nth(1) {
            Some("/version") => (200, json!({"goVersion": format!("windlass-{}", version(server))})),
            Some("/api/v1/nodes/cp1") => (200, node.clone()),
            _ => (
                rejection,
                json!({"apiVersion": "v1", "kind": "Status", "code": rejection, "message": "no access"}),
            ),
        };

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = client::Config {
            server: format!("http://{}", listener.local_addr().unwrap()),
            protocol: client::Protocol::Rest,
            user_agent: "test".to_owned(),
            ..client::Config::default()
        };
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let mut socket = BufReader::new(socket);
                let mut request = String::new();
                while socket.read_line(&mut request).await.unwrap() > "\r\n".len() {}

                let (code, body) = respond(&request);
                let body = body.to_string();
                let response = format!(
                    "HTTP/1.1 {code} \r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
                    body.len()
                );
                socket.write_all(response.as_bytes()).await.unwrap();
            }
        });
        Client::new(&config).unwrap()
    }

    #[tokio::test]
    async fn a_control_plane_of_an_unsupported_release_stops_a_join() {
        let planes =
            [Machine { name: "cp1".to_owned(), address: [192, 0, 2, 1].into(), control_plane: true }];

        for (server, reported, expected) in [
            (0, Some(0), "accepted"),
            (0, Some(-1), "accepted"),
            (-1, None, "accepted"),
            (0, Some(-2), "nothing was changed: cp1 runs release"),
            (-2, None, "nothing was changed: the API server runs release"),
            (2, Some(2), "too new"),
        ] {
            let result = ensure_supported(&connect(server, reported, 403).await, &planes).await;

            let found = result.map_or_else(|error| format!("{error:#}"), |()| "accepted".to_owned());
            assert!(found.contains(expected), "{server} {reported:?}: {found}");
        }
    }

    #[tokio::test]
    async fn an_old_cluster_without_a_record_for_tokens_names_the_release_to_go_through() {
        for (server, rejection, expected) in
            [(-2, 403, "go through"), (0, 403, "no access"), (0, 401, "the token is wrong")]
        {
            let error = read_record(&connect(server, None, rejection).await).await.unwrap_err();

            assert!(format!("{error:#}").contains(expected), "{server} {rejection}: {error:#}");
        }
    }
}
