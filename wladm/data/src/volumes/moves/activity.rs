//! Measures the I/O of rsync's processes, which shows that they work while they send nothing.

use std::fs;

/// The counters of proc_pid_io(5). Those of the storage layer include the reads of directories and inodes.
const COUNTERS: [&str; 4] = ["rchar", "wchar", "read_bytes", "write_bytes"];

/// The bytes of I/O of a process and its descendants; `None` if the kernel does not count them.
pub(super) fn io_bytes(root: u32) -> Option<u64> {
    let names = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.file_name());
    let pids = names.filter_map(|name| name.to_str()?.parse().ok());
    let mut others = Vec::from_iter(pids.filter_map(|pid| Some((pid, parent(pid)?))));

    let mut total = own_bytes(root)?;
    let mut pending = vec![root];
    while let Some(process) = pending.pop() {
        for (child, _) in others.extract_if(.., |(_, parent)| *parent == process) {
            total += own_bytes(child).unwrap_or(0);
            pending.push(child);
        }
    }
    Some(total)
}

fn parent(pid: u32) -> Option<u32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses may have any character.
    String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}

fn own_bytes(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let counters =
        text.lines().filter_map(|line| line.split_once(": ")).filter(|(name, _)| COUNTERS.contains(name));
    counters.map(|(_, value)| value.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_work_of_a_running_grandchild_counts() {
        // The grandchild writes, says so, and then waits for the end of its input.
        let script = "sh -c 'printf %01000000d 0 >/dev/null; echo; read line'; :";
        let mut child = Command::new("sh")
            .args(["-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

        let counted = io_bytes(child.id());
        child.wait().unwrap();
        assert_eq!(
            counted.map(|bytes| bytes >= 1_000_000),
            fs::exists("/proc/self/io").unwrap().then_some(true)
        );
    }
}
