//! Whether the nodes and servers that a configuration newly names exist.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::{Findings, Proposal};
use crate::config::ClusterConfig;

/// For all look-ups and connections together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_SERVERS: usize = 32;

/// The field that names a server, and the server's `HOST:PORT`, without the URL's password.
type Server = (&'static str, String);

pub(super) fn examine(proposal: &Proposal) -> Findings {
    let mut findings = unknown_nodes(proposal);

    // Only a warning: the server may be started later, or run in the cluster.
    let known = proposal.running.iter().flat_map(|running| servers(running, proposal)).collect();
    let added = &servers(&proposal.config, proposal) - &known;
    findings.warnings.extend(unreachable(added));
    findings
}

fn unknown_nodes(proposal: &Proposal) -> Findings {
    let mut findings = Findings::default();
    if proposal.hosts.is_empty() || !proposal.has_api_server() {
        return findings;
    }
    let exists = |pattern: &str| {
        let matches = |host: &String| {
            pattern.strip_suffix('*').map_or(host == pattern, |prefix| host.starts_with(prefix))
        };
        proposal.hosts.iter().any(matches)
    };

    let known = proposal.running.iter().flat_map(node_names).collect();
    for (field, name) in node_names(&proposal.config).difference(&known).filter(|(_, name)| !exists(name)) {
        findings.warnings.push(format!("{field} names {name}, and the cluster has no such host"));
    }

    let ingress = ingress_nodes(&proposal.config);
    let is_edited = proposal.running.is_some() && proposal.changes(ingress_nodes);
    if is_edited && !ingress.is_empty() && !ingress.iter().any(|name| exists(name)) {
        findings.problems.push(
            "ingress.nodes names no host of the cluster, so all sites would stop: correct it".to_owned(),
        );
    }
    findings
}

fn ingress_nodes(config: &ClusterConfig) -> Vec<&String> {
    config.ingress.iter().flat_map(|ingress| &ingress.nodes).collect()
}

fn node_names(config: &ClusterConfig) -> BTreeSet<(&'static str, &String)> {
    let mut names =
        BTreeSet::from_iter(ingress_nodes(config).into_iter().map(|name| ("ingress.nodes", name)));
    names.extend(config.public_addresses.keys().map(|name| ("publicAddresses", name)));
    names.extend(config.containerd.hosts.keys().map(|name| ("containerd.hosts", name)));
    names
}

/// The servers that the host of `proposal` connects to under `config`. Behind a proxy, only that is certain.
fn servers(config: &ClusterConfig, proposal: &Proposal) -> BTreeSet<Server> {
    if proposal.settings.witness {
        return BTreeSet::new();
    }

    let proxies = config.proxy.iter().flat_map(|proxy| proxy.http.iter().chain(&proxy.https));
    let mut urls = Vec::from_iter(proxies.map(|url| ("proxy", url)));
    if urls.is_empty() {
        urls.extend(
            config.registries.values().flat_map(|registry| &registry.mirrors).map(|url| ("registries", url)),
        );
        if proposal.has_api_server() {
            urls.extend(config.backup.s3.iter().map(|s3| ("backup.s3.endpoint", &s3.endpoint)));
            urls.extend(config.acme.iter().map(|acme| ("acme.directory", &acme.directory)));
        }
    }
    urls.into_iter().filter_map(|(field, url)| Some((field, host_and_port(url)?))).collect()
}

fn host_and_port(url: &str) -> Option<String> {
    let url: http::Uri = url.parse().ok()?;
    let default = match url.scheme_str()? {
        "http" => 80,
        "socks5" => 1080,
        _ => 443,
    };
    Some(format!("{}:{}", url.host()?, url.port_u16().unwrap_or(default)))
}

fn unreachable(servers: BTreeSet<Server>) -> Vec<String> {
    // A look-up cannot be cancelled, so a slow attempt is left to end by itself.
    let attempts = Vec::from_iter(servers.into_iter().take(MAX_SERVERS).map(|(field, server)| {
        let (sender, outcome) = mpsc::sync_channel(1);
        let target = server.clone();
        std::thread::spawn(move || sender.send(TcpStream::connect(target).map(drop)));
        (field, server, outcome)
    }));

    let deadline = Instant::now() + CONNECT_TIMEOUT;
    let failures = attempts.into_iter().filter_map(|(field, server, outcome)| {
        let cause = match outcome.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(connected) => connected.err()?.to_string(),
            Err(_) => "no response".to_owned(),
        };
        Some(format!("{field} names {server}, which this host does not reach: {cause}"))
    });
    failures.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_node_is_reported_by_the_edit_that_names_it() {
        for (fields, expected) in [
            ("ingress: {nodes: [gpu-1]}, containerd: {hosts: {gpu-*: {}}}", ""),
            ("ingress: {nodes: [gpu1]}", "problem: all sites would stop"),
            ("ingress: {nodes: [cp1, gpu1]}", "warning: names gpu1"),
            ("containerd: {hosts: {gup-*: {}}}", "warning: names gup-*"),
            ("publicAddresses: {cp: 203.0.113.1}", "warning: names cp,"),
        ] {
            let hosts = vec!["cp1".to_owned(), "gpu-1".to_owned()];
            let mut proposal =
                Proposal { hosts, running: Some(ClusterConfig::default()), ..Proposal::example(fields) };
            unknown_nodes(&proposal).assert(expected, fields);

            proposal.running = Some(proposal.config.clone());
            unknown_nodes(&proposal).assert("", fields);
        }
    }

    #[test]
    fn a_proxy_stands_for_the_servers_behind_it_and_keeps_its_password() {
        let mirror = "registries: {docker.io: {mirrors: ['https://mirror.example']}}";
        for (proxy, expected) in
            [("", "mirror.example:443"), ("https: 'http://a:secret@[fd00::1]:3128'", "[fd00::1]:3128")]
        {
            let proposal = Proposal::example(&format!("{mirror}, proxy: {{{proxy}}}"));
            let found =
                Vec::from_iter(servers(&proposal.config, &proposal).into_iter().map(|(_, server)| server));
            assert_eq!(found, [expected]);
        }
    }
}
