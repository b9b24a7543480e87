//! A running lab, as `deploy/test` creates it, and the commands that tests run on it.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use client::kubeconfig::Kubeconfig;
use client::{Client, Protocol};
use serde_json::Value;

/// The environment variable with the lab's kubeconfig, set by `deploy/test`.
const KUBECONFIG: &str = "WINDLASS_TEST_KUBECONFIG";
const NAME: &str = "WLADM_LAB";
const SAVE_LAB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/save-lab");

/// The lab of this test run.
#[derive(Clone, Debug)]
pub struct Lab {
    kubeconfig: PathBuf,
    name: String,
    /// Whether the lab outlives the test.
    pub(crate) is_shared: bool,
}

impl Lab {
    /// Opens the shared lab. A missing lab is a failure, not a reason to skip.
    pub fn open() -> Result<Self> {
        let kubeconfig = std::env::var(KUBECONFIG)
            .with_context(|| format!("{KUBECONFIG} is not set: run ./deploy/test"))?;
        // Without the file, kubectl would talk to its default server.
        ensure!(Path::new(&kubeconfig).is_file(), "{kubeconfig} does not exist: the lab is not up");
        Ok(Self {
            kubeconfig: kubeconfig.into(),
            name: std::env::var(NAME).unwrap_or_else(|_| "lab".to_owned()),
            is_shared: true,
        })
    }

    /// Creates another lab, which is removed when the result is dropped. `arguments` are those of `lab up`.
    pub fn create(name: &str, arguments: &str) -> Result<LabGuard> {
        let guard = LabGuard::new(name)?;
        guard.lab.wladm(&format!("up --kubeconfig {} {arguments}", guard.lab.kubeconfig.display()))?;
        Ok(guard)
    }

    /// Creates a lab of hosts without a cluster. kubectl works after [`Lab::set_kubeconfig`].
    pub fn empty(name: &str, arguments: &str) -> Result<LabGuard> {
        let guard = LabGuard::new(name)?;
        guard.lab.wladm(&format!("up --empty {arguments}"))?;
        Ok(guard)
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Replaces the credentials that kubectl and [`Lab::client`] use.
    pub fn set_kubeconfig(&self, text: &str) -> Result<()> {
        let fresh = self.kubeconfig.with_extension("new");
        std::fs::write(&fresh, text)?;
        Ok(std::fs::rename(fresh, &self.kubeconfig)?)
    }

    /// Runs wladm on one of the lab's hosts.
    pub fn wladm_on(&self, host: &str, arguments: &str) -> Result<String> {
        self.wladm(&format!("exec {host} -- {} {arguments}", binary("wladm").display()))
    }

    /// A client with the administrator's credentials.
    pub fn client(&self) -> Result<Client> {
        let mut config = Kubeconfig::read(&self.kubeconfig)?.config(None)?;
        config.protocol = Protocol::Rest;
        Ok(Client::new(&config)?)
    }

    /// Runs kubectl. Returns its stdout, or fails with its stderr.
    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        self.kubectl_with(&arguments.split_whitespace().collect::<Vec<_>>(), "")
    }

    /// Runs kubectl with arguments that may contain spaces, and with `input` on stdin.
    pub fn kubectl_with(&self, arguments: &[&str], input: &str) -> Result<String> {
        succeed(self.try_kubectl(arguments, input)?, arguments)
    }

    /// Applies a manifest in YAML's short form, which kubectl would take for JSON without the `---`.
    pub fn apply(&self, namespace: &str, manifest: &str) -> Result<String> {
        let arguments = ["-n", namespace, "apply", "-f", "-"];
        succeed(self.try_apply(namespace, manifest)?, &arguments)
    }

    /// Applies a manifest and returns kubectl's output, also on failure.
    pub fn try_apply(&self, namespace: &str, manifest: &str) -> Result<Output> {
        self.try_kubectl(&["-n", namespace, "apply", "-f", "-"], &format!("---\n{manifest}"))
    }

    /// Runs kubectl and returns its output, also on failure.
    pub fn try_kubectl(&self, arguments: &[&str], input: &str) -> Result<Output> {
        // kubectl starts faster without collecting garbage.
        run(
            Command::new("kubectl").env("KUBECONFIG", &self.kubeconfig).env("GOGC", "off").args(arguments),
            input,
        )
    }

    /// Runs wlctl. Returns its stdout, or fails with its stderr.
    pub fn wlctl(&self, arguments: &str) -> Result<String> {
        let arguments: Vec<_> = arguments.split_whitespace().collect();
        succeed(
            run(Command::new(binary("wlctl")).env("KUBECONFIG", &self.kubeconfig).args(&arguments), "")?,
            &arguments,
        )
    }

    /// Runs `wladm lab` on this lab.
    pub fn wladm(&self, arguments: &str) -> Result<String> {
        let arguments: Vec<_> = arguments.split_whitespace().collect();
        succeed(
            run(Command::new(binary("wladm")).args(["lab", "--name", &self.name]).args(&arguments), "")?,
            &arguments,
        )
    }

    /// Kills one of a node's services, and waits until it has been started again.
    pub fn kill(&self, node: &str, service: &str) -> Result<()> {
        let pid = self.pid(node, service)?;
        run(Command::new("kill").args(["-9", &pid]), "").and_then(|output| succeed(output, &["kill"]))?;
        eventually(&format!("{service} to be started again"), || {
            ensure!(self.pid(node, service)? != pid, "the service still has its old PID");
            Ok(())
        })
    }

    /// The process ID of one of a node's services, as this machine sees it.
    pub fn pid(&self, node: &str, service: &str) -> Result<String> {
        let status: Value = serde_json::from_str(&self.wladm("status -o json")?)?;
        let named = |list: &Value, name: &str| {
            list.as_array().and_then(|all| all.iter().find(|one| one["name"] == name).cloned())
        };
        let node = named(&status, node).with_context(|| format!("no node {node} in {status}"))?;
        let service = named(&node["services"], service).with_context(|| format!("no {service} in {node}"))?;
        Ok(service["pid"].as_i64().context("the service is not running")?.to_string())
    }

    /// Recreates a namespace, and waits for its default ServiceAccount.
    pub fn namespace(&self, name: &str) -> Result<()> {
        let _ = self.try_kubectl(
            &["delete", "namespace", name, "--ignore-not-found", "--wait", "--timeout=120s"],
            "",
        )?;
        self.kubectl(&format!("create namespace {name}"))?;
        eventually("the default service account", || {
            self.kubectl(&format!("-n {name} get serviceaccount default"))
        })?;
        Ok(())
    }

    /// Reads an object as JSON.
    pub fn get(&self, arguments: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&format!("get {arguments} -o json"))?)?)
    }
}

/// A test's own lab, taken down on drop. Unless [`LabGuard::finish`] has seen the test pass, `tests/save-lab` first
/// saves its state.
#[derive(Debug)]
pub struct LabGuard {
    /// The lab.
    pub lab: Lab,
    has_passed: AtomicBool,
    _directory: tempfile::TempDir,
}

impl LabGuard {
    /// Records and returns the result of the test's last step. A drop cannot tell an early `Err` from success.
    pub fn finish(&self, result: Result<()>) -> Result<()> {
        self.has_passed.store(result.is_ok(), Ordering::Relaxed);
        result
    }

    fn new(name: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let lab =
            Lab { kubeconfig: directory.path().join("kubeconfig"), name: name.to_owned(), is_shared: false };
        Ok(Self { lab, has_passed: AtomicBool::new(false), _directory: directory })
    }
}

impl Drop for LabGuard {
    fn drop(&mut self) {
        if !*self.has_passed.get_mut() || std::thread::panicking() {
            let name = &self.lab.name;
            let output = run(Command::new(SAVE_LAB).arg(name).env("WLADM", binary("wladm")), "");
            match output.and_then(|output| succeed(output, &[SAVE_LAB, name])) {
                Ok(directory) => {
                    eprintln!("The logs, objects, addresses and rules of the lab {name} are in {directory}")
                }
                Err(error) => eprintln!("The lab {name} was not saved: {error:#}"),
            }
        }

        if let Err(error) = self.lab.wladm("down") {
            eprintln!("{} is left behind: {error:#}", self.lab.name);
        }
    }
}

/// The path of a binary that was built with these tests, or of the one in `WINDLASS_TEST_BINARIES`.
pub fn binary(name: &str) -> PathBuf {
    if let Some(directory) = std::env::var_os("WINDLASS_TEST_BINARIES") {
        return Path::new(&directory).join(name);
    }
    let test = std::env::current_exe().unwrap_or_default();
    // target/PROFILE/build/PACKAGE/HASH/out/test-HASH
    let directory = test.ancestors().nth(5).unwrap_or(Path::new("."));
    directory.join(name)
}

/// Runs a Windlass binary. Returns its stdout, or fails with its stderr.
pub fn call(name: &str, arguments: &[&str], input: &str) -> Result<String> {
    succeed(run(Command::new(binary(name)).args(arguments), input)?, arguments)
}

/// Fails unless `result` is a command's error that contains all of `expected`.
pub fn rejected(result: Result<String>, expected: &[&str]) -> Result<()> {
    let error = format!("{:#}", result.err().with_context(|| format!("no error about {expected:?}"))?);
    let (_command, message) = error.split_once("` failed: ").context("the command did not run")?;
    ensure!(expected.iter().all(|words| message.contains(words)), "{expected:?} is not in: {message}");
    Ok(())
}

fn run(command: &mut Command, input: &str) -> Result<Output> {
    use std::io::Write;
    use std::process::Stdio;
    let mut child = command
        // wladm would adapt its messages and files to whoever started the tests.
        .env_remove("SUDO_UID")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {}", command.get_program().display()))?;
    let written = child.stdin.take().context("standard input is a pipe")?.write_all(input.as_bytes());
    let output = child.wait_with_output()?;
    if output.status.success() {
        written?;
    }
    Ok(output)
}

fn succeed(output: Output, arguments: &[&str]) -> Result<String> {
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{}` failed: {}", arguments.join(" "), stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The timeout of every wait. It only guards against hangs, and is generous because a busy machine is slow.
pub const TIMEOUT: Duration = Duration::from_secs(180);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause after a slow attempt.
const MAX_BACKOFF: Duration = Duration::from_millis(1500);
/// Longer waits are printed, to show where a slow test spends its time.
const SLOW_WAIT: Duration = Duration::from_secs(5);

/// Polls until `attempt` succeeds, or fails with its last error after [`TIMEOUT`].
pub fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        let attempt_started = Instant::now();
        match attempt() {
            Ok(found) => {
                if started.elapsed() > SLOW_WAIT {
                    eprintln!("waited {:.0?} for: {what}", started.elapsed());
                }
                return Ok(found);
            }
            Err(error) if started.elapsed() > TIMEOUT => {
                return Err(error.context(format!("timed out waiting for: {what}")));
            }
            Err(_) => std::thread::sleep(poll_interval(started.elapsed(), attempt_started.elapsed())),
        }
    }
}

/// Most attempts start a process, so a long wait polls less often. Slow attempts are the sign of a busy machine, on
/// which polling would take the CPU from the cluster that it waits for.
fn poll_interval(waited: Duration, last_attempt: Duration) -> Duration {
    let interval = waited.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
    let backoff = (3 * last_attempt).min(waited / 2).min(MAX_BACKOFF);
    interval.max(backoff)
}

/// Fails with what was found unless it is as expected.
pub fn expect(found: &str, expected: &str) -> Result<()> {
    if found == expected { Ok(()) } else { bail!("expected {expected:?}, got {found:?}") }
}
