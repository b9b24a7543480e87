//! `wlctl create token`.

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use client::{Target, WriteOptions};
use k8s_openapi::api::core::v1::ServiceAccount;
use serde_json::json;

use crate::manifests::{ensure_name, local_kind};
use crate::output::{PrintArgs, show};
use crate::selection::ResourceInfo;
use crate::session::Session;
use crate::time::duration;
use crate::writing;

#[derive(Args, Debug)]
pub(super) struct TokenArgs {
    /// Name of the ServiceAccount.
    name: String,
    /// Audience of the token; may be repeated (default: the API server).
    #[arg(long)]
    audience: Vec<String>,
    /// Requested lifetime of the token; the server may issue another.
    #[arg(long, default_value = "0s", value_parser = duration, hide_default_value = true)]
    duration: Duration,
    /// Kind of the object to bind the token to. Deleting the object invalidates the token.
    #[arg(long, value_parser = ["Node", "Pod", "Secret"], value_name = "KIND", requires = "bound_object_name")]
    bound_object_kind: Option<String>,
    /// Name of the object to bind the token to.
    #[arg(long, value_name = "NAME", requires = "bound_object_kind")]
    bound_object_name: Option<String>,
    /// UID of the object to bind the token to.
    #[arg(long, value_name = "UID", requires = "bound_object_kind")]
    bound_object_uid: Option<String>,
    #[command(flatten)]
    print: PrintArgs,
}

impl TokenArgs {
    pub(super) async fn run(&self, session: &Session) -> Result<()> {
        self.print.format()?;
        ensure_name(&self.name)?;
        ensure!(
            self.duration.subsec_nanos() == 0,
            "--duration cannot be expressed in units less than seconds"
        );
        ensure!(!self.audience.contains(&String::new()), "--audience must not be an empty string");
        let bound = self.bound_object_kind.as_ref().map(|kind| {
            json!({"apiVersion": "v1", "kind": kind, "name": self.bound_object_name, "uid": self.bound_object_uid})
        });
        let seconds = Some(self.duration.as_secs()).filter(|seconds| *seconds > 0);
        let spec = json!({"audiences": self.audience, "expirationSeconds": seconds, "boundObjectRef": bound});
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
        let target =
            Target::of::<ServiceAccount>().in_namespace(&session.namespace).named(&self.name).sub("token");
        let response = writing::create(session, &target, &request, &WriteOptions::default()).await;
        let object = response.map_err(|error| anyhow!("failed to create token: {error}"))?;
        if self.print.is_given() {
            return self.print.report(&ResourceInfo { kind: local_kind(&object), object }, "created");
        }
        let token = object["status"]["token"]
            .as_str()
            .context("failed to create token: no token in server response")?;
        show(format!("{token}{}", if std::io::stdout().is_terminal() { "\n" } else { "" }))
    }
}
