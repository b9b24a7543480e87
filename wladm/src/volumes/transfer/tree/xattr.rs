//! Extended attributes, which also hold ACLs and file capabilities. See xattr(7).

use std::fs::File;
use std::io;

use anyhow::{Result, bail, ensure};
use k8s_openapi::ByteString;
use rustix::fs::{XattrFlags, fgetxattr, flistxattr, fsetxattr};
use rustix::io::Errno;

use super::UNSUPPORTED;

/// The kernel's limit on a value, and on the list of names.
const MAX_BYTES: usize = 64 << 10;
/// The limit on all values of one file.
const MAX_TOTAL_BYTES: usize = 1 << 20;
/// The container runtime labels a volume for each pod.
const SELINUX: &[u8] = b"security.selinux";

/// The names and values of a file's attributes, without its SELinux label.
pub(super) fn read_all(file: &File) -> Result<Vec<(ByteString, ByteString)>> {
    let mut buffer = vec![0u8; MAX_BYTES];
    let names = match flistxattr(file, &mut buffer[..]) {
        Err(Errno::OPNOTSUPP) => Vec::new(),
        Err(Errno::TOOBIG) => bail!("{UNSUPPORTED}: one has too many extended attributes"),
        length => buffer[..length?].to_vec(),
    };

    let mut all = Vec::new();
    let mut total = 0;
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != SELINUX) {
        let value = match fgetxattr(file, name, &mut buffer[..]) {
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

pub(super) fn set(file: &File, name: &[u8], value: &[u8]) -> io::Result<()> {
    Ok(fsetxattr(file, name, value, XattrFlags::empty())?)
}
