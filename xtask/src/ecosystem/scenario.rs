//! The scenarios. Each is a directory with pinned packages and a `run` script.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::packages;
use crate::lab::Lab;

const DIRECTORY: &str = "xtask/ecosystem";
const DIAGNOSE_TIMEOUT: &str = "3m";

/// A use of third-party software; see docs/reference/ecosystem.md.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum Scenario {
    /// The JavaScript client's requests, informer and streams.
    Javascript,
    /// An OpenTofu apply, change and destroy, with no drift.
    Opentofu,
    /// An Argo CD sync from Git, with self-healing and pruning.
    Argocd,
    /// A computation on a cluster of the Dask operator.
    Dask,
    /// A JupyterHub session whose files survive a respawn.
    Jupyterhub,
    /// The commands of docs/workloads/data-science.md.
    Guide,
    /// The commands of docs/workloads/model-serving.md, with a real model.
    Model,
    /// PostgreSQL and SQLite restore from scheduled backups under load: ten archives, and ten with restic.
    Consistency,
    /// A Spark job in cluster mode.
    Spark,
    /// PostgreSQL takes writes while its node is drained and removed.
    Postgres,
    /// The commands of docs/workloads/replicated-volumes.md: PostgreSQL on CephFS survives its host.
    Ceph,
}

impl Scenario {
    /// The name on the command line, and of the directory.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Javascript => "javascript",
            Self::Opentofu => "opentofu",
            Self::Argocd => "argocd",
            Self::Dask => "dask",
            Self::Jupyterhub => "jupyterhub",
            Self::Guide => "guide",
            Self::Model => "model",
            Self::Consistency => "consistency",
            Self::Spark => "spark",
            Self::Postgres => "postgres",
            Self::Ceph => "ceph",
        }
    }

    /// Installs the scenario's packages below `cache`, and returns their prefix.
    pub(super) fn install(self, root: &Path, cache: &Path) -> Result<PathBuf> {
        if self == Self::Consistency {
            crate::debian::install(root, &["e2fsprogs", "postgresql-15", "python3", "restic", "sqlite3"])?;
        }
        if self == Self::Postgres {
            crate::debian::install(root, &["e2fsprogs", "postgresql-15", "python3", "rsync"])?;
        }
        if self == Self::Ceph {
            crate::debian::install(root, &["postgresql-15", "procps", "python3"])?;
            crate::debian::unpack_listed(root, "ceph", &self.directory(root).join("packages.txt"))?;
        }
        // JupyterHub's packages include all that the guide needs.
        let owner = if self == Self::Guide { Self::Jupyterhub } else { self };
        let prefix = cache.join(owner.name());
        packages::install(&owner.directory(root), &prefix)
            .with_context(|| format!("cannot install the packages of {}", self.name()))?;
        Ok(prefix)
    }

    /// Runs the `run` script.
    pub(super) fn run(self, root: &Path, lab: &Lab, prefix: &Path) -> Result<()> {
        lab.run_script(&self.directory(root).join("run"), prefix)
    }

    /// Prints the cluster's state and the ends of its logs, and saves the whole logs in `logs`.
    pub(super) fn diagnose(self, root: &Path, lab: &Lab, prefix: &Path, logs: &Path) -> Result<()> {
        let mut command = lab.command("timeout", prefix)?;
        command.arg(DIAGNOSE_TIMEOUT).arg(root.join(DIRECTORY).join("diagnose")).arg(logs);
        command.status().with_context(|| format!("cannot collect the logs of {}", self.name())).map(drop)
    }

    fn directory(self, root: &Path) -> PathBuf {
        root.join(DIRECTORY).join(self.name())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_page_lists_the_pinned_versions() {
        let root = Path::new(&std::env::var("CARGO_MANIFEST_DIR").unwrap()).join("..");
        let page = fs::read_to_string(root.join("docs/reference/ecosystem.md")).unwrap();
        for scenario in Scenario::value_variants() {
            let start = format!("| `{}` |", scenario.name());
            let row = page.lines().find(|line| line.starts_with(&start)).expect(&start);
            let read = |file| fs::read_to_string(scenario.directory(&root).join(file)).unwrap_or_default();
            assert!(
                read("conda.txt").lines().all(|pin| pin.contains('=')),
                "{start} has an unpinned package"
            );
            let pins = read("conda.txt") + &read("requirements.in");
            let pinned = pins.lines().filter_map(|pin| Some(pin.rsplit_once('=')?.1));
            let npm: serde_json::Value = serde_json::from_str(&read("package.json")).unwrap_or_default();
            let npm = npm["dependencies"].as_object().into_iter().flatten();
            for version in pinned.chain(npm.filter_map(|(_, version)| version.as_str())) {
                assert!(row.contains(version), "{version} is missing in {row}");
            }
        }
    }
}
