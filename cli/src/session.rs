//! The server a command talks to, and the namespace it means.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use client::kubeconfig::Kubeconfig;
use client::{Client, Error, Protocol};
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::discovery::Kinds;

/// Flags of every command.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ConnectionArgs {
    /// Kubeconfig file; $KUBECONFIG, then ~/.kube/config if not given.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Connection")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig to use.
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    context: Option<String>,
    /// Namespace; that of the context if not given.
    #[arg(short, long, global = true, value_name = "NAME", help_heading = "Connection")]
    namespace: Option<String>,
    /// Address of the API server, instead of the kubeconfig's.
    #[arg(short, long, global = true, value_name = "URL", help_heading = "Connection")]
    server: Option<String>,
    /// Bearer token, instead of the kubeconfig's credentials.
    #[arg(long, global = true, value_name = "TOKEN", help_heading = "Connection")]
    token: Option<String>,
}

/// One command's connection.
pub(crate) struct Session {
    pub(crate) client: Client,
    /// The server's address, for messages.
    pub(crate) server: String,
    pub(crate) namespace: String,
    /// Whether the user named the namespace, rather than the kubeconfig.
    pub(crate) is_namespace_given: bool,
    kinds: OnceCell<Kinds>,
}

impl Session {
    /// Reads the kubeconfig.
    pub(crate) fn open(args: &ConnectionArgs) -> Result<Self> {
        let listed = std::env::var_os("KUBECONFIG").filter(|paths| !paths.is_empty());
        let listed = listed.and_then(|paths| std::env::split_paths(&paths).find(|path| path.exists()));
        let home = std::env::home_dir().unwrap_or_default().join(".kube/config");
        let path = args.kubeconfig.clone().or(listed).unwrap_or(home);
        let mut kubeconfig = Kubeconfig::read(&path)?;
        if args.token.is_some() {
            for entry in &mut kubeconfig.users {
                entry.user = client::kubeconfig::User { token: args.token.clone(), ..Default::default() };
            }
        }
        let mut config = kubeconfig.config(args.context.as_deref())?;
        for warning in kubeconfig.warnings(args.context.as_deref()) {
            eprintln!("Warning: {warning}");
        }
        config.user_agent = format!("wlctl/{}", env!("CARGO_PKG_VERSION"));
        config.protocol = Protocol::Rest;
        if let Some(server) = &args.server {
            config.server.clone_from(server);
        }
        Ok(Self {
            client: Client::new(&config)?,
            server: config.server,
            namespace: args.namespace.clone().unwrap_or(config.namespace),
            is_namespace_given: args.namespace.is_some(),
            kinds: OnceCell::new(),
        })
    }

    /// What the server serves, asked once.
    pub(crate) async fn kinds(&self) -> Result<&Kinds, Error> {
        self.kinds.get_or_try_init(|| Kinds::discover(&self.client)).await
    }

    /// Reads a JSON document by its path.
    pub(crate) async fn document(&self, path: &str, accept: &str) -> Result<Value> {
        let bytes = self.client.rest().document(path, accept).await?;
        serde_json::from_slice(&bytes).with_context(|| format!("{path} is no JSON"))
    }
}
