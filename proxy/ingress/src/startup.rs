//! What the process does before it has threads: drop its privileges, and wait for its kubeconfig.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;
use nix::libc::{self, c_ulong};
use nix::sys::prctl;
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};

const CAP_NET_BIND_SERVICE: c_ulong = 10;
/// `_LINUX_CAPABILITY_VERSION_3`, whose sets have 64 bits.
const CAPABILITY_VERSION: u32 = 0x2008_0522;

/// Turns root into the user and group `id`, with no capability but `CAP_NET_BIND_SERVICE` and no way to gain one.
/// Capabilities belong to a thread, so no other may exist yet.
pub fn drop_privileges(id: u32) -> io::Result<()> {
    prctl::set_no_new_privs()?;
    for capability in (0..64).filter(|capability| *capability != CAP_NET_BIND_SERVICE) {
        // SAFETY: the call takes no pointer.
        match Errno::result(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability) }) {
            // This kernel has fewer capabilities.
            Ok(_) | Err(Errno::EINVAL) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let (user, group) = (Uid::from_raw(id), Gid::from_raw(id));
    prctl::set_keepcaps(true)?;
    setgroups(&[])?;
    setresgid(group, group, group)?;
    setresuid(user, user, user)?;
    let kept = 1_u32 << CAP_NET_BIND_SERVICE;
    // The version and this thread; then effective, permitted and inheritable for each half of the sets.
    let (mut header, sets) = ([CAPABILITY_VERSION, 0], [kept, kept, 0, 0, 0, 0]);
    // SAFETY: both arrays have the layout that capset(2) gives for this version, and outlive the call.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) })?;
    Ok(prctl::set_keepcaps(false)?)
}

/// Blocks until `path` exists. Its directory must, and the file must appear by a rename or be complete when closed.
pub fn wait_for(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let directory = CString::new(path.parent().unwrap_or(&path).as_os_str().as_bytes())?;
    // SAFETY: the call takes no pointer.
    let descriptor = Errno::result(unsafe { libc::inotify_init1(libc::IN_CLOEXEC) })?;
    // SAFETY: the descriptor is open, and nothing else owns it.
    let mut events = unsafe { File::from_raw_fd(descriptor) };
    let mask = libc::IN_MOVED_TO | libc::IN_CLOSE_WRITE | libc::IN_DELETE_SELF;
    while !path.try_exists()? {
        // SAFETY: the path is NUL-terminated and outlives the call.
        Errno::result(unsafe { libc::inotify_add_watch(events.as_raw_fd(), directory.as_ptr(), mask) })?;
        if !path.try_exists()? {
            unmap_code();
            let _events = events.read(&mut [0; 4096])?;
        }
    }
    Ok(())
}

/// Takes the code that has run so far out of the resident set, for a wait that may never end. Failing costs only memory.
fn unmap_code() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let code =
        maps.lines().filter(|line| line.contains(" r-xp ") && line.contains(" /")).filter_map(|line| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            Some((usize::from_str_radix(start, 16).ok()?, usize::from_str_radix(end, 16).ok()?))
        });
    for (start, end) in code.collect::<Vec<_>>() {
        // SAFETY: the range maps a file and is never written, so its pages come back unchanged when they are needed.
        unsafe { libc::madvise(start as *mut libc::c_void, end - start, libc::MADV_DONTNEED) };
    }
}
