//! `wlctl run`.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::jsonpath::plain;
use clap::Args;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::create::generator::{GeneratorArgs, OverrideArgs, annotations, labels, object};
use super::delete::{self, DeletionArgs};
use crate::failures::{VerbatimError, usage_error};
use crate::flags::boolean;
use crate::output::show;
use crate::selection::ResourceInfo;
use crate::session::Session;
use crate::time::duration;
use crate::writing::{self, DryRun};

const MANAGER: &str = "kubectl-run";
/// The exit code after SIGINT.
const INTERRUPTED: u8 = 130;

#[derive(Args, Debug)]
#[command(mut_arg("attach", boolean))]
pub(crate) struct RunArgs {
    /// The name of the pod and its container.
    name: String,
    /// Arguments for the image's entrypoint, after --.
    arguments: Vec<String>,
    /// The image to run.
    #[arg(long)]
    image: String,
    /// Use the arguments as the container's command, replacing the image's entrypoint.
    #[arg(long)]
    command: bool,
    /// Image pull policy.
    #[arg(long, value_parser = ["Always", "IfNotPresent", "Never"], value_name = "POLICY")]
    image_pull_policy: Option<String>,
    /// Environment variable for the container; may be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// The port that the container listens on.
    #[arg(long)]
    port: Option<u16>,
    /// Also create a Service for --port.
    #[arg(long)]
    expose: bool,
    /// Labels of the pod (default: run=NAME).
    #[arg(short, long)]
    labels: Option<String>,
    /// Annotation for the pod; may be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    annotations: Vec<String>,
    /// Restart policy of the pod.
    #[arg(long, default_value = "Always", value_parser = ["Always", "OnFailure", "Never"], value_name = "POLICY")]
    restart: String,
    /// Run the container privileged.
    #[arg(long)]
    privileged: bool,
    /// Pass standard input to the container.
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Give the container a terminal.
    #[arg(short, long)]
    tty: bool,
    /// Attach to the container once it runs; the default with --stdin.
    #[arg(long)]
    attach: Option<bool>,
    /// Keep the container's standard input open after the first attach ends.
    #[arg(long)]
    leave_stdin_open: bool,
    /// Delete the pod when the attached container ends.
    #[arg(long)]
    rm: bool,
    /// Print only the container's output.
    #[arg(short, long)]
    quiet: bool,
    /// Timeout for the pod to start, and for it to terminate after its output ends.
    #[arg(long, default_value = "1m", value_parser = duration, value_name = "DURATION")]
    pod_running_timeout: Duration,
    #[command(flatten)]
    deletion: DeletionArgs,
    /// With --rm, wait until the pod is removed.
    #[arg(long)]
    wait: bool,
    /// Timeout for --wait; 0 for none.
    #[arg(long, default_value = "0s", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    overrides: OverrideArgs,
    #[command(flatten)]
    generator: GeneratorArgs,
}

impl RunArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let (write, attaches) = (&self.generator.write, self.attach.unwrap_or(self.stdin));
        for (is_wrong, message) in [
            (self.tty && !self.stdin, "-i/--stdin is required for containers with -t/--tty=true"),
            (self.expose && self.port.is_none(), "--port must be set when exposing a service"),
            (self.rm && !attaches, "--rm should only be used for attached containers"),
            (
                attaches && write.dry_run() != DryRun::None,
                "--dry-run=[server|client] can't be used with attached containers options (--attach, --stdin, or --tty)",
            ),
        ] {
            ensure!(!is_wrong, usage_error("run", message));
        }
        let own_labels = self.labels.as_deref().map(labels).transpose()?;
        let selector = own_labels.clone().unwrap_or_else(|| json!({"run": self.name}));
        let pod =
            self.generator.create(session, self.overrides.apply(self.pod(&selector)?)?, MANAGER).await?;
        let mut created = vec![pod.clone()];
        let outcome = async {
            if self.expose {
                let ports = json!([{"port": self.port, "targetPort": self.port, "protocol": "TCP"}]);
                let fields = json!({"metadata": {"labels": own_labels}, "spec": {"selector": selector, "ports": ports}});
                let service = self
                    .generator
                    .create(session, object("v1", "Service", &self.name, fields), MANAGER)
                    .await?;
                created.push(service.clone());
                write.report(&service, "created")?;
            }
            if !attaches {
                return write.report(&pod, "created");
            }
            tokio::select! {
                ended = self.attach(session, &pod) => ended,
                _ = tokio::signal::ctrl_c(), if self.rm => Err(VerbatimError { text: String::new(), code: INTERRUPTED }.into()),
            }
        };
        let outcome = outcome.await;
        if self.rm {
            self.remove(session, &created).await?;
        }
        outcome
    }

    fn pod(&self, labels: &Value) -> Result<Value> {
        ensure!(
            super::image::is_reference(&self.image),
            "Invalid image name {:?}: invalid reference format",
            self.image
        );
        let variable = |pair: &String| {
            let split = pair.split_once('=').filter(|(name, _)| !name.is_empty());
            let (name, value) = split.with_context(|| format!("invalid env: {pair}"))?;
            Ok(json!({"name": name, "value": value}))
        };
        let mut container = json!({
            "name": self.name,
            "image": self.image,
            "imagePullPolicy": self.image_pull_policy,
            "env": self.env.iter().map(variable).collect::<Result<Vec<_>>>()?,
            "ports": self.port.map(|port| json!([{"containerPort": port}])),
            "securityContext": self.privileged.then(|| json!({"privileged": true})),
            "stdin": self.stdin,
            "stdinOnce": self.stdin && !self.leave_stdin_open,
            "tty": self.tty,
        });
        container[if self.command { "command" } else { "args" }] = json!(self.arguments);
        let metadata = json!({"labels": labels, "annotations": annotations(&self.annotations)?});
        let spec =
            json!({"containers": [container], "dnsPolicy": "ClusterFirst", "restartPolicy": self.restart});
        Ok(object("v1", "Pod", &self.name, json!({"metadata": metadata, "spec": spec})))
    }

    /// Attaches to the container, and returns its exit status unless it is restarted.
    async fn attach(&self, session: &Session, pod: &ResourceInfo) -> Result<()> {
        let has_started = |status: &Value| {
            let container = &status["containerStatuses"][0];
            status["phase"] != "Pending"
                || !container["state"]["running"].is_null()
                || !container["lastState"]["terminated"].is_null()
        };
        self.wait_for(session, pod, has_started).await?;
        let container = plain(&pod.object["spec"]["containers"][0]["name"]);
        super::attach::to_pod(session, pod, &container, [self.stdin, self.tty, self.quiet], true).await?;
        if self.leave_stdin_open || pod.object["spec"]["restartPolicy"] == "Always" {
            return Ok(());
        }
        let has_ended = |status: &Value| status["phase"] == "Succeeded" || status["phase"] == "Failed";
        exit(pod, &self.wait_for(session, pod, has_ended).await?)
    }

    /// Polls the pod until its status satisfies `is_wanted`, and returns that status.
    async fn wait_for(
        &self,
        session: &Session,
        pod: &ResourceInfo,
        is_wanted: fn(&Value) -> bool,
    ) -> Result<Value> {
        let started = Instant::now();
        loop {
            let status = writing::get(session, &pod.target()).await?["status"].take();
            if is_wanted(&status) {
                return Ok(status);
            }
            if started.elapsed() >= self.pod_running_timeout {
                let reason = status["containerStatuses"][0]["state"]["waiting"]
                    .get("reason")
                    .unwrap_or(&status["phase"]);
                bail!("timed out waiting for the condition: {} is {}", pod.title(), plain(reason));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn remove(&self, session: &Session, created: &[ResourceInfo]) -> Result<()> {
        let mut deleted = Vec::new();
        for found in created {
            let request = self.deletion.request_for(found, DryRun::None);
            match session.client.delete(&found.target(), &request).await {
                Err(error) if error.is_not_found() || error.is_conflict() => continue,
                response => deleted.push((found.target(), delete::uid(&response?))),
            }
            if !self.quiet {
                show(delete::message(&found.kind, &found.target(), "deleted") + "\n")?;
            }
        }
        if self.wait { delete::wait_for_deletion(session, &deleted, self.timeout).await } else { Ok(()) }
    }
}

/// The outcome of a pod that has ended, with its container's exit code.
fn exit(pod: &ResourceInfo, status: &Value) -> Result<()> {
    let ended = &status["containerStatuses"][0]["state"]["terminated"];
    let name = format!("{}/{}", pod.namespace(), pod.name());
    match ended["exitCode"].as_u64().and_then(|code| u8::try_from(code).ok()) {
        _ if status["phase"] == "Succeeded" => Ok(()),
        None | Some(0) => bail!("pod {name} failed with unknown exit code"),
        Some(code) => {
            let text =
                format!("pod {name} terminated ({})\n{}", plain(&ended["reason"]), plain(&ended["message"]));
            Err(VerbatimError { text: text.trim_end().to_owned(), code }.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failures::exit_code;

    #[test]
    fn the_exit_code_is_the_containers() {
        let object = object("v1", "Pod", "once", json!({"metadata": {"namespace": "a"}}));
        let pod = ResourceInfo { kind: crate::manifests::local_kind(&object), object };
        let outcome = |phase: &str, ended: Value| {
            let status = json!({"phase": phase, "containerStatuses": [{"state": {"terminated": ended}}]});
            exit(&pod, &status).map_err(|error| (exit_code(&error), error.to_string()))
        };
        assert_eq!(outcome("Succeeded", json!({"exitCode": 0})), Ok(()));
        let failed = outcome("Failed", json!({"exitCode": 3, "reason": "Error"}));
        assert_eq!(failed, Err((3, "pod a/once terminated (Error)".to_owned())));
        assert_eq!(
            outcome("Failed", Value::Null),
            Err((1, "pod a/once failed with unknown exit code".to_owned()))
        );
    }
}
