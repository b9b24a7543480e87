//! `wlctl debug`: an ephemeral container, a changed copy of a pod, or a pod on a node.

mod profile;

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use api::jsonpath::plain;
use clap::Args;
use client::{PatchKind, WriteOptions};
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use self::profile::{Profile, Style};
use super::attach;
use super::containers::{CONTAINER_LISTS, find, names};

use crate::flags::OnByDefault;
use crate::manifests::{FileArgs, local_kind};
use crate::output::show;
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::writing;

const OPTIONS: WriteOptions<'static> =
    WriteOptions { field_manager: "kubectl", dry_run: false, field_validation: "Strict", force: false };

#[derive(Args, Debug)]
pub(crate) struct DebugArgs {
    /// Pod or node to debug, as POD or node/NAME.
    #[arg(value_name = "POD")]
    words: Vec<String>,
    #[command(flatten)]
    files: FileArgs,
    /// The debug container's image.
    #[arg(long)]
    image: Option<String>,
    /// Image pull policy of the debug container.
    #[arg(long, value_parser = ["Always", "IfNotPresent", "Never"], value_name = "POLICY")]
    image_pull_policy: Option<String>,
    /// Name of the debug container; with --copy-to, it may name an existing container to change.
    #[arg(short, long)]
    container: Option<String>,
    /// Container whose process namespace the ephemeral container joins.
    #[arg(long, value_name = "CONTAINER")]
    target: Option<String>,
    /// Environment variables for the debug container.
    #[arg(long, value_delimiter = ',', value_parser = pair, value_name = "NAME=VALUE")]
    env: Vec<(String, String)>,
    /// Security profile of the debug container.
    #[arg(long, value_enum, default_value = "general")]
    profile: Profile,
    /// File with a partial container spec, in YAML or JSON, to merge into the debug container.
    #[arg(long, value_name = "FILE")]
    custom: Option<PathBuf>,
    /// Keep standard input open, and attach.
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Give the container a terminal.
    #[arg(short, long)]
    tty: bool,
    /// Attach once the container runs; implied by --stdin.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    attach: Option<bool>,
    /// Print only the container's output.
    #[arg(short, long)]
    quiet: bool,
    /// Pass the arguments after -- to the image's entrypoint instead of replacing it.
    #[arg(long)]
    arguments_only: bool,
    #[command(flatten)]
    copy: CopyArgs,
    /// Command to run in the debug container, after --.
    #[arg(last = true)]
    command: Vec<String>,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Copy")]
struct CopyArgs {
    /// Debug a copy of the pod, with this name.
    #[arg(long, value_name = "NAME")]
    copy_to: Option<String>,
    /// With --copy-to, delete the original pod.
    #[arg(long)]
    replace: bool,
    /// With --copy-to, run the copy on the original pod's node.
    #[arg(long)]
    same_node: bool,
    /// With --copy-to, change container images; the name * matches all containers.
    #[arg(long, value_delimiter = ',', value_parser = pair, value_name = "CONTAINER=IMAGE")]
    set_image: Vec<(String, String)>,
    /// With --copy-to, share the process namespace between the containers. [default: true]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    share_processes: Option<bool>,
    /// With --copy-to, keep the labels, so that Services and controllers select the copy.
    #[arg(long)]
    keep_labels: bool,
    /// With --copy-to, keep the annotations.
    #[arg(long)]
    keep_annotations: bool,
    /// With --copy-to, keep the liveness probes.
    #[arg(long)]
    keep_liveness: bool,
    /// With --copy-to, keep the readiness probes.
    #[arg(long)]
    keep_readiness: bool,
    /// With --copy-to, keep the startup probes.
    #[arg(long)]
    keep_startup: bool,
    /// With --copy-to, keep the init containers.
    #[arg(long, on_by_default = ())]
    keep_init_containers: bool,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}

/// Returns a random name suffix, from the alphabet of `generateName`.
fn suffix() -> String {
    (0..5)
        .filter_map(|_| b"bcdfghjklmnpqrstvwxz2456789".choose(&mut rand::rng()))
        .map(|byte| char::from(*byte))
        .collect()
}

impl DebugArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        self.check()?;
        let found = SelectionArgs::named("pod", &self.words, &self.files).find_all(session).await?;
        for info in &found {
            let (pod, container) = match (info.kind.kind.as_str(), &self.copy.copy_to) {
                ("Node", _) => self.debug_node(session, info).await?,
                ("Pod", Some(name)) => self.debug_copy(session, info, name).await?,
                ("Pod", None) => self.debug_ephemeral(session, info).await?,
                (kind, _) => {
                    bail!("\"{}/{}, Kind={kind}\" not supported by debug", info.kind.group, info.kind.version)
                }
            };
            if self.attach.unwrap_or(self.stdin) && !container.is_empty() {
                let pod = ResourceInfo { kind: local_kind(&pod), object: pod };
                attach::to_pod(session, &pod, &container, [self.stdin, self.tty, self.quiet], false).await?;
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        let (copy, has_container) = (&self.copy, self.container.is_some() || self.image.is_some());
        let attaches = self.attach.unwrap_or(self.stdin);
        ensure!(
            !attaches || has_container,
            "you must specify --container or create a new container using --image in order to attach."
        );
        if copy.copy_to.is_some() {
            let has_change = self.image.is_some() || !copy.set_image.is_empty() || !self.command.is_empty();
            ensure!(has_change, "you must specify --image, --set-image or command arguments.");
            ensure!(
                self.command.is_empty() || has_container,
                "you must specify an existing container or a new image when specifying args."
            );
            ensure!(
                self.target.is_none(),
                "--target is incompatible with --copy-to. Use --share-processes instead."
            );
        } else {
            ensure!(!copy.replace, "--replace may only be used with --copy-to.");
            ensure!(!copy.same_node, "--same-node may only be used with --copy-to.");
            ensure!(copy.set_image.is_empty(), "--set-image may only be used with --copy-to.");
            ensure!(self.image.is_some(), "you must specify --image when not using --copy-to.");
            let keeps = [
                copy.keep_labels,
                copy.keep_annotations,
                copy.keep_liveness,
                copy.keep_readiness,
                copy.keep_startup,
            ];
            if keeps.contains(&true) || !copy.keep_init_containers || copy.share_processes.is_some() {
                eprintln!("Warning: --keep-* and --share-processes have no effect without --copy-to");
            }
        }
        for image in self.image.iter().chain(copy.set_image.iter().map(|(_, image)| image)) {
            ensure!(
                super::image::is_reference(image),
                "invalid image name {image:?}: invalid reference format"
            );
        }
        ensure!(!self.words.is_empty() || !self.files.is_empty(), "NAME or filename is required for debug");
        ensure!(self.stdin || !self.tty, "-i/--stdin is required for containers with -t/--tty=true");
        Ok(())
    }

    fn print_unless_quiet(&self, text: &str) -> Result<()> {
        if self.quiet { Ok(()) } else { show(format!("{text}\n")) }
    }

    fn container_name(&self) -> Result<String> {
        if let Some(name) = &self.container {
            return Ok(name.clone());
        }
        let name = format!("debugger-{}", suffix());
        self.print_unless_quiet(&format!("Defaulting debug container name to {name}.")).map(|()| name)
    }

    /// Applies the flags, the profile and `--custom` to a new or existing container.
    fn configure(&self, mut container: Value, style: Style) -> Result<Value> {
        if !self.command.is_empty() {
            container["args"] = Value::Null;
            container[if self.arguments_only { "args" } else { "command" }] = json!(self.command);
        }
        if !self.env.is_empty() {
            container["env"] =
                self.env.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
        }
        for (key, flag) in [("image", &self.image), ("imagePullPolicy", &self.image_pull_policy)] {
            if let Some(value) = flag {
                container[key] = json!(value);
            }
        }
        (container["stdin"], container["tty"]) =
            (json!(self.stdin.then_some(true)), json!(self.tty.then_some(true)));
        self.profile.apply(&mut container, style);
        if let Some(fields) = container.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        let Some(path) = &self.custom else { return Ok(container) };
        let read = || anyhow::Ok(api::yaml::from_str::<Value>(&crate::text::read(path)?)?);
        profile::customize(&container, read().with_context(|| format!("cannot read {}", path.display()))?)
    }

    async fn debug_ephemeral(&self, session: &Session, pod: &ResourceInfo) -> Result<(Value, String)> {
        if let Some(target) = &self.target {
            self.print_unless_quiet(&format!("Targeting container {target:?}. Its processes are visible only if the container runtime supports that."))?;
        }
        let name = self.container_name()?;
        ensure!(
            find(&pod.object["spec"], &CONTAINER_LISTS, &name).is_none(),
            "pod {} has a container named {name:?} already",
            pod.name()
        );
        let container =
            self.configure(json!({"name": name, "targetContainerName": self.target}), Style::Ephemeral)?;
        profile::warn_if_not_root(&pod.object, &container);
        let order: Vec<_> = names(pod, "ephemeralContainers")
            .iter()
            .chain([&name])
            .map(|name| json!({"name": name}))
            .collect();
        let patch = json!({"spec": {"ephemeralContainers": [container], "$setElementOrder/ephemeralContainers": order}});
        let target = pod.target().sub("ephemeralcontainers");
        Ok((writing::patch(session, &target, (PatchKind::Strategic, &patch), &OPTIONS).await?, name))
    }

    async fn debug_node(&self, session: &Session, node: &ResourceInfo) -> Result<(Value, String)> {
        ensure!(self.copy.copy_to.is_none() && self.target.is_none(), "--copy-to and --target are for pods");
        let name = format!("node-debugger-{}-{}", node.name(), suffix());
        let container = self.container.as_deref().unwrap_or("debugger");
        self.print_unless_quiet(&format!(
            "Creating debugging pod {name} with container {container} on node {}.",
            node.name()
        ))?;
        let mut spec = self.profile.node_spec();
        spec["containers"] = json!([self.configure(json!({"name": container}), Style::Node)?]);
        spec["nodeName"] = json!(node.name());
        let metadata = json!({"name": name, "labels": {"app.kubernetes.io/managed-by": "kubectl-debug"}});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
        let pods = session.kinds().await?.resolve("pods")?[0].target(&session.namespace);
        Ok((writing::create(session, &pods, &pod, &OPTIONS).await?, container.to_owned()))
    }

    async fn debug_copy(
        &self,
        session: &Session,
        original: &ResourceInfo,
        name: &str,
    ) -> Result<(Value, String)> {
        let mut pod = self.copy.of(&original.object, name, self.profile == Profile::Legacy)?;
        let mut container = self.container.clone().unwrap_or_default();
        let lists = pod["spec"]
            .as_object_mut()
            .into_iter()
            .flatten()
            .filter(|(key, _)| CONTAINER_LISTS.contains(&key.as_str()));
        if let Some(existing) =
            lists.filter_map(|(_, list)| list.as_array_mut()).flatten().find(|info| info["name"] == container)
        {
            *existing = self.configure(existing.take(), Style::Copy)?;
        } else if self.image.is_some() {
            container = self.container_name()?;
            let new = self.configure(json!({"name": container}), Style::Copy)?;
            pod["spec"]["containers"].as_array_mut().context("the pod has no containers")?.push(new);
        } else {
            ensure!(container.is_empty(), "you must specify image when creating new container");
        }
        if let Some(debugger) = find(&pod["spec"], &CONTAINER_LISTS, &container) {
            profile::warn_if_not_root(&pod, debugger);
        }
        let created =
            writing::create(session, &original.kind.target(original.namespace()), &pod, &OPTIONS).await?;
        if self.copy.replace {
            let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": original.object["metadata"]["uid"]}});
            writing::delete(session, &original.target(), options).await?;
        }
        Ok((created, container))
    }
}

impl CopyArgs {
    fn of(&self, original: &Value, name: &str, is_legacy: bool) -> Result<Value> {
        let (old, mut spec) = (&original["metadata"], original["spec"].clone());
        let kept = |value: &Value, keep: bool| if keep { value.clone() } else { Value::Null };
        let metadata = json!({
            "name": name,
            "labels": kept(&old["labels"], self.keep_labels && !is_legacy),
            "annotations": kept(&old["annotations"], self.keep_annotations || is_legacy),
        });
        spec["ephemeralContainers"] = Value::Null;
        spec["nodeName"] = kept(&spec["nodeName"], self.same_node);
        spec["initContainers"] = kept(&spec["initContainers"], self.keep_init_containers || is_legacy);
        spec["shareProcessNamespace"] = json!(
            self.share_processes.or(spec["shareProcessNamespace"].as_bool()).or((!is_legacy).then_some(true))
        );
        for (container, _) in self.set_image.iter().filter(|(container, _)| container != "*") {
            ensure!(
                find(&spec, &["containers"], container).is_some(),
                "--set-image: the pod has no container {container:?}"
            );
        }
        for container in spec["containers"].as_array_mut().into_iter().flatten() {
            let image = |name: &str| self.set_image.iter().rfind(|(container, _)| container == name);
            if let Some((_, image)) = image(&plain(&container["name"])).or(image("*")) {
                container["image"] = json!(image);
            }
            for (probe, keep) in [
                ("livenessProbe", self.keep_liveness),
                ("readinessProbe", self.keep_readiness),
                ("startupProbe", self.keep_startup),
            ] {
                container[probe] = kept(&container[probe], keep || is_legacy);
            }
        }
        Ok(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))
    }
}
