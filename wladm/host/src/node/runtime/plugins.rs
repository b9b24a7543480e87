//! Tries the CNI plugins as the runtime calls them for a pod (`ADD` in the CNI specification). Both the pod and its
//! host are throw-away network namespaces, so nothing is left to clean up.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};

use super::{Containerd, cni};
use crate::command::{CNI_PLUGINS, install_command};
use crate::network::endpoint::on_thread;
use crate::node::host::Host;
use crate::node::supervisor::SERVICE_PATH;

/// The version of the configuration that the proxy writes.
const CNI_VERSION: &str = "0.3.1";
/// The plugins of that configuration, but for the optional [`BANDWIDTH`]. `ptp` runs `host-local`.
const REQUIRED: [&str; 2] = ["host-local", "ptp"];
const BANDWIDTH: &str = "bandwidth";
/// containerd adds this one.
const LOOPBACK: &str = "loopback";
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_OUTPUT_BYTES: u64 = 64 << 10;
const MAX_ERROR_CHARS: usize = 300;

/// The plugins that a pod needs. Two values are equal only if none of the files has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plugins {
    /// Where the runtime looks, in order.
    directories: Vec<PathBuf>,
    /// In the order in which they are run; `None` for one that is missing.
    binaries: Vec<(&'static str, Option<Binary>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Binary {
    path: PathBuf,
    /// The inode and its change time.
    version: (u64, i64, i64),
}

/// Why the plugins cannot attach a pod.
#[derive(Debug)]
pub(crate) struct TrialFailure {
    /// In CamelCase, for conditions and events.
    pub reason: &'static str,
    pub cause: String,
    pub remedy: String,
}

impl TrialFailure {
    fn new(reason: &'static str, cause: String, remedy: impl Into<String>) -> Self {
        Self { reason, cause, remedy: remedy.into() }
    }
}

impl Plugins {
    /// Those that `host` will use once it is set up.
    pub(crate) fn planned(host: &Host) -> Self {
        let optional = [(LOOPBACK, Containerd::on(host).is_some()), (BANDWIDTH, cni::wants_bandwidth(host))];
        Self::find(cni::planned_directories(host), optional)
    }

    /// Those that the present configuration of the runtime and the proxy names.
    pub(crate) fn configured(host: &Host) -> Self {
        let (directories, has_loopback) = cni::configured(host);
        Self::find(directories, [(LOOPBACK, has_loopback), (BANDWIDTH, cni::has_plugin(host, BANDWIDTH))])
    }

    fn find(directories: Vec<PathBuf>, optional: [(&'static str, bool); 2]) -> Self {
        let binary = |path: PathBuf| {
            let file = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
            Some(Binary { path, version: (file.ino(), file.ctime(), file.ctime_nsec()) })
        };
        let optional = optional.into_iter().filter_map(|(name, is_used)| is_used.then_some(name));
        let locate = |name| (name, directories.iter().find_map(|directory| binary(directory.join(name))));
        Self { binaries: REQUIRED.into_iter().chain(optional).map(locate).collect(), directories }
    }

    /// Attaches a namespace with the plugins. Blocks for some tens of milliseconds.
    pub(crate) fn try_out(&self) -> Result<(), TrialFailure> {
        let attempt = on_thread(|| {
            let state = tempfile::tempdir()?;
            unshare(CloneFlags::CLONE_NEWNET)?;
            let pod = File::open("/proc/thread-self/ns/net")?;
            unshare(CloneFlags::CLONE_NEWNET)?;
            Ok(self.attach(&format!("/proc/{}/fd/{}", std::process::id(), pod.as_raw_fd()), state.path()))
        });
        attempt.unwrap_or_else(|error| {
            Err(TrialFailure::new(
                "CannotAttach",
                format!(
                    "cannot create the namespaces and the directory to try the CNI plugins in: {}",
                    error.kind()
                ),
                "check that user.max_net_namespaces is not 0, and that /tmp is writable",
            ))
        })
    }

    fn attach(&self, namespace: &str, state: &Path) -> Result<(), TrialFailure> {
        let (install, mut previous) = (install_command(&[CNI_PLUGINS]), Value::Null);
        let search = Vec::from_iter(self.directories.iter().map(|one| one.to_string_lossy())).join(":");
        for (name, binary) in &self.binaries {
            let Some(Binary { path, .. }) = binary else {
                return Err(TrialFailure::new(
                    "CNIPluginMissing",
                    format!("no pod can start, because the CNI plugin {name} is not in {search}"),
                    format!(
                        "run `{install}`, or reinstall that package; after moving the plugins, run `wladm config apply`"
                    ),
                ));
            };
            let mut input = json!({ "cniVersion": CNI_VERSION, "name": "windlass-check", "type": name });
            let interface = if *name == LOOPBACK { "lo" } else { "eth0" };
            match *name {
                LOOPBACK => {}
                BANDWIDTH => input["prevResult"] = previous.take(),
                _ => {
                    input["ipam"] = json!({
                        "type": "host-local", "dataDir": state.join(name),
                        "ranges": [[{ "subnet": "192.0.2.0/24" }]], "routes": [{ "dst": "0.0.0.0/0" }],
                    });
                }
            }
            let mut command = Command::new(path);
            command.env_clear().envs([
                ("PATH", SERVICE_PATH),
                ("CNI_COMMAND", "ADD"),
                ("CNI_CONTAINERID", "check"),
                ("CNI_NETNS", namespace),
                ("CNI_IFNAME", interface),
                ("CNI_PATH", &search),
            ]);
            let result = call(&mut command, &input).map_err(|error| explain(path, &error))?;
            if *name != LOOPBACK {
                previous = result;
            }
        }
        Ok(())
    }
}

/// Runs a plugin, and returns its result. Its input and output are files, so that no pipe can block.
fn call(command: &mut Command, input: &Value) -> Result<Value> {
    let (mut stdin, mut stdout) = (tempfile::tempfile()?, tempfile::tempfile()?);
    stdin.write_all(input.to_string().as_bytes())?;
    stdin.rewind()?;
    let mut child = command.stdin(stdin).stdout(stdout.try_clone()?).stderr(Stdio::null()).spawn()?;
    let deadline = Instant::now() + TIMEOUT;
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            None => {
                child.kill().and_then(|()| child.wait())?;
                bail!("no result in {TIMEOUT:?}");
            }
        }
    };
    stdout.rewind()?;
    let output: Value =
        serde_json::from_reader(io::BufReader::new(stdout.take(MAX_OUTPUT_BYTES))).unwrap_or_default();
    match output["msg"].as_str() {
        _ if status.success() && output.is_object() => Ok(output),
        Some(message) => {
            bail!("{}", format!("{message} {}", output["details"].as_str().unwrap_or_default()).trim())
        }
        None => bail!("it printed no result ({status})"),
    }
}

fn explain(path: &Path, error: &anyhow::Error) -> TrialFailure {
    let path = path.display();
    let cause = format!(
        "no pod can start, because the CNI plugin {path} fails: {:.MAX_ERROR_CHARS$}",
        error.to_string()
    );
    let remedy = match error.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::PermissionDenied) => {
            let chmod = command!("chmod +x {}", path);
            format!("run `{chmod}`, and check that its filesystem is not mounted noexec")
        }
        _ => format!(
            "install reference plugins that support CNI {CNI_VERSION}, for this machine's architecture (`{}`), and \
             check that the kernel has the veth module",
            install_command(&[CNI_PLUGINS])
        ),
    };
    TrialFailure::new("CNIPluginFailed", cause, remedy)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::command;

    #[test]
    fn the_real_plugins_pass_and_a_broken_one_is_named() {
        let real = Path::new(cni::plugin_directory().expect("deploy/test installs the plugins"));
        let too_old = r#"#!/bin/sh
echo '{"code": 1, "msg": "incompatible CNI versions", "details": "config is 0.3.1"}'; exit 1"#;
        for (broken, replacement, expected) in [
            ("", None, ""),
            ("loopback", None, "loopback is not in"),
            ("host-local", Some(("644", too_old)), "chmod +x"),
            ("ptp", Some(("755", too_old)), "ptp fails: incompatible CNI versions config is 0.3.1"),
            ("bandwidth", Some(("755", "#!/bin/sh")), "bandwidth fails: it printed no result"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            for name in ["host-local", "ptp", LOOPBACK, BANDWIDTH].into_iter().filter(|name| *name != broken)
            {
                symlink(real.join(name), directory.path().join(name)).unwrap();
            }
            if let Some((mode, script)) = replacement {
                // A descriptor that another test's child inherited would make the script busy.
                let path = directory.path().join(broken);
                command::run_with_input(
                    "install",
                    &["-m", mode, "/dev/stdin", path.to_str().unwrap()],
                    script,
                )
                .unwrap();
            }
            let plugins =
                Plugins::find(vec![directory.path().to_owned()], [(LOOPBACK, true), (BANDWIDTH, true)]);
            let message = plugins.try_out().err().map(|failure| format!("{failure:?}")).unwrap_or_default();
            assert!(
                message.contains(expected) && message.is_empty() == expected.is_empty(),
                "{broken}: {message}"
            );
        }
    }
}
