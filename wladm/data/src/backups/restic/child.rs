//! Starts restic so that it ends with this process, and so that its locks can be told from all others.

#![allow(
    unsafe_code,
    reason = "a child sets its host name and its parent-death signal between fork and exec"
)]

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, sethostname};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long restic may take to remove its lock after an interrupt.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

/// Is called often while restic runs, with the bytes that it has read. An error stops restic.
pub(super) type Watch<'a> = &'a dyn Fn(u64) -> Result<()>;

/// Runs `command` under `hostname`. Blocks.
pub(super) fn run(command: &mut Command, hostname: String, watch: Watch<'_>) -> Result<ExitStatus> {
    let isolate = move || {
        unshare(CloneFlags::CLONE_NEWUTS)?;
        sethostname(&hostname)?;
        // SIGINT is the only signal on which restic 0.14 removes its lock.
        io::Result::Ok(set_pdeathsig(Signal::SIGINT)?)
    };
    // SAFETY: the closure makes three system calls, and neither allocates nor takes a lock.
    unsafe { command.pre_exec(isolate) };
    let mut child = command.spawn().map_err(|error| wladm_host::command::spawn_error("restic", error))?;

    // The agent is exempt from the OOM killer, and a tenant's files decide how much memory restic takes.
    _ = std::fs::write(format!("/proc/{}/oom_score_adj", child.id()), "1000");

    wait(&mut child, watch).inspect_err(|_| interrupt(child))
}

/// Calls `work` on a thread whose one child sees no other process.
pub(super) fn without_other_processes<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWPID)?;
            work()
        });
        thread.join().map_err(|_| anyhow!("a backup thread panicked"))?
    })
}

fn wait(child: &mut Child, watch: Watch<'_>) -> Result<ExitStatus> {
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        watch(bytes_read(child).unwrap_or_default())?;
        sleep(POLL_INTERVAL);
    }
}

/// See proc_pid_io(5).
fn bytes_read(child: &Child) -> Option<u64> {
    let counters = std::fs::read_to_string(format!("/proc/{}/io", child.id())).ok()?;
    counters.lines().find_map(|line| line.strip_prefix("rchar: "))?.parse().ok()
}

fn interrupt(mut child: Child) {
    _ = kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGINT);

    let deadline = Instant::now() + GRACE_PERIOD;
    let is_in_time = |_| if Instant::now() < deadline { Ok(()) } else { Err(anyhow!("restic goes on")) };
    if wait(&mut child, &is_in_time).is_err() {
        _ = child.kill();
        // A process on a hung mount may never end.
        _ = std::thread::Builder::new().spawn(move || child.wait());
    }
}
