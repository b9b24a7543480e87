//! StorageVersionMigrations (KEP-4192): rewrites every object of a resource, so that it is stored in the current
//! version and under the current encryption key. Upstream: `SVMController`, `ResourceVersionController` and
//! `MigrationRunnerController`.
//!
//! Reads the migrations, and uncached the resource's CRD and objects. A key is a resource, with its group as the
//! namespace, so that the migrations of one resource take turns. Progress is kept in memory: after a restart a
//! migration begins again, and the API server skips the objects that need no change.

mod crd;
mod pass;
mod status;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::discovery::Discovery;
use client::{Cache, Client, Error, Key, Next, Object, Target, WorkQueue};
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::crd::Crd;
use self::pass::Pass;
use self::status::State;
use crate::calls::Api;
use crate::kinds::StorageVersionMigration;
use crate::object_meta::CachedObject;
use crate::setup::Setup;

const NAME: &str = "storage-version-migrator-controller";
const WORKERS: usize = 2;
/// How long all API servers get to learn a CRD's storage version, and to finish the writes that they began before.
/// Until then one of them could store a rewritten object in the old version again.
const CRD_PROPAGATION_TIME: Duration = Duration::from_secs(30);
/// How long a resource may be missing from discovery, as a new CRD's is, before its migration fails.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);
const REQUIRED_VERBS: [&str; 3] = ["update", "patch", "list"];

pub(super) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    let changed = queue.clone();
    let informer = StorageVersionMigration::informer(&setup.shared_client).on_change(move |change| {
        // The spec is immutable, and a sync for each of our own status updates would defeat the back-off.
        if change.old.is_none() || change.new.is_none() {
            changed.add(resource_of(change.object()));
        }
    });
    let migrator =
        Migrator { client: setup.client.clone(), migrations: informer.cache(), runs: Mutex::default() };

    let drain = setup.drain.clone();
    setup.when_synced(move || drop(informer.start(&drain)));
    setup.workers(NAME, WORKERS, &queue).sync_keys(|_, _| None, migrator, Migrator::sync);
}

fn resource_of(migration: &StorageVersionMigration) -> Key {
    Key::new(&migration.spec.resource.group, &migration.spec.resource.resource)
}

struct Migrator {
    client: Client,
    migrations: Cache<StorageVersionMigration>,
    /// By resource.
    runs: Mutex<HashMap<Key, Run>>,
}

/// One attempt at a migration. It ends if the CRD's spec changes, even if that changes back.
#[derive(Clone)]
struct Run {
    migration_uid: String,
    /// The CRD's UID and generation.
    crd: Option<(String, Option<i64>)>,
    started: Instant,
    pass: Option<Pass>,
}

impl Migrator {
    /// Takes one step of the resource's current migration.
    async fn sync(self: Arc<Self>, resource: Key) -> Result<Next, Error> {
        let crd = Crd::get(&self.client, &resource).await?;
        let Some(migration) = self.current(&resource) else {
            self.runs.lock().remove(&resource);
            if let Some(crd) = crd.filter(Crd::is_migrating) {
                crd.mark_failed(&self.client).await?;
            }
            return Ok(Next::Wait);
        };

        let mut run = self.resume(&resource, &migration, crd.as_ref());
        let state = self.step(&migration, crd.as_ref(), &mut run).await;
        let status = status::status(&migration, &state, run.pass.as_ref(), Timestamp::now());
        self.runs.lock().insert(resource, run);

        if status != migration.status {
            let updated = StorageVersionMigration { status, ..StorageVersionMigration::clone(&migration) };
            self.migrations.observe_owned(Api::new(&self.client).update_status(&updated).await?);
        }
        match state? {
            State::Running { wait } => Ok(Next::After(wait)),
            State::Succeeded | State::Failed(_) => Ok(Next::After(Duration::ZERO)),
        }
    }

    /// The migration of the resource that is running, or else the oldest that has not begun.
    fn current(&self, resource: &Key) -> Option<Arc<StorageVersionMigration>> {
        let mut open = self.migrations.list();
        open.retain(|migration| resource_of(migration) == *resource && !status::is_finished(migration));
        open.into_iter().min_by_key(|migration| {
            (!status::is_running(migration), migration.metadata.creation_timestamp.clone())
        })
    }

    /// The run so far, or a new one if the migration or the CRD is another.
    fn resume(&self, resource: &Key, migration: &StorageVersionMigration, crd: Option<&Crd>) -> Run {
        let crd = crd.map(Crd::spec_version);
        let known = self.runs.lock().remove(resource);
        known.filter(|run| run.migration_uid == migration.uid() && run.crd == crd).unwrap_or_else(|| Run {
            migration_uid: migration.uid().to_owned(),
            crd,
            started: Instant::now(),
            pass: None,
        })
    }

    /// Waits, rewrites one page, or concludes. After an error the same step is taken again.
    async fn step(
        &self,
        migration: &StorageVersionMigration,
        crd: Option<&Crd>,
        run: &mut Run,
    ) -> Result<State, Error> {
        if let Some(pass) = run.pass.as_ref().filter(|pass| pass.is_complete) {
            if let Some(failure) = pass.failure() {
                return Ok(State::Failed(failure));
            }
            // This CRD was read after the last object was rewritten, and has the spec that the run began with.
            if let Some(crd) = crd {
                crd.prune_stored_versions(&self.client).await?;
            }
            return Ok(State::Succeeded);
        }

        if let Some(crd) = crd {
            crd.mark_running(&self.client, migration.name()).await?;
            let wait = CRD_PROPAGATION_TIME.saturating_sub(run.started.elapsed());
            if crd.has_old_versions() && !wait.is_zero() {
                return Ok(State::Running { wait });
            }
        }

        let Some(pass) = &mut run.pass else {
            return match self.discover(&resource_of(migration), crd).await? {
                Lookup::Found(target) => {
                    run.pass = Some(Pass::new(target));
                    Ok(State::Running { wait: Duration::ZERO })
                }
                Lookup::Missing if run.started.elapsed() < DISCOVERY_TIMEOUT => {
                    Ok(State::Running { wait: DISCOVERY_INTERVAL })
                }
                Lookup::Missing => Ok(State::Failed("resource does not exist in discovery".to_owned())),
                Lookup::ReadOnly => {
                    Ok(State::Failed(format!("resource does not support {}", REQUIRED_VERBS.join(", "))))
                }
            };
        };

        // The client may have moved to another API server since the last page.
        if let Some(crd) = crd {
            crd.confirm_storage_version(&self.client, &pass.target).await?;
        }
        pass.rewrite_page(&self.client).await?;
        Ok(State::Running { wait: Duration::ZERO })
    }

    /// Finds the resource, in its storage version if that is served: a conversion could lose fields.
    async fn discover(&self, resource: &Key, crd: Option<&Crd>) -> Result<Lookup, Error> {
        let discovery = Discovery::read(&self.client).await?;
        let versions = discovery
            .resources
            .iter()
            .filter(|found| found.api.group == resource.namespace && found.api.plural == resource.name);
        let best =
            versions.min_by_key(|found| crd.is_some_and(|crd| crd.storage_version() != found.api.version));

        Ok(match best {
            None => Lookup::Missing,
            Some(found) if REQUIRED_VERBS.iter().all(|verb| found.verbs.iter().any(|has| has == verb)) => {
                Lookup::Found(found.target())
            }
            Some(_) => Lookup::ReadOnly,
        })
    }
}

/// What discovery says about a resource.
enum Lookup {
    Found(Target),
    Missing,
    ReadOnly,
}
