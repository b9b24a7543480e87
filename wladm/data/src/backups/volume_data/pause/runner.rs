//! Runs hooks on their pod's node. A post hook is recorded on disk before its pre hook starts, so it runs after a
//! crash of the backup, the agent or the host.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};
use wladm_host::files;
use wladm_host::format::Format;
use wladm_host::machine::ETC;
use wladm_host::node::host::Host;
use wladm_host::node::runtime::exec::{Exec, Exit, Presence};
use wladm_host::task::HostWatch;

use super::Problem;
use super::freeze::Thawing;
use crate::volumes::transfer::backup_requests::{Hook, PodHooks};

const DIRECTORY: &str = "post-hooks";
const FORMAT: Format = Format { name: "post hook", version: 1 };
/// After a reboot, an application may need a while before its hook can succeed.
const MAX_POST_ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_secs(10);
const LOCK_INTERVAL: Duration = Duration::from_millis(200);

/// The UIDs of the pods that have a [`PodLock`].
static LOCKED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static RECORDED: Notify = Notify::const_new();

/// A node's container runtime, and its records of post hooks.
#[derive(Clone)]
pub(super) struct Runner<R> {
    runtime: R,
    directory: PathBuf,
}

/// Pods between their pre and post hooks. If it is dropped, [`run_pending`] runs the post hooks.
pub(super) struct Paused {
    /// The UIDs of those whose post hooks are due, in the order of their pre hooks.
    due: Vec<String>,
    _lock: PodLock,
}

/// A post hook that has yet to succeed, in the file `POD-UID.json`.
#[derive(Serialize, Deserialize)]
struct Record {
    pod: String,
    hook: Hook,
    failures: u32,
}

/// The right to run the hooks of some pods, so that one backup's post hook does not undo another's pre hook.
struct PodLock(Vec<String>);

/// Runs the post hooks that no backup attends to, each until it succeeds, its pod is gone or it has failed too often.
pub(crate) async fn run_pending(current: HostWatch) -> Result<()> {
    let mut running = JoinSet::new();
    loop {
        let runner = Runner::of(&current.borrow());
        let pending = runner.pending();
        if pending.is_empty() {
            RECORDED.notified().await;
        }

        for uid in pending {
            let Some(lock) = PodLock::try_acquire(std::slice::from_ref(&uid)) else { continue };
            let runner = runner.clone();
            running.spawn(async move {
                let _lock = lock;
                if let Err(problem) = runner.post(&uid).await {
                    debug!("{}", problem.reason);
                }
            });
        }

        sleep(RETRY_DELAY).await;
        while running.try_join_next().is_some() {}
    }
}

impl Runner<Thawing<Host>> {
    pub(super) fn of(host: &Host) -> Self {
        Self { runtime: Thawing::of(host), directory: host.path(ETC).join(DIRECTORY) }
    }
}

impl<R: Exec> Runner<R> {
    /// Waits for other backups of the pods, and runs the pre hooks, all within `limit`. A failure of one pod's hook
    /// does not keep the others from running. The post hooks get `post_limit` together.
    pub(super) async fn pause(
        &self,
        pods: &[PodHooks],
        limit: Duration,
        post_limit: Duration,
    ) -> Result<(Paused, Vec<Problem>)> {
        let deadline = Instant::now() + limit;
        let uids = Vec::from_iter(pods.iter().map(|hooks| hooks.uid.clone()));
        ensure!(uids.iter().all(|uid| !uid.contains(['/', '.'])), "a pod's UID is invalid");
        let mut paused = Paused { due: Vec::new(), _lock: PodLock::acquire(&uids, deadline).await? };

        let share = post_limit / u32::try_from(pods.len())?.max(1);
        let mut problems = Vec::new();
        for hooks in pods {
            problems.extend(self.pre(hooks, deadline, share, &mut paused).await.err());
        }
        Ok((paused, problems))
    }

    /// Runs the post hooks, also of pods whose pre hooks have failed.
    pub(super) async fn resume(&self, paused: Paused) -> Vec<Problem> {
        let mut problems = Vec::new();
        for uid in paused.due.iter().rev() {
            problems.extend(self.post(uid).await.err());
        }
        problems
    }

    async fn pre(
        &self,
        hooks: &PodHooks,
        deadline: Instant,
        post_limit: Duration,
        paused: &mut Paused,
    ) -> Result<(), Problem> {
        let PodHooks { pod, uid, pre, post } = hooks;
        let skipped = |error: anyhow::Error| error.context(format!("the hooks of the pod {pod} did not run"));

        // An earlier backup's post hook must not run in the middle of this copy.
        self.post(uid).await?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(skipped(anyhow!("the namespace's time for hooks is used up")).into());
        }

        if let Some(hook) = post {
            let hook = Hook { timeout: hook.timeout.min(post_limit), ..hook.clone() };
            self.write(uid, &Record { pod: pod.clone(), hook, failures: 0 }).map_err(skipped)?;
            paused.due.push(uid.clone());
            RECORDED.notify_one();
        }

        let Some(hook) = pre else { return Ok(()) };
        let exit = match self.runtime.find(uid, &hook.container).await.map_err(skipped)? {
            Presence::Running { id } => {
                self.runtime.exec(&id, &hook.command, hook.timeout.min(remaining)).await
            }
            Presence::NotRunning | Presence::PodGone => Err(not_running(hook)),
        };
        judge("pre", pod, exit)
    }

    /// Runs the recorded post hook of a pod, if it has one. The caller holds the pod's lock.
    async fn post(&self, uid: &str) -> Result<(), Problem> {
        let path = self.path(uid);
        let mut record: Record = match FORMAT.read(&path) {
            Ok(Some(record)) => record,
            Ok(None) => return Ok(()),
            Err(error) => {
                warn!("cannot run a post hook: {error:#}");
                if self.runtime.find(uid, "").await? == Presence::PodGone {
                    files::remove(&path)?;
                }
                return Err(error.into());
            }
        };

        // The time without a container counts as no attempt.
        let Record { pod, hook, .. } = &record;
        let id = match self.runtime.find(uid, &hook.container).await {
            Ok(Presence::Running { id }) => id,
            Ok(Presence::PodGone) => {
                files::remove(&path)?;
                return judge("post", pod, Err(anyhow!("the pod is gone")));
            }
            Ok(Presence::NotRunning) => return judge("post", pod, Err(not_running(hook))),
            Err(error) => return judge("post", pod, Err(error)),
        };

        let result = judge("post", pod, self.runtime.exec(&id, &hook.command, hook.timeout).await);
        if let Err(problem) = &result {
            record.failures = record.failures.saturating_add(1);
            warn!(attempt = record.failures, of = MAX_POST_ATTEMPTS, "{}", problem.reason);
        }
        if result.is_ok() || record.failures >= MAX_POST_ATTEMPTS {
            files::remove(&path)?;
        } else {
            self.write(uid, &record)?;
        }
        result
    }

    /// The UIDs of the pods that have a record.
    fn pending(&self) -> Vec<String> {
        let names = files::entries(&self.directory).into_iter().map(|(name, _)| name);
        let uids = names.filter_map(|name| Some(name.strip_suffix(".json")?.to_owned()));
        uids.filter(|uid| !uid.contains('.')).collect()
    }

    fn write(&self, uid: &str, record: &Record) -> Result<()> {
        files::write_secret(&self.path(uid), FORMAT.encode(record)?).map(drop)
    }

    fn path(&self, uid: &str) -> PathBuf {
        self.directory.join(format!("{uid}.json"))
    }
}

impl PodLock {
    async fn acquire(uids: &[String], deadline: Instant) -> Result<Self> {
        loop {
            match Self::try_acquire(uids) {
                Some(lock) => return Ok(lock),
                None if Instant::now() >= deadline => bail!("another backup is running them"),
                None => sleep(LOCK_INTERVAL).await,
            }
        }
    }

    /// Takes all or none, so that two backups cannot wait for each other.
    fn try_acquire(uids: &[String]) -> Option<Self> {
        let mut locked = locked();
        uids.iter().all(|uid| !locked.contains(uid)).then(|| {
            locked.extend(uids.iter().cloned());
            Self(uids.to_vec())
        })
    }
}

impl Drop for PodLock {
    fn drop(&mut self) {
        locked().retain(|uid| !self.0.contains(uid));
    }
}

fn locked() -> MutexGuard<'static, BTreeSet<String>> {
    LOCKED.lock().unwrap_or_else(PoisonError::into_inner)
}

fn not_running(hook: &Hook) -> anyhow::Error {
    anyhow!("its container {} is not running", hook.container)
}

fn judge(phase: &str, pod: &str, exit: Result<Exit>) -> Result<(), Problem> {
    let failed = format!("the {phase} hook of the pod {pod} failed");
    let Exit { code, stderr } = exit.map_err(|error| error.context(failed.clone()))?;
    if code != 0 {
        return Err(Problem { reason: format!("{failed} with exit code {code}"), stderr });
    }

    info!(pod, phase, "ran a backup hook");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const LIMIT: Duration = Duration::from_mins(15);

    /// A container whose commands succeed, except `fail` and `hang`.
    #[derive(Clone)]
    struct Fake {
        presence: Arc<Mutex<Presence>>,
        commands: Arc<Mutex<Vec<String>>>,
    }

    impl Exec for Fake {
        async fn find(&self, _: &str, _: &str) -> Result<Presence> {
            Ok(self.presence.lock().unwrap().clone())
        }

        async fn exec(&self, _: &str, command: &[String], limit: Duration) -> Result<Exit> {
            self.commands.lock().unwrap().push(command.join(" "));
            if command == ["hang"] {
                sleep(limit).await;
                bail!("it timed out");
            }
            Ok(Exit { code: i32::from(command == ["fail"]), stderr: "hunter2".to_owned() })
        }
    }

    impl Runner<Fake> {
        fn fake(directory: &tempfile::TempDir) -> Self {
            let runtime = Fake { presence: Arc::new(running().into()), commands: Arc::default() };
            Self { runtime, directory: directory.path().join(DIRECTORY) }
        }

        fn commands(&self) -> String {
            self.runtime.commands.lock().unwrap().join(", ")
        }

        fn set(&self, presence: Presence) {
            *self.runtime.presence.lock().unwrap() = presence;
        }
    }

    fn running() -> Presence {
        Presence::Running { id: "c".to_owned() }
    }

    /// Locks are global, so each test has UIDs of its own.
    fn hooks(uid: &str, pre: &str, post: &str) -> PodHooks {
        let [pre, post] = [pre, post].map(|binary| {
            Some(Hook {
                container: "db".to_owned(),
                command: vec![binary.to_owned()],
                timeout: Duration::MAX,
            })
        });
        PodHooks { pod: format!("shop/{uid}"), uid: uid.to_owned(), pre, post }
    }

    #[tokio::test(start_paused = true)]
    async fn post_hooks_follow_failed_pre_hooks_and_all_end_within_their_limits() {
        let directory = tempfile::tempdir().unwrap();
        let runner = Runner::fake(&directory);
        let pods = [hooks("a1", "fail", "thaw"), hooks("a2", "hang", "hang"), hooks("a3", "late", "never")];
        let started = Instant::now();

        let (paused, problems) = runner.pause(&pods, LIMIT, LIMIT).await.unwrap();
        let reasons = Vec::from_iter(problems.iter().map(|problem| problem.reason.as_str()));
        assert_eq!(
            reasons,
            [
                "the pre hook of the pod shop/a1 failed with exit code 1",
                "the pre hook of the pod shop/a2 failed: it timed out",
                "the hooks of the pod shop/a3 did not run: the namespace's time for hooks is used up",
            ]
        );

        assert_eq!(runner.resume(paused).await.len(), 1);
        assert_eq!(runner.commands(), "fail, hang, hang, thaw");
        assert_eq!(started.elapsed(), LIMIT + LIMIT / 3);
    }

    #[tokio::test(start_paused = true)]
    async fn two_backups_of_one_pod_take_turns() {
        let directory = tempfile::tempdir().unwrap();
        let runner = Runner::fake(&directory);
        let pods = [hooks("b", "freeze", "thaw")];
        let back_up = async |limit| {
            let (paused, _) = runner.pause(&pods, limit, LIMIT).await.ok()?;
            sleep(Duration::from_mins(5)).await;
            Some(runner.resume(paused).await.len())
        };

        let results = tokio::join!(back_up(LIMIT), back_up(LIMIT), back_up(Duration::from_mins(1)));
        assert_eq!(results, (Some(0), Some(0), None));
        assert_eq!(runner.commands(), "freeze, thaw, freeze, thaw");
    }

    #[tokio::test]
    async fn after_a_crash_the_post_hook_waits_for_its_container_and_precedes_the_next_pre_hook() {
        let directory = tempfile::tempdir().unwrap();
        let runner = Runner::fake(&directory);
        let pods = [hooks("c", "freeze", "thaw")];
        drop(runner.pause(&pods, LIMIT, LIMIT).await.unwrap());

        runner.set(Presence::NotRunning);
        for _ in 0..=MAX_POST_ATTEMPTS {
            runner.post("c").await.unwrap_err();
        }
        assert_eq!(runner.pending(), ["c"]);

        runner.set(running());
        drop(runner.pause(&pods, LIMIT, LIMIT).await.unwrap());
        assert_eq!(runner.commands(), "freeze, thaw, freeze");

        runner.set(Presence::PodGone);
        runner.post("c").await.unwrap_err();
        assert_eq!((runner.pending().len(), runner.commands().as_str()), (0, "freeze, thaw, freeze"));
    }

    #[tokio::test]
    async fn a_failing_post_hook_is_given_up() {
        let directory = tempfile::tempdir().unwrap();
        let runner = Runner::fake(&directory);
        drop(runner.pause(&[hooks("d", "freeze", "fail")], LIMIT, LIMIT).await.unwrap());

        for _ in 0..MAX_POST_ATTEMPTS {
            runner.post("d").await.unwrap_err();
        }
        assert!(runner.pending().is_empty());
    }

    #[tokio::test]
    async fn no_pre_hook_runs_unless_its_post_hook_is_on_disk() {
        let directory = tempfile::tempdir().unwrap();
        let runner = Runner::fake(&directory);
        std::os::unix::fs::symlink("missing", &runner.directory).unwrap();

        let (_, problems) = runner.pause(&[hooks("e", "freeze", "thaw")], LIMIT, LIMIT).await.unwrap();
        assert_eq!((problems.len(), runner.commands().as_str()), (1, ""));
    }

    #[tokio::test]
    async fn a_record_of_format_version_1_runs_and_a_damaged_one_goes_with_its_pod() {
        let directory = tempfile::tempdir().unwrap();
        let runner = Runner::fake(&directory);
        let record = include_bytes!("../../../../../testdata/post-hook-v1.json");
        files::write_secret(&runner.path("f1"), record).unwrap();
        files::write_secret(&runner.path("f2"), &record[..40]).unwrap();

        runner.post("f1").await.unwrap();
        assert!(runner.post("f2").await.unwrap_err().reason.contains("is damaged"));
        assert_eq!(
            (runner.commands().as_str(), runner.pending()),
            ("sh -c kill -CONT -1", vec!["f2".to_owned()])
        );

        runner.set(Presence::PodGone);
        runner.post("f2").await.unwrap_err();
        assert!(runner.pending().is_empty());
    }
}
