//! `wlctl create`: from manifests, or from flags through a generator.

mod data;
pub(super) mod generator;
mod ingress;
mod policy;
mod rbac;
mod service;
mod token;
mod workload;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use self::generator::{GeneratorArgs, object};
use super::edit::{EditMode, Editor};
use crate::failures::Failures;
use crate::manifests::FileArgs;
use crate::session::Session;
use crate::writing::{self, ValidateArgs, WriteArgs};

const MANAGER: &str = "kubectl-create";

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct CreateArgs {
    #[command(subcommand)]
    generator: Option<Generator>,
    #[command(flatten)]
    files: FileArgs,
    /// Label selector for the manifests to create.
    #[arg(short = 'l', long, default_value = "", value_name = "LABELS", hide_default_value = true)]
    selector: String,
    /// Open the objects in an editor before creating them.
    #[arg(long)]
    edit: bool,
    /// With --edit, use CRLF line endings in the edited file.
    #[arg(long)]
    windows_line_endings: bool,
    /// Store the manifests in the last-applied-configuration annotation, for a later apply.
    #[arg(long)]
    save_config: bool,
    /// POST the file given with --filename to this API path.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["edit", "selector", "output", "dry_run"])]
    raw: Option<String>,
    #[command(flatten)]
    validate: ValidateArgs,
    #[command(flatten)]
    write: WriteArgs,
}

/// A generator's own flags, with those that all generators have.
#[derive(Args, Debug)]
struct GeneratorCommand<T: Args> {
    /// The name of the new object.
    name: String,
    #[command(flatten)]
    own: T,
    #[command(flatten)]
    common: GeneratorArgs,
}

#[derive(Args, Debug)]
struct NoFlags {}

#[derive(Debug, Subcommand)]
#[command(rename_all = "lower")]
enum Generator {
    /// Create a ClusterRole.
    ClusterRole(GeneratorCommand<rbac::ClusterRoleArgs>),
    /// Create a ClusterRoleBinding.
    ClusterRoleBinding(GeneratorCommand<rbac::BindingArgs>),
    /// Create a ConfigMap from files, directories or literal values.
    #[command(visible_alias = "cm")]
    ConfigMap(GeneratorCommand<data::SourceArgs>),
    /// Create a CronJob.
    #[command(visible_alias = "cj")]
    CronJob(GeneratorCommand<workload::CronJobArgs>),
    /// Create a Deployment.
    #[command(visible_alias = "deploy")]
    Deployment(GeneratorCommand<workload::DeploymentArgs>),
    /// Create an Ingress.
    #[command(visible_alias = "ing")]
    Ingress(GeneratorCommand<ingress::IngressArgs>),
    /// Create a Job from an image or a CronJob.
    Job(GeneratorCommand<workload::JobArgs>),
    /// Create a Namespace.
    #[command(visible_alias = "ns")]
    Namespace(GeneratorCommand<NoFlags>),
    /// Create a PodDisruptionBudget.
    #[command(visible_alias = "pdb")]
    PodDisruptionBudget(GeneratorCommand<policy::BudgetArgs>),
    /// Create a PriorityClass.
    #[command(visible_alias = "pc")]
    PriorityClass(GeneratorCommand<policy::PriorityArgs>),
    /// Create a ResourceQuota.
    #[command(visible_alias = "resourcequota")]
    Quota(GeneratorCommand<policy::QuotaArgs>),
    /// Create a Role.
    Role(GeneratorCommand<rbac::RuleArgs>),
    /// Create a RoleBinding.
    RoleBinding(GeneratorCommand<rbac::RoleBindingArgs>),
    /// Create a Secret.
    #[command(subcommand)]
    Secret(SecretGenerator),
    /// Create a Service that selects the pods with the label app=NAME.
    #[command(subcommand, visible_alias = "svc")]
    Service(ServiceGenerator),
    /// Create a ServiceAccount.
    #[command(visible_alias = "sa")]
    ServiceAccount(GeneratorCommand<NoFlags>),
    /// Request a token for a ServiceAccount.
    Token(token::TokenArgs),
}

#[derive(Debug, Subcommand)]
enum SecretGenerator {
    /// Create a Secret from files, directories or literal values.
    Generic(GeneratorCommand<data::GenericArgs>),
    /// Create a TLS Secret from a certificate and its key.
    Tls(GeneratorCommand<data::TlsArgs>),
    /// Create an image pull Secret.
    DockerRegistry(GeneratorCommand<data::RegistryArgs>),
}

#[derive(Debug, Subcommand)]
#[command(rename_all = "lower")]
enum ServiceGenerator {
    /// Create a ClusterIP or headless Service.
    ClusterIp(GeneratorCommand<service::ClusterIpArgs>),
    /// Create a NodePort Service.
    NodePort(GeneratorCommand<service::NodePortArgs>),
    /// Create a LoadBalancer Service.
    LoadBalancer(GeneratorCommand<service::PortArgs>),
    /// Create an ExternalName Service, which is a DNS alias.
    ExternalName(GeneratorCommand<service::ExternalNameArgs>),
}

impl CreateArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        match (&self.generator, &self.raw) {
            (Some(generator), _) => generator.run(session).await,
            (None, Some(path)) => writing::raw(session, http::Method::POST, path, &self.files).await,
            (None, None) => self.create_manifests(session).await,
        }
    }

    async fn create_manifests(&self, session: &Session) -> Result<()> {
        self.write.check(false)?;
        let mut failures = Failures::default();
        let manifests = self.files.read_selected(session, &self.selector, &mut failures).await?;
        ensure!(!manifests.is_empty() || !failures.is_empty(), "no objects passed to create");
        let options = self.validate.add_to(self.write.options(MANAGER));
        if self.edit {
            failures.into_result()?;
            ensure!(self.write.dry_run() == writing::DryRun::None, "--edit cannot be used with --dry-run");
            let (print, windows_line_endings) = (&self.write.print, self.windows_line_endings);
            let editor = Editor {
                save: EditMode::Create { save_config: self.save_config },
                options,
                print,
                windows_line_endings,
            };
            let all: Vec<_> =
                manifests.iter().map(|manifest| manifest.with(manifest.object.clone())).collect();
            return editor.run(session, &all).await;
        }
        for mut manifest in manifests {
            writing::save_config(&mut manifest.object, self.save_config);
            session.recorder.record(&mut manifest.object);
            let created = if self.write.dry_run().is_client() {
                Ok(manifest.object.clone())
            } else {
                writing::create_manifest(session, &manifest, &options).await
            };
            if let Some(object) = failures.record(created.with_context(|| manifest.when("creating"))) {
                self.write.report(&manifest.with(object), "created")?;
            }
        }
        failures.into_result()
    }
}

impl Generator {
    async fn run(&self, session: &Session) -> Result<()> {
        use {SecretGenerator as Secret, ServiceGenerator as Service};
        let plain =
            |kind: &'static str| move |_: &NoFlags, name: &str| Ok(object("v1", kind, name, json!({})));
        // `subject` is kubectl's prefix for the server's error.
        let ((common, object), subject) = match self {
            Self::Token(args) => return args.run(session).await,
            Self::ClusterRole(args) => ((&args.common, args.own.generate(session, &args.name).await), ""),
            Self::Role(args) => ((&args.common, args.own.generate(session, &args.name).await), ""),
            Self::Job(args) => ((&args.common, args.own.generate(session, &args.name).await), "job:"),
            Self::ClusterRoleBinding(args) => (args.with(rbac::BindingArgs::generate), "clusterrolebinding:"),
            Self::RoleBinding(args) => (args.with(rbac::RoleBindingArgs::generate), "rolebinding:"),
            Self::ConfigMap(args) => (args.with(data::SourceArgs::config_map), "configmap:"),
            Self::CronJob(args) => (args.with(workload::CronJobArgs::generate), "cronjob:"),
            Self::Deployment(args) => (args.with(workload::DeploymentArgs::generate), "deployment:"),
            Self::Ingress(args) => (args.with(ingress::IngressArgs::generate), "ingress:"),
            Self::Namespace(args) => (args.with(plain("Namespace")), ""),
            Self::ServiceAccount(args) => (args.with(plain("ServiceAccount")), "serviceaccount:"),
            Self::PodDisruptionBudget(args) => {
                (args.with(policy::BudgetArgs::generate), "poddisruptionbudgets:")
            }
            Self::PriorityClass(args) => (args.with(policy::PriorityArgs::generate), "priorityclass:"),
            Self::Quota(args) => (args.with(policy::QuotaArgs::generate), "quota:"),
            Self::Secret(Secret::Generic(args)) => (args.with(data::GenericArgs::generate), "secret"),
            Self::Secret(Secret::Tls(args)) => (args.with(data::TlsArgs::generate), "secret"),
            Self::Secret(Secret::DockerRegistry(args)) => (args.with(data::RegistryArgs::generate), "secret"),
            Self::Service(Service::ClusterIp(args)) => {
                (args.with(service::ClusterIpArgs::generate), "ClusterIP service:")
            }
            Self::Service(Service::NodePort(args)) => {
                (args.with(service::NodePortArgs::generate), "NodePort service:")
            }
            Self::Service(Service::LoadBalancer(args)) => {
                (args.with(service::PortArgs::load_balancer), "LoadBalancer service:")
            }
            Self::Service(Service::ExternalName(args)) => {
                (args.with(service::ExternalNameArgs::generate), "ExternalName service:")
            }
        };
        let created =
            common.create(session, object?, MANAGER).await.map_err(|error| match error.downcast_ref() {
                Some(client::Error::Api(_)) if !subject.is_empty() => {
                    anyhow!("failed to create {subject} {error}")
                }
                _ => error,
            })?;
        common.write.report(&created, "created")
    }
}

impl<T: Args> GeneratorCommand<T> {
    fn with(&self, generate: impl Fn(&T, &str) -> Result<Value>) -> (&GeneratorArgs, Result<Value>) {
        (&self.common, generate(&self.own, &self.name))
    }
}
