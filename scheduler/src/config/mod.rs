//! `--config`: reads a `KubeSchedulerConfiguration` of `kubescheduler.config.k8s.io/v1`.

mod extenders;
mod field;
mod leader;
mod plugin_args;
mod plugins;
#[cfg(test)]
mod tests;

use std::io::Read;
use std::path::{Path, PathBuf};

use api::Cause;
use api::yaml::YamlError;
use serde_json::Value;

use self::field::{Field, MAX, Report};
use crate::profile::{Profile, Settings};

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
const KIND: &str = "KubeSchedulerConfiguration";
const MAX_FILE_BYTES: u64 = 4 << 20;
const FIELDS: &str = "apiVersion kind parallelism leaderElection clientConnection enableProfiling \
    enableContentionProfiling percentageOfNodesToScore podInitialBackoffSeconds podMaxBackoffSeconds profiles \
    extenders delayCacheUntilActive";

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the file")]
    Read(#[from] std::io::Error),
    /// The file is neither YAML nor JSON.
    #[error(transparent)]
    Syntax(#[from] YamlError),
    /// Each mistake, with the path of its field.
    #[error("{}", .0.join("; "))]
    Invalid(Vec<String>),
}

/// A valid configuration. The default is that of a file with no fields.
#[derive(Clone, Debug, Default)]
pub struct Config {
    pub(crate) settings: Settings,
    /// `delayCacheUntilActive`: a standby keeps no caches.
    pub(crate) delays_cache: bool,
    /// The values of `leaderElection`, by the flags that they stand for.
    leader: Vec<(&'static str, String)>,
    kubeconfig: Option<PathBuf>,
    warnings: Vec<String>,
}

impl Config {
    /// Reads and validates a file, and the certificates and keys that it names.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let mut text = Vec::new();
        if std::fs::File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut text)? as u64 > MAX_FILE_BYTES
        {
            return Err(invalid(format!("the file is larger than {} MiB", MAX_FILE_BYTES >> 20)));
        }
        Self::parse(&text)
    }

    /// `clientConnection.kubeconfig`.
    pub fn kubeconfig(&self) -> Option<&Path> {
        self.kubeconfig.as_deref()
    }

    /// Overrides `delayCacheUntilActive` with a flag's value, if it has one.
    pub fn with_delayed_cache(self, flag: Option<bool>) -> Self {
        Self { delays_cache: flag.unwrap_or(self.delays_cache), ..self }
    }

    /// Whether the caches are filled only once this process leads.
    pub fn delays_cache(&self) -> bool {
        self.delays_cache
    }

    /// A sentence for each field that is valid and does not do here what it does in kube-scheduler.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub(crate) fn parse(text: &[u8]) -> Result<Self, ConfigError> {
        let (document, report) = (only_document(text)?, Report::default());
        let file = Field::root(&document, &report);
        for (name, expected) in [("apiVersion", API_VERSION), ("kind", KIND)] {
            if file.get(name).required_text().is_some() {
                file.get(name).one_of(&[expected]);
            }
        }
        // Another kind or version has other fields.
        let is_known = report.errors.borrow().is_empty();
        let config = is_known.then(|| Self::from_fields(file));
        let errors = report.errors.take();
        match config.filter(|_| errors.is_empty()) {
            Some(config) => Ok(Self { warnings: report.warnings.take(), ..config }),
            None => Err(ConfigError::Invalid(errors)),
        }
    }

    fn from_fields(file: Field<'_>) -> Self {
        let file = file.object(FIELDS);
        let (extenders, ignored) = extenders::read(&file.get("extenders"));
        let mut settings = Settings { profiles: profiles(&file), extenders, ..Settings::default() };
        for profile in &mut settings.profiles {
            profile.ignored_resources.extend(ignored.iter().cloned());
        }
        let (initial, max) = (file.get("podInitialBackoffSeconds"), file.get("podMaxBackoffSeconds"));
        settings.initial_backoff = initial.seconds(1).unwrap_or(settings.initial_backoff);
        settings.max_backoff = max.seconds(1).unwrap_or(settings.max_backoff);
        if settings.max_backoff < settings.initial_backoff {
            max.invalid("must be greater than or equal to podInitialBackoffSeconds");
        }
        let connection =
            file.get("clientConnection").object("kubeconfig acceptContentTypes contentType qps burst");
        warn_of_unused(&file, &connection);
        Self {
            settings,
            delays_cache: file.get("delayCacheUntilActive").boolean().unwrap_or(false),
            leader: leader::read(file.get("leaderElection")),
            kubeconfig: connection.get("kubeconfig").text().map(PathBuf::from),
            warnings: Vec::new(),
        }
    }
}

fn invalid(message: String) -> ConfigError {
    ConfigError::Invalid(vec![message])
}

fn only_document(bytes: &[u8]) -> Result<Value, ConfigError> {
    let text = input::decode(bytes)?;
    let (first, duplicates) = api::yaml::read(text.as_bytes())?;
    if let Some(duplicates) = duplicates {
        return Err(invalid(duplicates.replace("\n  ", " ")));
    }
    let documents = api::yaml::documents(&text)?;
    if documents.len() > 1 {
        return Err(invalid(format!("the file has {} YAML documents, not one", documents.len())));
    }
    if !first.is_object() {
        return Err(invalid(format!("the file does not begin with a {KIND}")));
    }
    Ok(first)
}

fn profiles(file: &Field<'_>) -> Vec<Profile> {
    let percentage = |parent: &Field<'_>| parent.get("percentageOfNodesToScore").integer(0..=100);
    let base = Profile { percentage_of_nodes: percentage(file).unwrap_or(0) as usize, ..Profile::default() };
    let entries = file.get("profiles").items();
    let (count, mut profiles) = (entries.len(), Vec::<Profile>::new());
    for entry in entries {
        let entry = entry.object("schedulerName percentageOfNodesToScore plugins pluginConfig");
        let (mut profile, name) = (base.clone(), entry.get("schedulerName"));
        if count > 1 || name.is_set() {
            profile.name = name.required_text().unwrap_or_default().to_owned();
        }
        if !profile.name.is_empty() && profiles.iter().any(|other| other.name == profile.name) {
            name.error(Cause::Duplicate, "");
        }
        profile.percentage_of_nodes = percentage(&entry).map_or(base.percentage_of_nodes, |own| own as usize);
        let enabled = plugins::apply(entry.get("plugins"), &mut profile);
        plugin_args::apply(&entry.get("pluginConfig"), &enabled, &mut profile);
        profiles.push(profile);
    }
    if profiles.is_empty() { vec![base] } else { profiles }
}

fn warn_of_unused(file: &Field<'_>, connection: &Field<'_>) {
    let unused = |field: Field<'_>, is_used: fn(&Field<'_>) -> bool, why: &str| {
        if is_used(&field) {
            field.no_effect(why);
        }
    };
    unused(
        file.get("parallelism"),
        |field| field.integer(1..=MAX).is_some(),
        "one thread filters and scores",
    );
    for name in ["enableProfiling", "enableContentionProfiling"] {
        unused(file.get(name), |field| field.boolean() == Some(true), "Go profiles are not served");
    }
    let unlimited = "requests are not rate-limited";
    unused(connection.get("qps"), |field| field.number().is_some_and(|qps| qps > 0.0), unlimited);
    unused(connection.get("burst"), |field| field.integer(0..=MAX).is_some_and(|burst| burst > 0), unlimited);
    for name in ["contentType", "acceptContentTypes"] {
        unused(connection.get(name), |field| field.text().is_some(), "--api-protocol chooses the encoding");
    }
}
