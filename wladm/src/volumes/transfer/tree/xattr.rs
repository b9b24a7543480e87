//! Extended attributes, which also hold ACLs and file capabilities. See xattr(7).
#![allow(unsafe_code, reason = "nix has no wrappers for these system calls")]

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use k8s_openapi::ByteString;
use nix::errno::Errno;
use nix::libc;

/// The kernel's limit on a value, and on the list of names.
const MAX_BYTES: usize = 64 << 10;
/// The limit on all values of one file.
const MAX_TOTAL_BYTES: usize = 1 << 20;
/// The container runtime labels a volume for each pod.
const SELINUX: &[u8] = b"security.selinux";

/// The names and values of a file's attributes, without its SELinux label.
pub(super) fn read_all(file: &File) -> io::Result<Vec<(ByteString, ByteString)>> {
    let mut buffer = vec![0u8; MAX_BYTES];
    // SAFETY: the kernel writes at most `buffer.len()` bytes to the buffer.
    let length = unsafe { libc::flistxattr(file.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len()) };
    let names = match Errno::result(length) {
        Err(Errno::EOPNOTSUPP) => Vec::new(),
        length => buffer[..length?.unsigned_abs()].to_vec(),
    };
    let (mut all, mut total) = (Vec::new(), 0);
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != SELINUX) {
        let name = CString::new(name)?;
        // SAFETY: `name` ends with NUL, and the kernel writes at most `buffer.len()` bytes to the buffer.
        let length = unsafe {
            libc::fgetxattr(file.as_raw_fd(), name.as_ptr(), buffer.as_mut_ptr().cast(), buffer.len())
        };
        let value = match Errno::result(length) {
            Err(Errno::ENODATA) => continue,
            length => &buffer[..length?.unsigned_abs()],
        };
        total += value.len();
        if total > MAX_TOTAL_BYTES {
            return Err(io::Error::other(format!("its extended attributes exceed {MAX_TOTAL_BYTES} bytes")));
        }
        all.push((ByteString(name.into_bytes()), ByteString(value.to_vec())));
    }
    Ok(all)
}

pub(super) fn set(file: &File, name: &[u8], value: &[u8]) -> io::Result<()> {
    let name = CString::new(name)?;
    // SAFETY: `name` ends with NUL, and the kernel reads `value.len()` bytes of the value.
    let result =
        unsafe { libc::fsetxattr(file.as_raw_fd(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    Ok(Errno::result(result).map(drop)?)
}
