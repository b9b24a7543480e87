//! Extended attributes, which also hold ACLs and file capabilities. See xattr(7).

use std::fs::File;
use std::io;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use k8s_openapi::ByteString;
use nix::libc::{S_IFDIR, S_IFLNK, S_IFMT, S_IFREG};
use rustix::fs::{XattrFlags, getxattr, listxattr, lremovexattr, lsetxattr};
use rustix::io::Errno;

use super::{UNSUPPORTED, pinned};

pub(super) const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
pub(super) const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
/// The container runtime labels a volume for each pod.
pub(super) const SELINUX: &[u8] = b"security.selinux";
/// What a security module adds to new files, and the second names that XFS has for ACLs.
const AUTOMATIC: [&[u8]; 5] = [
    b"security.ima",
    b"security.evm",
    b"security.SMACK64",
    b"trusted.SGI_ACL_FILE",
    b"trusted.SGI_ACL_DEFAULT",
];
const MAX_NAME_BYTES: usize = 255;
/// The kernel's limit on a value, and on the list of names.
const MAX_BYTES: usize = 64 << 10;
/// The limit on all values of one file.
const MAX_TOTAL_BYTES: usize = 1 << 20;

/// The names and values of a file's attributes, without its SELinux label. `file` may be open with `O_PATH`.
pub(super) fn read_all(file: &File) -> Result<Vec<(ByteString, ByteString)>> {
    let path = pinned(file);
    let mut buffer = vec![0u8; MAX_BYTES];
    let names = match listxattr(&path, &mut buffer[..]) {
        Err(Errno::OPNOTSUPP) => Vec::new(),
        Err(Errno::TOOBIG) => bail!("{UNSUPPORTED}: one has too many extended attributes"),
        length => buffer[..length?].to_vec(),
    };

    let mut all = Vec::new();
    let mut total = 0;
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != SELINUX) {
        let value = match getxattr(&path, name, &mut buffer[..]) {
            Err(Errno::NODATA) => continue,
            length => &buffer[..length?],
        };
        total += value.len();
        ensure!(
            total <= MAX_TOTAL_BYTES,
            "{UNSUPPORTED}: one has over {MAX_TOTAL_BYTES} bytes of extended attributes"
        );
        all.push((ByteString(name.to_vec()), ByteString(value.to_vec())));
    }
    Ok(all)
}

/// Follows no symbolic link at `path`.
pub(super) fn set(path: &Path, name: &[u8], value: &[u8]) -> io::Result<()> {
    match lsetxattr(path, name, value, XattrFlags::empty()) {
        Err(Errno::NOSPC) => Err(io::Error::new(
            io::ErrorKind::StorageFull,
            "the filesystem has no room for it: ext4 holds about 4 KiB of attributes for each file",
        )),
        result => Ok(result?),
    }
}

/// Follows no symbolic link at `path`. A missing attribute is no error.
pub(super) fn remove(path: &Path, name: &[u8]) -> io::Result<()> {
    match lremovexattr(path, name) {
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(()),
        result => Ok(result?),
    }
}

/// Removes what a new inode has inherited from its directory's default ACL.
pub(super) fn remove_acls(path: &Path) -> io::Result<()> {
    remove(path, ACCESS_ACL)?;
    remove(path, DEFAULT_ACL)
}

/// Whether Linux's local filesystems have such an attribute for an inode with this `st_mode`.
pub(super) fn is_storable(mode: u32, name: &[u8], value: &[u8]) -> bool {
    let is_in = |namespace: &[u8]| name.starts_with(namespace) && name.len() > namespace.len();
    let is_allowed = match name {
        ACCESS_ACL => mode & S_IFMT != S_IFLNK,
        DEFAULT_ACL => mode & S_IFMT == S_IFDIR,
        _ if is_in(b"user.") => matches!(mode & S_IFMT, S_IFDIR | S_IFREG),
        _ => is_in(b"trusted.") || is_in(b"security."),
    };
    is_allowed && name.len() <= MAX_NAME_BYTES && !name.contains(&0) && value.len() <= MAX_BYTES
}

/// Whether the kernel may give a file this attribute unasked, so that a copy's need not equal its source's.
pub(super) fn is_automatic(name: &[u8]) -> bool {
    AUTOMATIC.contains(&name)
}
