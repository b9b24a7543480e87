//! Runs the command lines of `commands/*.txt` with kubectl and with wlctl, and reports each one that differs.
//!
//! `WLCTL_COMMANDS` names one file, or another directory, to run instead.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use windlass_tests::lab::binary;
use windlass_tests::server::{ApiServer, Store};

use super::masks::{without_ages, without_generated, without_throttling};
use super::script::{Step, parse};
use super::stored::Stored;

/// The timeout after which a command counts as hung.
const COMMAND_TIMEOUT: &str = "120s";

/// One file's run. Of each pair, the first is kubectl's and the second wlctl's.
struct Run<'a> {
    servers: &'a [ApiServer; 2],
    stores: &'a mut [Stored; 2],
    /// Holds the working directories `0` and `1`, and the kubeconfigs.
    root: &'a Path,
    namespace: &'a str,
    environment: Vec<(&'a str, &'a str)>,
}

#[test]
fn wlctl_prints_what_kubectl_prints() -> Result<()> {
    windlass_tests::network::isolate()?;
    let [first, second] = both(|_| ApiServer::start(Store::Windlass));
    let servers = [first?, second?];
    let mut stores = [Stored::connect(&servers[0].store)?, Stored::connect(&servers[1].store)?];
    let root = tempfile::tempdir()?;
    let url = serve(root.path().join("0"))?;
    let (mut compared, mut differences) = (0, Vec::new());
    for path in scripts()? {
        let text = fs::read_to_string(&path)?;
        let namespace = path.file_stem().and_then(|stem| stem.to_str()).context("a file has a name")?;
        let environment = vec![("URL", url.as_str())];
        let mut run =
            Run { servers: &servers, stores: &mut stores, root: root.path(), namespace, environment };
        run.prepare()?;
        for (line, step) in parse(&text)? {
            compared += usize::from(matches!(step, Step::Compare { .. }));
            differences
                .extend(run.step(step).err().map(|error| format!("{namespace}.txt:{line}: {error:#}")));
        }
    }
    println!("{compared} commands compared");
    ensure!(compared > 0, "no commands were found");
    ensure!(
        differences.is_empty(),
        "{} of {compared} differ:\n\n{}",
        differences.len(),
        differences.join("\n")
    );
    Ok(())
}

impl<'a> Run<'a> {
    fn prepare(&self) -> Result<()> {
        for (side, server) in self.servers.iter().enumerate() {
            let directory = self.directory(side);
            if directory.exists() {
                process::remove_tree(&directory)?;
            }
            fs::create_dir(directory)?;
            let named = |name: &str| json!({"metadata": {"name": name}});
            server.request("admin", "POST /api/v1/namespaces", &named(self.namespace), 201)?;
            let accounts = format!("POST /api/v1/namespaces/{}/serviceaccounts", self.namespace);
            server.request("admin", &accounts, &named("default"), 201)?;
        }
        Ok(())
    }

    fn step(&mut self, step: Step<'a>) -> Result<()> {
        match step {
            Step::File(name, content) => {
                for path in [0, 1].map(|side| self.directory(side).join(name)) {
                    fs::create_dir_all(path.parent().context("a file has a directory")?)?;
                    fs::write(path, &content)?;
                }
            }
            Step::Export(name, value) => self.environment.push((name, value)),
            Step::Setup(command) => {
                for output in both(|side| self.shell(Path::new("kubectl"), side, side, command)) {
                    let output = output?;
                    ensure!(
                        output.status.success(),
                        "{command}\n{}",
                        String::from_utf8_lossy(&output.stderr)
                    );
                }
            }
            Step::Compare { command, writes, is_loose } => self.compare(command, writes, is_loose)?,
        }
        Ok(())
    }

    fn compare(&mut self, command: &str, writes: bool, is_loose: bool) -> Result<()> {
        if writes {
            self.changes()?;
        }
        let tools = [PathBuf::from("kubectl"), binary("wlctl")];
        let outputs = both(|side| self.shell(&tools[side], side, if writes { side } else { 0 }, command));
        let changes = if writes { self.changes()? } else { BTreeSet::new() };
        let mut results = Vec::new();
        for (side, output) in outputs.into_iter().enumerate() {
            let output = output?;
            let stdout = String::from_utf8_lossy(&output.stdout);
            let stderr = without_throttling(&String::from_utf8_lossy(&output.stderr));
            let stderr = if is_loose && !stderr.is_empty() { "a message\n" } else { &stderr };
            let mut text = format!("{}\nstdout:\n{stdout}\nstderr:\n{stderr}", output.status);
            for key in &changes {
                text += &format!("\n{key}:\n{}\n", self.stores[side].object(key)?);
            }
            let text = text.replace(&*self.directory(side).to_string_lossy(), "<directory>");
            let text = without_ages(&text.replace("wlctl", "kubectl"));
            results.push(if writes { without_generated(&text) } else { text });
        }
        ensure!(results[0] == results[1], "{command}\n{}", self.diff(&results)?);
        Ok(())
    }

    fn changes(&mut self) -> Result<BTreeSet<String>> {
        Ok(self.stores[0].changes()?.into_iter().chain(self.stores[1].changes()?).collect())
    }

    fn directory(&self, side: usize) -> PathBuf {
        self.root.join(side.to_string())
    }

    /// Runs a command line in the working directory of `side`, against one of the servers.
    fn shell(&self, tool: &Path, side: usize, server: usize, line: &str) -> Result<std::process::Output> {
        let server = &self.servers[server];
        let kubeconfig = self.root.join(format!("kubeconfig-{side}"));
        let cluster = json!({"server": server.url, "certificate-authority": server.certificate()});
        let context = json!({"cluster": "test", "user": "admin", "namespace": self.namespace});
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "contexts": [{"name": "test", "context": context}],
            "users": [{"name": "admin", "user": {"token": "admin-token"}}],
        });
        fs::write(&kubeconfig, config.to_string())?;
        let script = format!("ctl() {{ \"$CTL\" \"$@\"; }}\nctl {line}");
        // `kubectl edit` sets up the controlling terminal, for which the kernel stops a background process.
        let mut command = Command::new("setsid");
        command.args(["--wait", "timeout", COMMAND_TIMEOUT, "sh", "-c", &script]);
        command.current_dir(self.directory(side));
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("TZ", "UTC");
        // A discovery cache lasts for one file, so that no file depends on those before it.
        command.env("HOME", self.root.join(format!("home-{}-{side}", self.namespace)));
        command.env("CTL", tool).env("KUBECONFIG", kubeconfig).envs(self.environment.iter().copied());
        // kubectl starts faster without collecting garbage.
        command.env("GOGC", "off");
        command.stdin(Stdio::null()).output().context("cannot start sh")
    }

    fn diff(&self, results: &[String]) -> Result<String> {
        let names = ["kubectl", "wlctl"];
        for (name, text) in names.iter().zip(results) {
            fs::write(self.root.join(name), text)?;
        }
        let output = Command::new("diff").arg("-au").args(names).current_dir(self.root).output()?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Runs `work` for both sides concurrently.
fn both<T: Send>(work: impl Fn(usize) -> T + Sync) -> [T; 2] {
    std::thread::scope(|scope| {
        let second = scope.spawn(|| work(1));
        [work(0), second.join().expect("the work does not panic")]
    })
}

fn scripts() -> Result<Vec<PathBuf>> {
    let default_path = || Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/operating/wlctl/commands");
    let path = std::env::var_os("WLCTL_COMMANDS").map_or_else(default_path, PathBuf::from);
    if path.is_file() {
        return Ok(vec![path]);
    }
    let mut paths = path.read_dir()?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Serves the files of a directory until the test ends, and returns the URL.
fn serve(directory: PathBuf) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The command that asked fails, and is reported.
            let _ = respond(&stream, &directory);
        }
    });
    Ok(url)
}

fn respond(mut stream: &TcpStream, directory: &Path) -> Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split(' ').nth(1)).context("no request")?;
    let (status, body) = match fs::read(directory.join(path.trim_start_matches('/'))) {
        Ok(body) => ("200 OK", body),
        Err(_) => ("404 Not Found", Vec::new()),
    };
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len())?;
    Ok(stream.write_all(&body)?)
}
