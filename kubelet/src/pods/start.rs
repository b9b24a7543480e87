//! Starts one container: image pull, configuration, creation, start and postStart hook. Upstream: `startContainer`.

use std::path::Path;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use process::error_chain;

use super::interrupt::Uninterruptible;
use super::plan::Kill;
use super::stop::Stopper;
use super::{Shared, hooks, pod_volumes, sandbox};
use crate::cluster::events::ContainerEvents;
use crate::container::{ContainerContext, config, join_user_namespace, with_target};
use crate::cri::logs;
use crate::cri::message::{ContainerConfig, CreateContainerRequest, PodSandboxConfig, StartContainerRequest};
use crate::cri::observed::{Instance, Observed};
use crate::images::LocalImage;
use crate::metrics;
use crate::spec::downward::DownwardContext;
use crate::spec::{self, Role, mirror};
use crate::status::{self, Failure};
use crate::volumes::MountedVolumes;

/// The retry delay after a configuration or creation error.
const RETRY: SignedDuration = SignedDuration::from_secs(10);
/// The delay after a failed start, by which the runtime shows the container as exited.
const FAILED_START_RETRY: SignedDuration = SignedDuration::from_secs(1);
/// How long a start waits for the first list of Services before the status says so.
const SERVICES_WAIT: Duration = Duration::from_secs(5);

/// The pod and sandbox in which containers are started.
pub(crate) struct StartContext<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) pod: &'a Pod,
    /// The sandbox's ID.
    pub(crate) sandbox: &'a str,
    pub(crate) sandbox_config: &'a PodSandboxConfig,
    pub(crate) volumes: &'a MountedVolumes,
    pub(crate) downward: &'a DownwardContext,
    /// The current sandboxes, and the containers as they were before this sync.
    pub(crate) observed: &'a Observed,
    /// The status reported last.
    pub(crate) status: &'a PodStatus,
    /// Locked from a container's creation to its start.
    pub(crate) uninterruptible: &'a Uninterruptible,
}

fn failure(reason: &'static str, message: String) -> Failure {
    Failure { reason, message, retry_at: Timestamp::now() + RETRY }
}

impl StartContext<'_> {
    /// Starts a container. A failure is also recorded as an event.
    pub(crate) async fn start(&self, role: Role, container: &Container) -> Result<(), Failure> {
        let kind = role.metric_label();
        metrics::STARTED.with_label_values(&[kind]).inc();
        let count =
            |failure: &Failure| metrics::STARTED_ERRORS.with_label_values(&[kind, failure.reason]).inc();
        self.try_start(role, container).await.inspect_err(count)
    }

    async fn try_start(&self, role: Role, container: &Container) -> Result<(), Failure> {
        let events = self.shared.events.for_container(self.pod, role, &container.name);
        let image = self.ensure_image(container, events).await?;
        let volumes = pod_volumes::with_images(self, container, events).await?;
        let directory = self.shared.settings.pod_directory(client::Object::uid(self.pod));
        let log_directory = Path::new(&self.sandbox_config.log_directory).join(&container.name);
        let restarts = match self.observed.latest(&container.name) {
            Some(before) => before.restarts.saturating_add(1),
            None => logs::next_attempt(&log_directory)
                .max(status::next_restart_count(self.status, &container.name)),
        };
        let misconfigured = |message: String| {
            events.warning("Failed", format!("Error: {message}"));
            failure("CreateContainerConfigError", message)
        };
        self.services_synced().await.map_err(misconfigured)?;
        let mut services = self.shared.services.in_namespace(client::Object::namespace(self.pod));
        services.extend(self.shared.services.get(&client::Key::new("default", "kubernetes")));
        let context = ContainerContext {
            pod: self.pod,
            container,
            settings: &self.shared.settings,
            cgroups: &self.shared.cgroups,
            cluster: &*self.shared.cluster,
            services: &services,
            downward: self.downward,
            volumes: &volumes,
            directory: &directory,
            image: &image.id,
            user: &image.user,
            restarts,
            node_memory: self.shared.node.memory,
        };
        let made = config(&context).await;
        let made = made.and_then(|config| with_target(config, self.pod, container, self.observed));
        let mut config = made.map_err(misconfigured)?;
        std::fs::create_dir_all(&log_directory).map_err(|error| misconfigured(error_chain(&error)))?;
        let configured = self.shared.devices.configure(self.pod, container, &mut config).await;
        configured.map_err(|error| misconfigured(error_chain(&error)))?;
        if let Some(users) = sandbox::users(self.sandbox_config) {
            join_user_namespace(&mut config, users);
        }
        let guard = self.uninterruptible.lock().await;
        let id = self.create(config, events).await?;
        self.run(container, &id, events).await?;
        let log = log_directory.join(format!("{restarts}.log"));
        logs::link(&self.shared.settings.pod_logs_dir, self.pod, &container.name, &id, &log);
        drop(guard);
        let Err(error) = self.post_start(container, &id).await else { return Ok(()) };
        // The hook's output could hold a secret, so only the pod's status has it.
        events.warning("FailedPostStartHook", "PostStartHook failed");
        self.kill_after_failed_hook(container, &id).await;
        let message = error_chain(&error);
        Err(Failure { reason: "PostStartHookError", message, retry_at: Timestamp::now() })
    }

    /// Pulls an image by its policy. A failure is also recorded as an event.
    pub(super) async fn ensure_image(
        &self,
        container: &Container,
        events: ContainerEvents<'_>,
    ) -> Result<LocalImage, Failure> {
        let image = self.shared.images.ensure(self.pod, container, self.sandbox_config, events).await;
        image.inspect_err(|failure| events.warning("Failed", format!("Error: {}", failure.reason)))
    }

    /// Waits for the first list of Services, without which a container would lack `KUBERNETES_SERVICE_HOST`. A
    /// static pod does not wait: it may be the API server.
    async fn services_synced(&self) -> Result<(), String> {
        if mirror::is_static(self.pod) {
            return Ok(());
        }
        let synced = tokio::time::timeout(SERVICES_WAIT, self.shared.services.synced()).await;
        synced
            .map_err(|_| "services have not yet been read at least once, cannot construct envvars".to_owned())
    }

    async fn create(&self, config: ContainerConfig, events: ContainerEvents<'_>) -> Result<String, Failure> {
        let request = CreateContainerRequest {
            pod_sandbox_id: self.sandbox.to_owned(),
            config: Some(config),
            sandbox_config: Some(self.sandbox_config.clone()),
        };
        let created = self.shared.runtime.create_container(request).await.map_err(|error| {
            events.warning("Failed", format!("Error: {error}"));
            failure("CreateContainerError", error.message)
        })?;
        events.normal("Created", "Container created");
        Ok(created.container_id)
    }

    async fn run(&self, container: &Container, id: &str, events: ContainerEvents<'_>) -> Result<(), Failure> {
        let request = StartContainerRequest { container_id: id.to_owned() };
        self.shared.runtime.start_container(request).await.map_err(|mut error| {
            error.message = spec::with_unexpanded_command(&error.message, container);
            events.warning("Failed", format!("Error: {error}"));
            // The container counts as exited, so its restart policy decides on a retry.
            let retry_at = Timestamp::now() + FAILED_START_RETRY;
            Failure { reason: "RunContainerError", message: error.message, retry_at }
        })?;
        events.normal("Started", "Container started");
        Ok(())
    }

    async fn post_start(&self, container: &Container, id: &str) -> crate::error::Result<()> {
        let hook = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref());
        let Some(hook) = hook else { return Ok(()) };
        let address = self.observed.address(spec::of(self.pod), self.shared.node.addresses.first());
        hooks::run(&*self.shared.runtime, self.pod, container, id, address, hook).await
    }

    async fn kill_after_failed_hook(&self, container: &Container, id: &str) {
        let mut observed = self.observed.clone();
        let instance = Instance::just_started(id, &container.name, self.sandbox);
        let kill = Kill::new(&instance, "FailedPostStartHook".to_owned(), None);
        observed.containers.insert(0, instance);
        let stopper = Stopper { shared: self.shared, pod: self.pod, observed: &observed };
        if let Err(error) = stopper.kill_container(&kill).await {
            tracing::warn!(%error, "cannot stop a container whose postStart hook failed");
        }
    }
}
