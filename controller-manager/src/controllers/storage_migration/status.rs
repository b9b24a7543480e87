//! The conditions of a StorageVersionMigration, with upstream's reasons and messages.

use std::time::Duration;

use client::Error;
use jiff::Timestamp;
use k8s_openapi::api::storagemigration::v1beta1::StorageVersionMigrationStatus;

use super::pass::Pass;
use crate::conditions;
use crate::kinds::StorageVersionMigration;

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
/// A webhook chooses the text of its error, and the API limits a condition's message.
const MAX_MESSAGE_CHARACTERS: usize = 2_000;

/// Where a migration stands after a step.
pub(super) enum State {
    Running {
        /// The time until the next step.
        wait: Duration,
    },
    Succeeded,
    Failed(String),
}

pub(super) fn is_running(migration: &StorageVersionMigration) -> bool {
    holds(migration, RUNNING)
}

pub(super) fn is_finished(migration: &StorageVersionMigration) -> bool {
    holds(migration, SUCCEEDED) || holds(migration, FAILED)
}

pub(super) fn status(
    migration: &StorageVersionMigration,
    state: &Result<State, Error>,
    pass: Option<&Pass>,
    now: Timestamp,
) -> StorageVersionMigrationStatus {
    let mut status = migration.status.clone();
    // The field is immutable once it is set.
    if status.resource_version.as_ref().is_none_or(String::is_empty) {
        status.resource_version = pass.and_then(|pass| pass.first_version).map(|version| version.to_string());
    }

    let mut set = |kind: &str, holds: bool, reason: &str, message: &str| {
        let message = format!("{message:.MAX_MESSAGE_CHARACTERS$}");
        conditions::set(&mut status.conditions, conditions::new(kind, holds, reason, &message, now));
    };
    let progress = match pass.map_or(0, |pass| pass.rewritten) {
        0 => "The migration is running".to_owned(),
        count => format!("The migration is running, {count} objects verified migrated"),
    };
    match state {
        Ok(State::Running { .. }) => set(RUNNING, true, "MigrationRunning", &progress),
        Err(error) => {
            set(RUNNING, true, "MigrationRunning", &format!("{progress}; transient error: {error}"))
        }
        Ok(State::Succeeded) => {
            set(RUNNING, false, "MigrationCompleted", "Migration completed");
            set(SUCCEEDED, true, "StorageVersionMigrationSucceeded", "Migration completed");
        }
        Ok(State::Failed(message)) => {
            set(RUNNING, false, "MigrationCompleted", "Migration completed");
            set(FAILED, true, "StorageVersionMigrationFailed", message);
        }
    }
    status
}

fn holds(migration: &StorageVersionMigration, kind: &str) -> bool {
    conditions::find(&migration.status.conditions, kind).is_some_and(|condition| condition.status == "True")
}
