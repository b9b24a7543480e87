//! Kubeconfig files of the daemons, as client-go's `clientcmd` reads them.

mod in_cluster;
mod unsupported;

use std::path::{Path, PathBuf};

use api::json::JsonExt;
pub use api::kubeconfig::{Cluster, Context, NamedCluster, NamedContext, NamedUser, User};
use clap::Args;
use process::kubeconfig::{self as resolver, Resolved, SERVICE_ACCOUNT};
use serde::Deserialize;
use serde_json::json;

use crate::{Config, Credentials, Error, Protocol};

/// Flags of every component that talks to the API server.
#[derive(Args, Clone, Debug)]
pub struct KubeconfigArgs {
    /// Kubeconfig with the API server's address and credentials. Without it, the pod's service account is used.
    #[arg(long, env = "KUBECONFIG", value_name = "FILE", default_value = SERVICE_ACCOUNT, hide_default_value = true)]
    pub kubeconfig: PathBuf,
    /// Protocol to the API server; use rest with upstream's kube-apiserver.
    #[arg(long, value_enum, default_value = "grpc")]
    pub api_protocol: ProtocolArg,
}

/// [`Protocol`] as a flag.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum ProtocolArg {
    /// Windlass's gRPC API.
    Grpc,
    /// Kubernetes REST.
    Rest,
}

impl KubeconfigArgs {
    /// A client for the component `name`. It picks up changes of the kubeconfig and its certificate files.
    pub fn client(&self, name: &str) -> Result<crate::Client, Error> {
        for warning in Kubeconfig::read(&self.kubeconfig)?.warnings(None) {
            tracing::warn!("{warning}");
        }
        self.client_with(name, |credentials| credentials)
    }

    /// Creates a client like [`Self::client`], with the kubeconfig's credentials passed through `replace`.
    pub(crate) fn client_with(
        &self,
        name: &str,
        replace: fn(Credentials) -> Credentials,
    ) -> Result<crate::Client, Error> {
        let mut files = Kubeconfig::read(&self.kubeconfig)?.resolve(None)?.1.files();
        files.push(self.kubeconfig.clone());
        let (path, user_agent) = (self.kubeconfig.clone(), format!("{name}/{}", env!("CARGO_PKG_VERSION")));
        let protocol = match self.api_protocol {
            ProtocolArg::Grpc => Protocol::Grpc,
            ProtocolArg::Rest => Protocol::Rest,
        };
        crate::Client::reloading(files, move || {
            let mut config = Kubeconfig::read(&path)?.config(None)?;
            config.credentials = replace(config.credentials);
            Ok(Config { user_agent: user_agent.clone(), protocol, ..config })
        })
    }
}

/// A parsed kubeconfig file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Kubeconfig {
    /// The context used when none is asked for.
    pub current_context: String,
    /// The contexts, each of which pairs a user with a cluster.
    pub contexts: Vec<NamedContext>,
    /// The API servers and their CAs.
    pub clusters: Vec<NamedCluster>,
    /// The users and their credentials.
    pub users: Vec<NamedUser>,
    #[serde(skip)]
    directory: PathBuf,
    #[serde(skip)]
    unsupported: Vec<unsupported::Unsupported>,
}

impl Kubeconfig {
    /// Reads a file. Relative paths in it are relative to its directory. The path of a pod's service
    /// account directory, the default of `--kubeconfig`, stands for [`Kubeconfig::in_cluster`].
    pub fn read(path: &Path) -> Result<Self, Error> {
        if path == Path::new(SERVICE_ACCOUNT) {
            return Self::in_cluster();
        }
        let invalid =
            |error: &dyn std::fmt::Display| Error::Config(format!("cannot use {}: {error}", path.display()));
        let text = input::read(path).map_err(|error| invalid(&error))?;
        let mut config: Self = api::yaml::from_str(&text).map_err(|error| invalid(&error))?;
        config.directory = path.parent().unwrap_or(Path::new("")).to_owned();
        config.unsupported = unsupported::find(&api::yaml::from_str(&text).map_err(|error| invalid(&error))?);
        Ok(config)
    }

    fn resolve(&self, context: Option<&str>) -> Result<(&Context, Resolved), Error> {
        let wanted = context.unwrap_or(&self.current_context);
        let missing =
            |what: &str, name: &str| Error::Config(format!("the kubeconfig has no {what} named {name:?}"));
        let context = &self
            .contexts
            .iter()
            .find(|one| one.name == wanted)
            .ok_or_else(|| missing("context", wanted))?
            .context;
        let cluster = self.clusters.iter().find(|one| one.name == context.cluster);
        let cluster = &cluster.ok_or_else(|| missing("cluster", &context.cluster))?.cluster;
        let user = self.users.iter().find(|one| one.name == context.user);
        let user = &user.ok_or_else(|| missing("user", &context.user))?.user;
        let [cluster, user] =
            [json!(cluster), json!(user)].map(|fields| resolver::entry(&fields, &self.directory));
        Ok((context, Resolved { cluster, user, namespace: context.namespace.clone() }))
    }

    /// The client configuration of a context, the current one if `None`. Fails if the user's identity
    /// depends on an unsupported field; see also [`Kubeconfig::warnings`].
    pub fn config(&self, context: Option<&str>) -> Result<Config, Error> {
        let (context, resolved) = self.resolve(context)?;
        let invalid = |error| Error::Config(process::error_chain(&error));
        let certificate = match resolved.identity() {
            // The user may have a token too.
            Err(resolver::Error::NoKey) => None,
            identity => identity.map_err(invalid)?,
        };
        let config = Config {
            server: resolved.cluster["server"].str().to_owned(),
            ca: resolved.ca().map_err(invalid)?.unwrap_or_default(),
            credentials: Credentials {
                certificate,
                token: resolved.user["token"].as_str().map(str::to_owned),
                token_file: resolved.user["tokenFile"].as_str().map(PathBuf::from),
            },
            user_agent: "windlass".to_owned(),
            protocol: Protocol::Rest,
            namespace: if resolved.namespace.is_empty() { "default".to_owned() } else { resolved.namespace },
        };
        self.check_identity(context, &config)?;
        Ok(config)
    }
}
