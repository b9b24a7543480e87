//! libnftables, opened at run time: building needs no header and no -dev package, and programming
//! the kernel starts no process.

#![allow(unsafe_code, reason = "libnftables is called through its C interface")]

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::os::fd::AsRawFd;

use thiserror::Error;

const LIBRARY_NAMES: [&CStr; 2] = [c"libnftables.so.1", c"libnftables.so"];
/// `NFT_CTX_OUTPUT_STATELESS`: listings without counters, which change by themselves.
const STATELESS_OUTPUT: c_uint = 1 << 2;
/// libnftables has no call that frees its cache, but does so after any error. The cache keeps kilobytes for each element
/// that was listed, and in 1.0 also what was only checked.
const SYNTAX_ERROR: &CStr = c"}";
/// How libnftables reports a failure of its socket, as when a transaction's errors overflow the receive buffer. Old
/// versions leave those errors unread, and attribute them to the next transaction.
const SOCKET_ERROR: &str = "netlink: Error:";
/// A dry run of this command reads all that is left in the socket: it needs no cache, so no dump fails first.
const DRAIN_SOCKET: &CStr = c"add table ip windlass-probe";

/// Why nftables could not be programmed.
#[derive(Debug, Error)]
pub enum NftError {
    /// The shared library is not installed.
    #[error("cannot load libnftables ({0}); install the package nftables")]
    Missing(String),
    /// The kernel or the library rejected the commands; none of them is in effect.
    #[error("nftables rejected the rules: {0}")]
    Refused(String),
}

impl NftError {
    /// The cause and a remedy in one line, for a health check.
    pub(crate) fn with_remedy(&self) -> String {
        if matches!(self, Self::Missing(_)) {
            return self.to_string();
        }
        // The library follows each message with the rule, and with a line that marks a part of it.
        let text = self.to_string();
        let cause = text.lines().take(2).map(str::trim).collect::<Vec<_>>().join(" in ");
        format!(
            "{cause:.400}: the proxy needs nftables 1.0.2 or later, and Linux 5.6 or later with the modules nft_nat, \
             nft_masq, nft_ct, nft_fib, nft_numgen and nft_reject; reboot if the kernel's package was upgraded"
        )
    }
}

type Context = *mut c_void;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Commit,
    DryRun,
}

/// An open library with one context. It works on the network namespace of the thread that calls it.
#[derive(Debug)]
pub struct Library {
    context: Context,
    run: unsafe extern "C" fn(Context, *const c_char) -> c_int,
    output: unsafe extern "C" fn(Context) -> *const c_char,
    errors: unsafe extern "C" fn(Context) -> *const c_char,
    set_dry_run: unsafe extern "C" fn(Context, bool),
    free: unsafe extern "C" fn(Context),
}

// SAFETY: the context is a heap object without ties to a thread; `&mut self` on every use makes
// sure that only one thread works with it at a time.
unsafe impl Send for Library {}

impl Library {
    /// Opens the library and prepares a context that buffers its output. A daemon must do so before it serves clients:
    /// it fails once the first 1,024 descriptors are in use.
    pub fn open() -> Result<Self, NftError> {
        ensure_selectable()?;
        let handle = LIBRARY_NAMES
            .iter()
            // SAFETY: a NUL-terminated name; libnftables has no constructor that could disturb us.
            .map(|name| unsafe { libc::dlopen(name.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL) })
            .find(|handle| !handle.is_null())
            .ok_or_else(|| NftError::Missing("libnftables.so.1 not found".to_owned()))?;
        // SAFETY: the signatures are those of <nftables/libnftables.h>, stable since its first
        // release; the library is never closed, so the pointers stay valid.
        unsafe {
            let new: unsafe extern "C" fn(u32) -> Context = symbol(handle, c"nft_ctx_new")?;
            let flags: unsafe extern "C" fn(Context, c_uint) = symbol(handle, c"nft_ctx_output_set_flags")?;
            let buffer: unsafe extern "C" fn(Context) -> c_int = symbol(handle, c"nft_ctx_buffer_output")?;
            let buffer_errors: unsafe extern "C" fn(Context) -> c_int =
                symbol(handle, c"nft_ctx_buffer_error")?;
            let context = new(0);
            set_close_on_exec();
            if context.is_null() || buffer(context) != 0 || buffer_errors(context) != 0 {
                return Err(NftError::Missing("cannot create a context".to_owned()));
            }
            flags(context, STATELESS_OUTPUT);
            Ok(Self {
                context,
                run: symbol(handle, c"nft_run_cmd_from_buffer")?,
                output: symbol(handle, c"nft_ctx_get_output_buffer")?,
                errors: symbol(handle, c"nft_ctx_get_error_buffer")?,
                set_dry_run: symbol(handle, c"nft_ctx_set_dry_run")?,
                free: symbol(handle, c"nft_ctx_free")?,
            })
        }
    }

    /// Has the kernel validate commands without committing them, as `nft --check` does. Checks that the kernel makes
    /// only at commit, such as at which hook a statement is valid, are not included.
    pub fn check(commands: &str) -> Result<(), NftError> {
        Self::open()?.dry_run(commands)
    }

    /// Validates commands like [`Self::check`], in this context.
    pub(super) fn dry_run(&mut self, commands: &str) -> Result<(), NftError> {
        self.transact(commands, Mode::DryRun).map(drop)
    }

    /// Runs commands in nft's language as one transaction, and returns their output.
    pub fn run(&mut self, commands: &str) -> Result<String, NftError> {
        self.transact(commands, Mode::Commit)
    }

    /// Executes commands, and leaves nothing of them in the context.
    fn transact(&mut self, commands: &str, mode: Mode) -> Result<String, NftError> {
        let text =
            CString::new(commands).map_err(|_| NftError::Refused("a NUL byte in the commands".to_owned()))?;
        let result = self.execute(&text, mode);
        if matches!(&result, Err(NftError::Refused(error)) if error.contains(SOCKET_ERROR)) {
            let _ = self.execute(DRAIN_SOCKET, Mode::DryRun);
        }
        let _ = self.execute(SYNTAX_ERROR, Mode::DryRun);
        // The library has freed megabytes of small blocks, which glibc would keep.
        process::trim_heap();
        result
    }

    fn execute(&mut self, text: &CStr, mode: Mode) -> Result<String, NftError> {
        // SAFETY: the context lives until drop, the text outlives the call, and both buffers are
        // NUL-terminated strings owned by the context until its next run.
        unsafe {
            (self.set_dry_run)(self.context, mode == Mode::DryRun);
            let status = (self.run)(self.context, text.as_ptr());
            let errors = (self.errors)(self.context);
            let output = (self.output)(self.context);
            if status != 0 {
                return Err(NftError::Refused(text_of(errors).trim().to_owned()));
            }
            Ok(text_of(output))
        }
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        // SAFETY: made by nft_ctx_new and not used after this.
        unsafe { (self.free)(self.context) }
    }
}

/// libnftables passes its socket to `select`, which aborts the process for a descriptor of `FD_SETSIZE` or more.
fn ensure_selectable() -> Result<(), NftError> {
    let next = std::fs::File::open("/").map_err(|error| NftError::Refused(error.to_string()))?.as_raw_fd();
    if usize::try_from(next).is_ok_and(|next| next < libc::FD_SETSIZE) {
        return Ok(());
    }
    Err(NftError::Refused(format!("libnftables needs a free file descriptor below {}", libc::FD_SETSIZE)))
}

/// Keeps the context's netlink socket from child processes. libnftables opens it without `SOCK_CLOEXEC` and does not
/// expose it, so every descriptor but the standard streams is marked; all others have the flag already.
fn set_close_on_exec() {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let descriptors = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<c_int>().ok());
    for descriptor in descriptors.filter(|descriptor| *descriptor > libc::STDERR_FILENO) {
        // SAFETY: it accesses no memory, and fails without effect for a descriptor that was closed meanwhile.
        unsafe { libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) };
    }
}

/// SAFETY: `handle` must come from dlopen and stay open, and `F` be the C signature of the function.
unsafe fn symbol<F: Copy>(handle: *mut c_void, name: &CStr) -> Result<F, NftError> {
    const { assert!(size_of::<F>() == size_of::<*mut c_void>(), "F must be a function pointer") };
    // SAFETY: by the caller's promise and a NUL-terminated name.
    let found = unsafe { libc::dlsym(handle, name.as_ptr()) };
    if found.is_null() {
        return Err(NftError::Missing(format!("missing symbol {}", name.to_string_lossy())));
    }
    // SAFETY: not null, of the same size, and of this type by the caller's promise.
    Ok(unsafe { std::mem::transmute_copy(&found) })
}

/// SAFETY: `text` must be null or NUL-terminated.
unsafe fn text_of(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: by the caller's promise.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_dry_run_leaves_nothing_in_the_kernel_or_the_context() {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let mut library = Library::open().unwrap();
        let table =
            |kind, key| format!("table ip t {{ set s {{ type {kind}; }}; }}\nadd element ip t s {{ {key} }}");
        library.dry_run(&table("ipv4_addr", "10.0.0.1")).unwrap();
        library.dry_run(&table("ipv6_addr", "fd00::1")).unwrap();
        assert_eq!(library.run("list tables").unwrap(), "");
        let error = library.dry_run("delete table ip t").unwrap_err().to_string();
        assert!(error.contains("No such file") && !error.contains("syntax"), "{error}");
        library.run(&table("inet_service", "80")).unwrap();
        assert_eq!(library.run("list tables").unwrap(), "table ip t\n");
    }

    #[test]
    fn errors_that_overflow_the_socket_do_not_fail_the_next_transaction() {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let mut library = Library::open().unwrap();
        // Each error quotes its rule, and the library allows 1 KiB for each.
        let rule = format!("{}jump missing\n", "ip saddr 10.0.0.1 ".repeat(30));
        let rejected = format!("table ip t {{ chain c {{\n{}}}\n}}", rule.repeat(200));
        for mode in [Mode::Commit, Mode::DryRun] {
            library.transact(&rejected, mode).unwrap_err();
            library.run("add table ip next").unwrap();
            assert_eq!(library.run("list tables").unwrap(), "table ip next\n");
        }
    }

    #[test]
    fn a_child_process_does_not_inherit_the_netlink_socket() {
        let _library = Library::open().unwrap();
        let output = Command::new("ls").args(["-l", "/proc/self/fd"]).output().unwrap();
        let descriptors = String::from_utf8(output.stdout).unwrap();
        assert!(descriptors.contains("pipe:") && !descriptors.contains("socket:"), "{descriptors}");
    }
}
