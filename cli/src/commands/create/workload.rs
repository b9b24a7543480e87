//! `wlctl create deployment`, `job` and `cronjob`.

use anyhow::{Result, bail, ensure};
use clap::Args;
use serde_json::{Value, json};

use super::generator::object;
use crate::manifests::FileArgs;
use crate::selection::SelectionArgs;
use crate::session::Session;

#[derive(Args, Debug)]
pub(super) struct DeploymentArgs {
    /// Container images; each gets a container.
    #[arg(long, required = true, value_delimiter = ',')]
    image: Vec<String>,
    /// The port that the first container listens on.
    #[arg(long)]
    port: Option<u16>,
    /// The desired number of replicas.
    #[arg(short, long, default_value_t = 1, value_name = "N")]
    replicas: u32,
    /// Command to run instead of the image's entrypoint, after --.
    #[arg(last = true)]
    command: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct JobArgs {
    /// The image to run.
    #[arg(long)]
    image: Option<String>,
    /// CronJob whose Job template to run now.
    #[arg(long, value_name = "cronjob/NAME")]
    from: Option<String>,
    /// Command to run instead of the image's entrypoint, after --.
    #[arg(last = true)]
    command: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct CronJobArgs {
    /// The image to run.
    #[arg(long)]
    image: String,
    /// Schedule, as a cron expression.
    #[arg(long)]
    schedule: String,
    /// The restart policy of the pods.
    #[arg(long, default_value = "OnFailure", value_parser = ["OnFailure", "Never"], value_name = "POLICY")]
    restart: String,
    /// Command to run instead of the image's entrypoint, after --.
    #[arg(last = true)]
    command: Vec<String>,
}

impl DeploymentArgs {
    pub(super) fn generate(&self, name: &str) -> Result<Value> {
        ensure!(
            self.image.len() == 1 || self.command.is_empty(),
            "cannot specify multiple --image options and command"
        );
        let container =
            |image: &String| json!({"name": container_name(image), "image": image, "command": self.command});
        let mut containers: Vec<_> = self.image.iter().map(container).collect();
        if let Some((first, port)) = containers.first_mut().zip(self.port) {
            first["ports"] = json!([{"containerPort": port}]);
        }
        let metadata = json!({"labels": {"app": name}});
        let template = json!({"metadata": metadata, "spec": {"containers": containers}});
        let spec = json!({"replicas": self.replicas, "selector": {"matchLabels": {"app": name}}, "template": template});
        Ok(object("apps/v1", "Deployment", name, json!({"metadata": metadata, "spec": spec})))
    }
}

impl JobArgs {
    pub(super) async fn generate(&self, session: &Session, name: &str) -> Result<Value> {
        let from = match (&self.image, &self.from) {
            (Some(image), None) => {
                let spec = job_spec(name, image, &self.command, "Never");
                return Ok(object("batch/v1", "Job", name, json!({"spec": spec})));
            }
            (None, Some(from)) => from,
            _ => bail!("either --image or --from must be specified"),
        };
        ensure!(self.command.is_empty(), "cannot specify --from and command");
        let selection = SelectionArgs::new(vec![from.clone()], FileArgs::default());
        selection.ensure_specific(false)?;
        let found = selection.find_all(session).await?;
        let Some(cron_job) = found.first().filter(|found| found.kind.kind == "CronJob") else {
            bail!("from must be an existing cronjob");
        };
        let (template, uid) = (&cron_job.object["spec"]["jobTemplate"], &cron_job.object["metadata"]["uid"]);
        let mut annotations = template["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
        annotations.entry("cronjob.kubernetes.io/instantiate").or_insert("manual".into());
        let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": cron_job.name(), "uid": uid, "controller": true});
        let metadata = json!({"annotations": annotations, "labels": template["metadata"]["labels"], "ownerReferences": [owner]});
        Ok(object("batch/v1", "Job", name, json!({"metadata": metadata, "spec": template["spec"]})))
    }
}

impl CronJobArgs {
    pub(super) fn generate(&self, name: &str) -> Result<Value> {
        let job = json!({"metadata": {"name": name}, "spec": job_spec(name, &self.image, &self.command, &self.restart)});
        let spec = json!({"schedule": self.schedule, "jobTemplate": job});
        Ok(object("batch/v1", "CronJob", name, json!({"spec": spec})))
    }
}

fn job_spec(name: &str, image: &str, command: &[String], restart: &str) -> Value {
    let container = json!({"name": name, "image": image, "command": command});
    json!({"template": {"spec": {"containers": [container], "restartPolicy": restart}}})
}

/// The last part of an image's path, as a DNS label.
fn container_name(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or_default();
    last.split([':', '@']).next().unwrap_or_default().replace(['_', '.'], "-")
}
