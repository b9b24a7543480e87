//! `wlctl version`.

use anyhow::{Result, ensure};
use api::Release;
use api::jsonpath::plain;
use clap::Args;
use serde_json::json;

use crate::output::show;
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct VersionArgs {
    /// Show only the client's version, without contacting the server.
    #[arg(long)]
    client: bool,
    /// Output format: json or yaml.
    #[arg(short, long, default_value = "", hide_default_value = true, value_name = "FORMAT")]
    output: String,
}

impl VersionArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        ensure!(["", "json", "yaml"].contains(&self.output.as_str()), "--output must be 'yaml' or 'json'");
        let [major, minor] = Release::LATEST.numbers();
        let client = json!({"major": major, "minor": minor, "gitVersion": Release::LATEST.git_version(), "platform": process::PLATFORM});
        let mut versions = json!({"clientVersion": client});
        let mut text = format!("Client Version: {}\n", Release::LATEST.git_version());
        if let Some(version) = crate::manifests::kustomize::version() {
            text += &format!("Kustomize Version: {version}\n");
            versions["kustomizeVersion"] = version.into();
        }
        let server =
            if self.client { None } else { Some(session.document("/version", "application/json").await) };
        if let Some(Ok(server)) = &server {
            versions["serverVersion"] = server.clone();
            text += &format!("Server Version: {}\n", plain(&server["gitVersion"]));
        }
        show(match self.output.as_str() {
            "json" => serde_json::to_string_pretty(&versions)? + "\n",
            "yaml" => api::yaml::print(&versions) + "\n",
            _ => text,
        })?;
        server.transpose().map(drop)
    }
}
