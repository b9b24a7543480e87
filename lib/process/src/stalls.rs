//! Contains work on one object that never returns, such as an endless loop in a scheduler plugin or an event handler.
//!
//! A thread cannot be interrupted, and a stalled one may hold locks. So a monitor thread replaces the process with a
//! fresh image of itself, which skips that object. A plain restart would meet the object again, in a crash loop.
//! Upstream has no counterpart.

use std::collections::HashMap;
use std::fmt::Debug;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Once, OnceLock, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::IntCounter;
use thiserror::Error;
use tracing::{error, warn};

use crate::panics::{Panicked, contain};

/// The CPU time after which work has stalled. Wall time would also blame an object for a starved or suspended host.
const MAX_CPU_TIME: Duration = Duration::from_secs(30);
/// How long after the start of the process its quarantine holds.
const QUARANTINE_TIME: Duration = Duration::from_secs(3600);
/// Past this many objects, the oldest leaves the quarantine.
const MAX_QUARANTINED: usize = 1024;
/// Passes the quarantine to the next image of the process: digests in hexadecimal, separated by commas.
const QUARANTINE_VARIABLE: &str = "WINDLASS_QUARANTINE";
/// The unit of the times in `/proc/PID/stat`.
const CLOCK_TICK: Duration = Duration::from_millis(10);
const IDLE: u64 = 0;

static POLICY: OnceLock<Policy> = OnceLock::new();
static THREADS: Mutex<Vec<Weak<ThreadState>>> = Mutex::new(Vec::new());
static SKIPPED: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Times that an object was skipped because earlier work on it never returned.";
    crate::series::counters("windlass_quarantine_skips_total", help, &[]).with_label_values::<&str>(&[])
});

thread_local! {
    static THREAD: Arc<ThreadState> = ThreadState::register();
}

/// Why the work on an object has no result.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum ObjectFailure {
    /// The work panicked.
    #[error(transparent)]
    Panicked(#[from] Panicked),
    /// The work was not run, because it stalled before.
    #[error("internal error: earlier work on this object never returned; it is in quarantine")]
    Quarantined,
}

/// Runs the work on one object, as [`contain`] does, and after [`quarantine_stalls`] also contains work that never
/// returns. `object` must hash alike after a restart, and appears in the log.
pub fn contain_object<T>(object: &(impl Hash + Debug), work: impl FnOnce() -> T) -> Result<T, ObjectFailure> {
    let Some(policy) = POLICY.get() else { return Ok(contain(work)?) };
    let outer = policy.enter(digest(object), object)?;
    let result = contain(work);
    switch_to(outer);
    Ok(result?)
}

/// Applies [`contain_object`] to each poll of a future.
pub fn contained_object<F: Future>(
    object: impl Hash + Debug,
    work: F,
) -> impl Future<Output = Result<F::Output, ObjectFailure>> {
    let mut work = Box::pin(work);
    poll_fn(move |context| match contain_object(&object, || work.as_mut().poll(context)) {
        Ok(poll) => poll.map(Ok),
        Err(failure) => Poll::Ready(Err(failure)),
    })
}

/// Turns stall detection on, for a daemon that can be started again with the same arguments at any time.
pub fn quarantine_stalls() {
    enable(MAX_CPU_TIME);
}

fn enable(max_cpu_time: Duration) {
    LazyLock::force(&SKIPPED);
    let inherited = std::env::var(QUARANTINE_VARIABLE).unwrap_or_default();
    let quarantined = inherited.split(',').filter_map(|text| u64::from_str_radix(text, 16).ok()).collect();
    POLICY.get_or_init(|| Policy { max_cpu_time, quarantined, started: Instant::now() });
}

struct Policy {
    max_cpu_time: Duration,
    quarantined: Vec<u64>,
    started: Instant,
}

/// Sets the object that this thread works on, and returns the previous one.
fn switch_to(object: u64) -> u64 {
    THREAD.with(|thread| {
        thread.switches.fetch_add(1, Ordering::SeqCst);
        thread.object.swap(object, Ordering::SeqCst)
    })
}

impl Policy {
    fn enter(&self, digest: u64, object: &dyn Debug) -> Result<u64, ObjectFailure> {
        if self.quarantine().contains(&digest) {
            SKIPPED.inc();
            warn!(?object, "skipping a quarantined object");
            return Err(ObjectFailure::Quarantined);
        }
        Ok(switch_to(digest))
    }

    fn quarantine(&self) -> &[u64] {
        let has_expired = !self.quarantined.is_empty() && self.started.elapsed() > QUARANTINE_TIME;
        if has_expired { &[] } else { &self.quarantined }
    }

    fn monitor(&self) {
        // By thread: the switch count of its current work, and its CPU time when that work was first seen.
        let mut seen: HashMap<PathBuf, (u64, Duration)> = HashMap::new();
        loop {
            std::thread::sleep(self.max_cpu_time / 6);
            let threads: Vec<_> = THREADS.lock().iter().filter_map(Weak::upgrade).collect();
            let before = std::mem::take(&mut seen);
            for thread in threads {
                let Some((object, switches, now)) = thread.sample() else { continue };
                let since = before.get(&thread.stat).filter(|(earlier, _)| *earlier == switches);
                let since = since.map_or(now, |(_, since)| *since);
                if now.saturating_sub(since) >= self.max_cpu_time {
                    self.restart_without(object);
                }
                seen.insert(thread.stat.clone(), (switches, since));
            }
        }
    }

    fn restart_without(&self, object: u64) -> ! {
        error!(limit = ?self.max_cpu_time, "work on one object has stalled; restarting with it in quarantine");
        let digests = std::iter::once(&object).chain(self.quarantine()).take(MAX_QUARANTINED);
        let digests = digests.map(|digest| format!("{digest:x}")).collect::<Vec<_>>().join(",");
        // The link also reaches a binary that an upgrade has removed, but would change the name of the process.
        for binary in std::env::current_exe().into_iter().chain([PathBuf::from("/proc/self/exe")]) {
            let mut arguments = std::env::args_os();
            let mut command = Command::new(&binary);
            command.arg0(arguments.next().unwrap_or_default()).args(arguments);
            let error = command.env(QUARANTINE_VARIABLE, &digests).exec();
            error!(%error, binary = %binary.display(), "cannot restart");
        }
        std::process::exit(1)
    }
}

/// What one thread is working on, for the monitor to read.
struct ThreadState {
    /// The digest of the object, or [`IDLE`].
    object: AtomicU64,
    /// How often `object` was set, which tells one long call from many short ones.
    switches: AtomicU64,
    /// The thread's `stat` file in /proc.
    stat: PathBuf,
}

impl ThreadState {
    /// The first call starts the monitor, so a daemon that never calls [`contain_object`] has none.
    fn register() -> Arc<Self> {
        static MONITOR: Once = Once::new();
        MONITOR.call_once(|| {
            let monitor = || POLICY.wait().monitor();
            if let Err(error) = std::thread::Builder::new().name("stall-monitor".to_owned()).spawn(monitor) {
                warn!(%error, "cannot start the stall monitor");
            }
        });
        let task = std::fs::read_link("/proc/thread-self").unwrap_or_default();
        let stat = Path::new("/proc").join(task).join("stat");
        let state = Arc::new(Self { object: IDLE.into(), switches: 0.into(), stat });
        let mut threads = THREADS.lock();
        threads.retain(|thread| thread.strong_count() > 0);
        threads.push(Arc::downgrade(&state));
        state
    }

    /// The object, the switch count and the thread's CPU time; `None` while the thread is idle.
    fn sample(&self) -> Option<(u64, u64, Duration)> {
        let object = Some(self.object.load(Ordering::SeqCst)).filter(|object| *object != IDLE)?;
        let cpu_time = cpu_time(&std::fs::read_to_string(&self.stat).ok()?)?;
        // Read last: if the count is that of an earlier sample, the object and the time belong to that call.
        Some((object, self.switches.load(Ordering::SeqCst), cpu_time))
    }
}

/// The sum of `utime` and `stime`, fields 14 and 15 of proc_pid_stat(5). Field 2 may contain spaces and parentheses.
fn cpu_time(stat: &str) -> Option<Duration> {
    let (_, from_third) = stat.rsplit_once(')')?;
    let mut ticks = from_third.split_whitespace().skip(11).map(|field| field.parse::<u32>().ok());
    Some(CLOCK_TICK * ticks.next()?? + CLOCK_TICK * ticks.next()??)
}

/// SipHash, so that a tenant cannot choose a name with the digest of another's object.
fn digest(object: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    object.hash(&mut hasher);
    hasher.finish().max(IDLE + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHILD: &str = "WINDLASS_TEST_STALLS";
    const LIMIT: Duration = Duration::from_millis(200);

    fn own_cpu_time() -> Duration {
        cpu_time(&std::fs::read_to_string("/proc/thread-self/stat").unwrap()).unwrap()
    }

    fn work_through_objects() {
        enable(LIMIT);
        for name in ["first", "endless", "second", "also endless", "third"] {
            let work = || {
                while name.ends_with("endless") {
                    std::hint::spin_loop();
                }
            };
            let result = contain_object(&("outer", name), || contain_object(&name, work));
            println!("\nresult {name} {:?}", result.unwrap());
        }
        // Neither waiting nor many short calls for one object are a stall.
        println!("result waiting {:?}", contain_object(&"waiting", || std::thread::sleep(3 * LIMIT)));
        let started = own_cpu_time();
        while contain_object(&"busy", own_cpu_time).unwrap() < started + 3 * LIMIT {}
        println!("result skipped {}", SKIPPED.get());
    }

    #[test]
    fn endless_work_costs_its_object_alone() {
        if std::env::var_os(CHILD).is_some() {
            return work_through_objects();
        }
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "stalls::tests::endless_work_costs_its_object_alone", "--nocapture"])
            .env(CHILD, "1")
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{stdout}");
        let results: Vec<_> = stdout.lines().filter_map(|line| line.strip_prefix("result ")).collect();
        let all = [
            "first Ok(())",
            "endless Err(Quarantined)",
            "second Ok(())",
            "also endless Err(Quarantined)",
            "third Ok(())",
            "waiting Ok(())",
            "skipped 2",
        ];
        assert_eq!(results, [&all[..1], &all[..3], &all[..]].concat());
    }

    #[test]
    fn cpu_time_is_read_whatever_the_name_of_the_thread() {
        let stat = "7 (a) b (c) R 1 7 7 0 -1 4194304 90 0 0 0 250 50 3 4 20 0 1 0 100";
        assert_eq!(cpu_time(stat), Some(Duration::from_secs(3)));
        assert_eq!(cpu_time("cpu 1 2 3"), None);
    }
}
