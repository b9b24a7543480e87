//! The bucket for a cluster's encrypted backups, and what a command needs to read an archive.

use anyhow::{Context, Result};
use rand::RngExt;
use serde_json::json;

use super::admin::Admin;
use super::hosts::Invocation;
use crate::disaster::{CREDENTIALS, serve_bucket};

/// No operation touches this host.
const BUCKET_HOST: &str = "worker3";
const SCHEME: &str = "s3://";
const REPOSITORY: &str = "backups/restic";
const PASSWORD: &str = "RESTIC_PASSWORD=an-example-not-a-secret";

impl Admin<'_> {
    /// Follows docs/operate/backup.md. The next [`Admin::settle`] applies the file.
    pub(super) fn add_bucket(&mut self) -> Result<()> {
        let site = self.hosts.site;
        let key = self.key_file();
        let recipient = site.shell(BUCKET_HOST, &format!("age-keygen -o {key}; age-keygen -y {key}"))?;
        let literals = CREDENTIALS.replace("AWS_", "--from-literal=AWS_");
        self.wlctl(&format!("-n kube-system create secret generic windlass-backup-s3 {literals}"))?;

        self.config["backup"] = json!({ "recipients": [recipient], "s3": serve_bucket(site, BUCKET_HOST)? });
        self.must_apply = true;

        if self.random.random() {
            self.add_restic()?;
        }
        Ok(())
    }

    /// Follows docs/operate/restic.md.
    fn add_restic(&mut self) -> Result<()> {
        self.hosts.announce("Volumes go to restic");
        let endpoint = self.endpoint().context("the cluster has no bucket")?;
        let init =
            format!("{CREDENTIALS} {PASSWORD} restic --no-cache init --repo 's3:{endpoint}/{REPOSITORY}'");
        self.hosts.site.shell(BUCKET_HOST, &init)?;
        self.wlctl(&format!(
            "-n kube-system create secret generic windlass-backup-restic --from-literal {PASSWORD}"
        ))?;

        self.config["backup"]["volumes"] = json!({});
        self.config["backup"]["restic"] = json!({ "repository": format!("{SCHEME}{REPOSITORY}") });
        Ok(())
    }

    pub(super) fn has_bucket(&self) -> bool {
        self.endpoint().is_some()
    }

    pub(super) fn key_file(&self) -> String {
        self.hosts.site.path("backup.key")
    }

    /// The arguments that name an archive, and make it readable.
    pub(super) fn source(&self, archive: &str) -> String {
        let key = self.key_file();
        match self.endpoint() {
            Some(url) if archive.starts_with(SCHEME) => {
                format!("{archive} --s3-endpoint {url} --identity {key}")
            }
            Some(_) => format!("{archive} --identity {key}"),
            None => archive.to_owned(),
        }
    }

    /// A host without a cluster takes the bucket's credentials from its environment.
    pub(super) fn with_credentials(&self, mut command: Invocation) -> Invocation {
        if command.line.contains(SCHEME) {
            command.line.insert_str(0, &format!("{CREDENTIALS} "));
        }
        command
    }

    fn endpoint(&self) -> Option<&str> {
        self.config["backup"]["s3"]["endpoint"].as_str()
    }
}
