//! Reads the CPU time, memory and disk writes of a process from /proc.

use std::time::{Duration, Instant};

use anyhow::Context;

/// The user and system CPU time of a process, in seconds.
pub(crate) fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    stat_seconds(pid, 11)
}

/// The CPU time of a process's children that have exited, in seconds.
pub(crate) fn children_cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    stat_seconds(pid, 13)
}

/// The sum of a user time in /proc/PID/stat and the system time that follows it.
fn stat_seconds(pid: u32, user_field: usize) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The name may contain anything; the numeric fields follow its closing parenthesis.
    let fields: Vec<_> = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let ticks = |index: usize| fields.get(index).and_then(|field| field.parse::<f64>().ok());
    let (user, system) =
        ticks(user_field).zip(ticks(user_field + 1)).context("/proc/PID/stat has no CPU time")?;
    // The unit is USER_HZ, which is 100.
    Ok((user + system) / 100.0)
}

/// Resident memory, mapped files included, in MiB.
pub(crate) fn memory(pid: u32) -> anyhow::Result<f64> {
    status(pid, "VmRSS:")
}

/// Resident anonymous memory, which the kernel cannot drop, in MiB.
pub(crate) fn anonymous(pid: u32) -> anyhow::Result<f64> {
    status(pid, "RssAnon:")
}

/// Peak resident memory since [`reset_peak`], in MiB.
pub(crate) fn peak(pid: u32) -> anyhow::Result<f64> {
    status(pid, "VmHWM:")
}

/// Resets the peak to the current resident size.
pub(crate) fn reset_peak(pid: u32) -> anyhow::Result<()> {
    Ok(std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?)
}

/// Bytes of the page cache that a process has dirtied, and of its direct writes.
pub(crate) fn written_bytes(pid: u32) -> anyhow::Result<f64> {
    field(&format!("/proc/{pid}/io"), "write_bytes:")
}

/// Returns the seconds that `work` takes. Meanwhile, `sample` gets the IDs of all processes at each `interval`.
pub(crate) fn while_sampling<T>(
    interval: Duration,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
    mut sample: impl FnMut(Vec<u32>),
) -> anyhow::Result<f64> {
    std::thread::scope(|scope| {
        let started = Instant::now();
        let worker = scope.spawn(move || work().map(|_| started.elapsed().as_secs_f64()));
        while !worker.is_finished() {
            let entries = std::fs::read_dir("/proc")?;
            sample(entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect());
            std::thread::sleep(interval);
        }
        worker.join().expect("running a command does not panic")
    })
}

/// The first number on the line of a file that begins with `name`.
pub(crate) fn field(path: &str, name: &str) -> anyhow::Result<f64> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let number =
        text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("{path} lacks {name}"))
}

fn status(pid: u32, name: &str) -> anyhow::Result<f64> {
    Ok(field(&format!("/proc/{pid}/status"), name)? / 1_024.0)
}
