//! `wlctl config`: shows and changes kubeconfig files.

mod entries;
mod property;
mod view;

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use clap::Subcommand;
use serde_json::{Value, json};

use self::entries::{ClusterArgs, ContextArgs, UserArgs};
use crate::kubeconfig::{self, Files};
use crate::output::show_raw;
use crate::session::ConnectionArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Show the merged kubeconfig, without its secrets.
    View(view::ViewArgs),
    /// Print the name of the current context.
    CurrentContext,
    /// Switch the current context.
    #[command(alias = "use")]
    UseContext {
        /// Name of the context.
        name: String,
    },
    /// List contexts.
    GetContexts(view::ContextsArgs),
    /// List clusters.
    GetClusters,
    /// List users.
    GetUsers,
    /// Create or change a context, with --cluster, --user and --namespace.
    SetContext(ContextArgs),
    /// Create or change a cluster, with --server, --certificate-authority, --tls-server-name and more.
    SetCluster(ClusterArgs),
    /// Create or change a user, with --token, --client-certificate, --client-key, --username and more.
    SetCredentials(UserArgs),
    /// Rename a context.
    RenameContext {
        /// Current name of the context.
        name: String,
        /// New name of the context.
        new_name: String,
    },
    /// Delete a context.
    DeleteContext {
        /// Name of the context.
        name: String,
    },
    /// Delete a cluster.
    DeleteCluster {
        /// Name of the cluster.
        name: String,
    },
    /// Delete a user.
    DeleteUser {
        /// Name of the user.
        name: String,
    },
    /// Set one kubeconfig value by its dotted path.
    Set {
        /// Dotted path, such as clusters.lab.server.
        property: String,
        /// The value to set.
        value: String,
        /// Take the value of a -data field as raw bytes instead of base64.
        #[arg(long)]
        set_raw_bytes: bool,
    },
    /// Remove one kubeconfig value or entry by its dotted path.
    Unset {
        /// Dotted path, such as users.admin.token.
        property: String,
    },
}

impl ConfigCommand {
    pub(crate) fn run(self, flags: &ConnectionArgs) -> Result<()> {
        let paths = kubeconfig::paths(flags.kubeconfig.as_deref());
        show_raw(match &self {
            Self::View(args) => args.text(&paths, flags)?,
            Self::GetContexts(args) => return args.run(&Files::read(&paths)?.merged()),
            Self::GetClusters => names(&paths, "clusters")?,
            Self::GetUsers => names(&paths, "users")?,
            Self::CurrentContext => {
                let config = Files::read(&paths)?.merged();
                format!("{}\n", config["current-context"].as_str().context("current-context is not set")?)
            }
            _ => Files::edit(&paths, &|files, config| self.change(files, config, flags))? + "\n",
        })
    }

    /// Applies the subcommand to the merged configuration, and returns its message.
    fn change(&self, files: &Files, config: &mut Value, flags: &ConnectionArgs) -> Result<String> {
        match self {
            Self::UseContext { name } => {
                ensure!(config["contexts"].get(name).is_some(), "no context exists with the name: {name:?}");
                config["current-context"] = json!(name);
                Ok(format!("Switched to context {name:?}."))
            }
            Self::SetContext(args) => args.apply(config, flags),
            Self::SetCluster(args) => args.apply(files, config, flags),
            Self::SetCredentials(args) => args.apply(files, config, flags),
            Self::RenameContext { name, new_name } => {
                let file = files.origin("contexts", name).display();
                ensure!(!new_name.is_empty(), "You must specify a new non-empty context name");
                let entry = remove(&mut config["contexts"], name);
                let entry = entry
                    .with_context(|| format!("cannot rename the context {name:?}, it's not in {file}"))?;
                ensure!(
                    name != new_name && config["contexts"].get(new_name).is_none(),
                    "cannot rename the context {name:?}, the context {new_name:?} already exists in {file}"
                );
                config["contexts"][new_name] = entry;
                if config["current-context"] == *name {
                    config["current-context"] = json!(new_name);
                }
                Ok(format!("Context {name:?} renamed to {new_name:?}."))
            }
            Self::DeleteContext { name } => delete(files, config, "context", name),
            Self::DeleteCluster { name } => delete(files, config, "cluster", name),
            Self::DeleteUser { name } => delete(files, config, "user", name),
            Self::Set { property, value, set_raw_bytes } => {
                property::set(config, property, value, *set_raw_bytes)
                    .map(|()| format!("Property {property:?} set."))
            }
            Self::Unset { property } => {
                property::unset(config, property).map(|()| format!("Property {property:?} unset."))
            }
            _ => bail!("this command changes nothing"),
        }
    }
}

fn names(paths: &[PathBuf], section: &str) -> Result<String> {
    let config = Files::read(paths)?.merged();
    Ok(kubeconfig::fields(&config[section]).fold("NAME\n".to_owned(), |text, (name, _)| text + name + "\n"))
}

fn delete(files: &Files, config: &mut Value, kind: &str, name: &str) -> Result<String> {
    let section = format!("{kind}s");
    let file = files.origin(&section, name).display();
    remove(&mut config[&section], name)
        .with_context(|| format!("cannot delete {kind} {name}, not in {file}"))?;
    if kind == "context" && config["current-context"] == name {
        eprintln!(
            "warning: this removed your active context, use \"wlctl config use-context\" to select a different one"
        );
    }
    Ok(format!("deleted {kind} {name} from {file}"))
}

fn remove(object: &mut Value, key: &str) -> Option<Value> {
    object.as_object_mut()?.remove(key)
}

/// The object at `key`, which is created if there is none.
fn object<'a>(parent: &'a mut Value, key: &str) -> Result<&'a mut Value> {
    let child = &mut parent[key];
    if child.is_null() {
        *child = json!({});
    }
    ensure!(child.is_object(), "{key} is not a mapping in the kubeconfig");
    Ok(child)
}
