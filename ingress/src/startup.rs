//! What the process does before it has threads: drop its privileges, and wait for its kubeconfig.

#![allow(unsafe_code, reason = "nix does not wrap the capability system calls")]

use std::io;
use std::path::Path;

use nix::errno::Errno;
use nix::libc::{self, c_ulong};
use nix::sys::prctl;
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};

const CAP_NET_BIND_SERVICE: c_ulong = 10;
/// `_LINUX_CAPABILITY_VERSION_3`, whose sets have 64 bits.
const CAPABILITY_VERSION: u32 = 0x2008_0522;

/// Turns root into the user and group `id`, with no capability but `CAP_NET_BIND_SERVICE` and no way to gain one.
/// Capabilities belong to a thread, so no other may exist yet. The result survives [`process::quarantine_stalls`]
/// re-executing the process, which then has nothing left to drop.
pub fn drop_privileges(id: u32) -> io::Result<()> {
    if id != 0 && Uid::current().as_raw() == id && prctl::get_no_new_privs()? {
        return Ok(());
    }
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
    let (mut header, sets) = ([CAPABILITY_VERSION, 0], [kept, kept, kept, 0, 0, 0]);
    // SAFETY: both arrays have the layout that capset(2) gives for this version, and outlive the call.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) })?;
    let (raise, zero) = (libc::PR_CAP_AMBIENT_RAISE as c_ulong, 0 as c_ulong);
    // SAFETY: the call takes no pointer.
    Errno::result(unsafe { libc::prctl(libc::PR_CAP_AMBIENT, raise, CAP_NET_BIND_SERVICE, zero, zero) })?;
    Ok(prctl::set_keepcaps(false)?)
}

/// Blocks until `path` exists. Its directory must, and the file must appear by a rename or be complete when closed.
pub fn wait_for(path: &Path) -> io::Result<()> {
    process::inotify::wait_for_file(path)
}
