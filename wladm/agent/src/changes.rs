//! Notifies the agent's tasks when installed binaries or wladm's files may have changed, so that they need not poll.
//! They share one inotify instance, because a user has only 128 by default, for all nodes of a lab.

use std::path::{Path, PathBuf};
use std::time::Duration;

use process::Drain;
use process::inotify::{Events, Inotify};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;
use wladm_host::machine::ETC;
use wladm_host::node::runtime::installed;

/// The least time between two notifications, and their interval without inotify.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// For what inotify does not report, such as a mount.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
const EVENTS: Events =
    Events::IN_CREATE.union(Events::IN_DELETE).union(Events::IN_MOVE).union(Events::IN_CLOSE_WRITE);

/// Starts the task.
pub(crate) fn spawn(drain: &Drain) -> watch::Receiver<()> {
    let (notify, changes) = watch::channel(());
    let own = || crate::addons::DIRECTORIES.into_iter().chain([ETC]).map(PathBuf::from);
    drain.spawn_until_drain("changes", run(notify, move || own().chain(installed::directories()).collect()));
    changes
}

async fn run(notify: watch::Sender<()>, directories: impl Fn() -> Vec<PathBuf>) {
    let inotify =
        Inotify::new(EVENTS).inspect_err(|error| warn!(%error, "cannot use inotify; polling instead"));
    loop {
        // Each time, since a directory may have been created. Until then, its nearest ancestor stands for it.
        let watching = inotify.as_ref().ok().filter(|inotify| {
            let watch = |directory: &Path| directory.ancestors().any(|one| inotify.watch(one).is_ok());
            directories().iter().all(|directory| watch(directory))
        });
        notify.send_replace(());
        sleep(MIN_INTERVAL).await;
        if let Some(inotify) = watching {
            // After an error, too, the tasks look for themselves.
            let _ = timeout(RESYNC_INTERVAL, inotify.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_file_in_a_directory_that_appears_later_is_noticed() {
        let root = tempfile::tempdir().unwrap();
        let (directory, (notify, mut changes)) = (root.path().join("toolkit"), watch::channel(()));
        let observe = async {
            changes.changed().await.unwrap();
            std::fs::create_dir(&directory).unwrap();
            changes.changed().await.unwrap();
            std::fs::write(directory.join("runtime"), "").unwrap();
            changes.changed().await.unwrap();
        };
        tokio::select! {
            () = run(notify, || vec![directory.clone()]) => unreachable!(),
            observed = timeout(RESYNC_INTERVAL, observe) => observed.unwrap(),
        }
    }
}
