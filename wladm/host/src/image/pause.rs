//! The pause image: the process that keeps a pod's namespaces, in a few hundred bytes.
//!
//! It does what a pod's first process must: reap orphans when the pod shares its process
//! namespace, and end on SIGTERM or SIGINT. Without a libc it costs each pod one page of memory.

use std::env::consts::ARCH;
use std::path::Path;

use anyhow::{Result, bail};

use super::archive::{ImageConfig, Layer};

/// ```text
///       rt_sigprocmask(SIG_BLOCK, &set, NULL, 8)
/// wait: n = rt_sigtimedwait(&set, NULL, NULL, 8)
///       if n == SIGCHLD goto reap
///       if n < 0 goto wait
///       exit_group(0)
/// reap: if wait4(-1, NULL, WNOHANG, NULL) > 0 goto reap
///       goto wait
/// set:  SIGINT | SIGTERM | SIGCHLD
/// ```
const X86_64: &[u8] = b"\
    \x31\xff\x48\x8d\x35\x4f\x00\x00\x00\x31\xd2\x6a\x08\x41\x5a\x6a\x0e\x58\x0f\x05\
    \x48\x8d\x3d\x3d\x00\x00\x00\x31\xf6\x31\xd2\xb8\x80\x00\x00\x00\x0f\x05\
    \x83\xf8\x11\x74\x0d\
    \x85\xc0\x78\xe5\
    \x31\xff\xb8\xe7\x00\x00\x00\x0f\x05\
    \x48\x83\xcf\xff\x31\xf6\x6a\x01\x5a\x6a\x08\x41\x5a\x41\x52\x45\x31\xd2\x6a\x3d\x58\x0f\x05\x41\x5a\x85\xc0\x7f\xe3\
    \xeb\xbd\x90\
    \x02\x40\x01\x00\x00\x00\x00\x00";

/// The code of [`X86_64`], step for step, for AArch64.
const AARCH64: &[u8] = b"\
    \x00\x00\x80\xd2\x61\x03\x00\x10\x02\x00\x80\xd2\x03\x01\x80\xd2\xe8\x10\x80\xd2\x01\x00\x00\xd4\
    \xc0\x02\x00\x10\x01\x00\x80\xd2\x02\x00\x80\xd2\x03\x01\x80\xd2\x28\x11\x80\xd2\x01\x00\x00\xd4\
    \x1f\x44\x00\x71\xa0\x00\x00\x54\
    \x00\xff\xff\x37\
    \x00\x00\x80\xd2\xc8\x0b\x80\xd2\x01\x00\x00\xd4\
    \x00\x00\x80\x92\x01\x00\x80\xd2\x22\x00\x80\xd2\x03\x00\x80\xd2\x88\x20\x80\xd2\x01\x00\x00\xd4\x1f\x00\x00\x71\x2c\xff\xff\x54\
    \xec\xff\xff\x17\x1f\x20\x03\xd5\
    \x02\x40\x01\x00\x00\x00\x00\x00";

const ADDRESS: u64 = 0x40_0000;
const HEADERS: u64 = 64 + 56;

/// Writes the image as an archive.
pub fn write(path: &Path, name: &str) -> Result<()> {
    let mut layer = Layer::default();
    layer.file("pause", &executable()?, 0o755)?;
    let settings = ImageConfig {
        entrypoint: vec!["/pause".to_owned()],
        user: "65535:65535".to_owned(),
        ..ImageConfig::default()
    };
    super::archive::write(path, name, layer, settings)
}

/// A static ELF executable: one segment that holds the headers and the code.
fn executable() -> Result<Vec<u8>> {
    let (machine, code): (u16, _) = match ARCH {
        "x86_64" => (62, X86_64),
        "aarch64" => (183, AARCH64),
        other => bail!("there is no pause image for {other} yet"),
    };
    let size = HEADERS + code.len() as u64;
    let mut elf = Vec::new();
    elf.extend(b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0");
    let halves =
        |elf: &mut Vec<u8>, values: &[u16]| elf.extend(values.iter().flat_map(|one| one.to_le_bytes()));
    let words =
        |elf: &mut Vec<u8>, values: &[u32]| elf.extend(values.iter().flat_map(|one| one.to_le_bytes()));
    let longs =
        |elf: &mut Vec<u8>, values: &[u64]| elf.extend(values.iter().flat_map(|one| one.to_le_bytes()));
    // An executable, version 1; entry, binary headers, no section headers; sizes and counts.
    halves(&mut elf, &[2, machine]);
    words(&mut elf, &[1]);
    longs(&mut elf, &[ADDRESS + HEADERS, 64, 0]);
    words(&mut elf, &[0]);
    halves(&mut elf, &[64, 56, 1, 64, 0, 0]);
    // To be loaded, readable and executable; offset, addresses, sizes, alignment.
    words(&mut elf, &[1, 5]);
    longs(&mut elf, &[0, ADDRESS, ADDRESS, size, size, 0x1_0000]);
    elf.extend(code);
    Ok(elf)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn pauses_until_sigterm() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pause");
        std::fs::write(&path, executable().unwrap()).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut pause = std::process::Command::new(&path).spawn().unwrap();
        let pid = Pid::from_raw(i32::try_from(pause.id()).unwrap());
        // A signal that arrives before it waits for one would end it with another status.
        let waits = |call: String| call.starts_with(&format!("{} ", nix::libc::SYS_rt_sigtimedwait));
        while !waits(std::fs::read_to_string(format!("/proc/{pid}/syscall")).unwrap()) {
            assert!(pause.try_wait().unwrap().is_none(), "it ended by itself");
            std::thread::yield_now();
        }
        kill(pid, Signal::SIGCHLD).unwrap();
        kill(pid, Signal::SIGTERM).unwrap();
        assert_eq!(pause.wait().unwrap().code(), Some(0));
    }
}
