//! `wladm token`: the tokens by which hosts join.

use std::io::{IsTerminal, stdout};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Subcommand;
use k8s_openapi::api::core::v1::Secret;
use process::terminal::built;
use wladm_host::cluster::token::{self, CONTROL_PLANE_TTL, Token, TokenKind, WORKER_TTL};
use wladm_host::cluster::{reserved, shared_keys};
use wladm_host::machine::API_PORT;
use wladm_host::node::host::Host;

/// The subcommands of `wladm token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print the command that joins with it.
    Create {
        /// Admit control planes too. Such a token gives access to the cluster's CA keys.
        #[arg(long)]
        control_plane: bool,
        /// Admit only the worker of this name, even if the name is taken: to recover or replace that node.
        #[arg(long, value_name = "NAME", conflicts_with = "control_plane")]
        node: Option<String>,
        /// How long the token is valid [default: 24h, or 2h with --control-plane]
        #[arg(long, value_name = "DURATION", value_parser = process::flags::duration)]
        ttl: Option<Duration>,
    },
    /// List the tokens that are valid.
    List,
    /// Revoke a token. Hosts that have joined with it stay.
    Delete {
        /// The token, or its first six characters.
        id: String,
    },
}

/// Runs `wladm token`.
pub async fn run(command: TokenCommand) -> Result<()> {
    let host = Host::open_control_plane()?;
    let client = host.connect().await?;
    match command {
        TokenCommand::Create { control_plane, node, ttl } => {
            let ttl = ttl.unwrap_or(if control_plane { CONTROL_PLANE_TTL } else { WORKER_TTL });
            let admits = match &node {
                Some(name) => {
                    reserved::check_node_name(&host.cluster, name).context("--node takes a worker's name")?;
                    TokenKind::Node(name.clone())
                }
                None if control_plane => TokenKind::ControlPlanes,
                None => TokenKind::Workers,
            };
            let token = Token::create(&client, &host.keys()?, &admits, ttl).await?;
            let join = join_command(&host, &token);
            let command = match node {
                Some(name) => command!("{} --name {}", built(&join), name),
                None => join,
            };
            // Scripts parse this line.
            println!(
                "{}",
                if stdout().is_terminal() { wladm_host::suggestion::adapt(&command) } else { command }
            );
            if let Some(public) = host.cluster.public_address(&host.machine).filter(|_| !control_plane) {
                eprintln!("On a worker outside this network, replace the address with {public}.");
            }
        }
        TokenCommand::List => {
            println!("{:<9}{:<16}EXPIRES", "ID", "ADMITS");
            for one in token::list(&client).await? {
                let admits = match &one.admits {
                    TokenKind::Workers => "workers".to_owned(),
                    TokenKind::ControlPlanes => "control planes".to_owned(),
                    TokenKind::Node(name) => format!("node {name}"),
                };
                let expires = one.expires.map_or_else(|| "never".to_owned(), |time| time.to_string());
                println!("{:<9}{admits:<15} {expires}", one.id);
            }
        }
        TokenCommand::Delete { id } => {
            let id = id.split('.').next().unwrap_or_default();
            let found = token::list(&client).await?.into_iter().find(|one| one.id == id);
            let (key, uid) =
                found.with_context(|| format!("there is no token {id}: see `wladm token list`"))?.secret;
            client.api::<Secret>().delete(&key, &uid).await?;
            println!("The token {id} is revoked.");
        }
    }
    shared_keys::prune(&client).await
}

/// The command by which a host joins through this control plane.
pub(crate) fn join_command(host: &Host, token: &Token) -> String {
    let role = if token.key.is_some() { "--control-plane" } else { "" };
    let server = SocketAddr::new(host.machine.address, API_PORT).to_string();
    // zsh takes an IPv6 address's brackets for a pattern. A script that splits the output into words would keep quotes.
    let server = if stdout().is_terminal() { command!("{}", server) } else { server };
    command!("wladm join {} --token {} {}", built(&server), token, built(role))
}
