//! An API server and its store alone, as processes in a network namespace with loopback only: no controllers, no nodes.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use serde_json::Value;
use tempfile::TempDir;

use crate::lab::binary;
use crate::network::isolate;
use crate::wire::RawConnection;

/// Users of the recorded conversations: token, name, uid, groups. The README of the recordings names them.
const USERS: &str = "\
admin-token,admin,u-admin,\"system:masters\"
alice-token,alice,u-alice
bob-token,bob,u-bob,\"dev\"
node-token,system:node:n1,u-node-n1,\"system:nodes\"
";

/// The flags that the recordings need. Files are in the server's own directory.
const FLAGS: &[&str] = &[
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--tls-cert-file=tls.crt",
    "--tls-private-key-file=tls.key",
    "--token-auth-file=tokens.csv",
    "--authorization-mode=Node,RBAC",
    "--service-account-key-file=sa.pub",
    "--service-account-signing-key-file=sa.key",
    "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
    "--service-cluster-ip-range=10.96.0.0/16",
    "--allow-privileged=true",
    "--enable-admission-plugins=NodeRestriction",
];

/// The store that the API server runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    /// `windlass-store`.
    Windlass,
    /// Debian's etcd.
    Etcd,
}

/// A running API server and its store, killed on drop.
#[derive(Debug)]
pub struct ApiServer {
    children: Vec<Child>,
    directory: TempDir,
    /// The store's client URL, `http://127.0.0.1:PORT`.
    pub store: String,
    /// The API server's URL, `https://127.0.0.1:PORT`.
    pub url: String,
}

impl ApiServer {
    /// Starts both processes and waits until the API server is ready.
    pub fn start(store: Store) -> Result<Self> {
        Self::start_with(store, &[])
    }

    /// Starts both processes with further API server flags, each as `--name=value`.
    pub fn start_with(store: Store, flags: &[&str]) -> Result<Self> {
        Self::store_alone(store, &[])?.serve(flags)?.ready()
    }

    /// Starts both processes on the contents of a snapshot of our store.
    pub fn restore(snapshot: &Path) -> Result<Self> {
        let flag = format!("--initial-snapshot={}", snapshot.display());
        Self::store_alone(Store::Windlass, &[&flag])?.serve(&[])?.ready()
    }

    /// Starts another API server binary, such as kube-apiserver, on `windlass-store`.
    pub fn start_other(executable: &Path, flags: &[&str]) -> Result<Self> {
        // Upstream's does not publish a loopback address.
        Self::store_alone(Store::Windlass, &[])?
            .serve_with(executable, &[flags, &["--endpoint-reconciler-type=none"]].concat())?
            .ready()
    }

    /// Starts a store without an API server; [`ApiServer::start_replica`] adds one.
    pub fn store_alone(store: Store, flags: &[&str]) -> Result<Self> {
        let [client, peer, metrics] = [free_port()?, free_port()?, free_port()?];
        let at = |port: u16| format!("http://127.0.0.1:{port}");
        let mut server = Self::new(at(client))?;
        let executable = match store {
            Store::Windlass => binary("windlass-store"),
            Store::Etcd => "etcd".into(),
        };
        let path = server.directory.path().to_owned();
        server.run(
            Command::new(executable)
                .args(["--name", "one", "--data-dir"])
                .arg(path.join("data"))
                .args(flags)
                .args(["--listen-client-urls", &at(client), "--advertise-client-urls", &at(client)])
                .args(["--listen-peer-urls", &at(peer), "--initial-advertise-peer-urls", &at(peer)])
                .args([
                    "--initial-cluster",
                    &format!("one={}", at(peer)),
                    "--listen-metrics-urls",
                    &at(metrics),
                ]),
            "store",
        )?;
        Ok(server)
    }

    /// Starts another API server on the same store, without waiting for readiness.
    pub fn start_replica(&self, flags: &[&str]) -> Result<Self> {
        Self::new(self.store.clone())?.serve(flags)
    }

    /// Starts an API server on an existing store (`members` as for `--etcd-servers`), without waiting for readiness.
    pub fn on(members: &str) -> Result<Self> {
        Self::new(members.to_owned())?.serve(&[])
    }

    fn new(store: String) -> Result<Self> {
        let url = format!("https://127.0.0.1:{}", free_port()?);
        Ok(Self { children: Vec::new(), directory: tempfile::tempdir()?, store, url })
    }

    fn serve(self, flags: &[&str]) -> Result<Self> {
        self.serve_with(&binary("windlass-apiserver"), flags)
    }

    fn serve_with(mut self, executable: &Path, flags: &[&str]) -> Result<Self> {
        write_secrets(self.directory.path())?;
        let is_given = |default_flag: &str| {
            flags.iter().any(|flag| flag.split('=').next() == default_flag.split('=').next())
                || default_flag.starts_with("--authorization-mode=")
                    && flags.iter().any(|flag| flag.starts_with("--authorization-config="))
        };
        let mut command = Command::new(executable);
        command.args([
            "--etcd-servers",
            &self.store,
            "--secure-port",
            self.address().trim_start_matches("127.0.0.1:"),
        ]);
        command
            .args(FLAGS.iter().filter(|default_flag| !is_given(default_flag)))
            .args(flags)
            .current_dir(&self.directory);
        self.run(&mut command, "apiserver")?;
        Ok(self)
    }

    /// Starts an API server whose store never responds.
    pub fn without_store() -> Result<Self> {
        Self::new(format!("http://127.0.0.1:{}", free_port()?))?.serve(&[])
    }

    /// The API server's process ID.
    pub fn pid(&self) -> Result<u32> {
        Ok(self.children.last().context("the API server was not started")?.id())
    }

    /// Sends SIGTERM to the API server.
    pub fn terminate(&self) -> Result<()> {
        self.signal("-TERM")
    }

    /// Sends the API server a signal, such as `-STOP`.
    pub fn signal(&self, signal: &str) -> Result<()> {
        let server = self.pid()?;
        ensure!(
            Command::new("kill").args([signal, &server.to_string()]).status()?.success(),
            "cannot signal the API server"
        );
        Ok(())
    }

    /// Requests a path with curl. Returns the status and the body, as a string unless it is JSON.
    pub fn curl(&self, path: &str, arguments: &[&str]) -> Result<(u16, Value)> {
        let mut command = Command::new("curl");
        // Over HTTP/2, older versions of curl lose a rejection that arrives before they have sent the body.
        command.arg("--http1.1");
        command
            .args(["-sS", "--max-time", "120", "-w", "\n%{http_code}", "--cacert"])
            .arg(self.certificate());
        let output = command.args(arguments).arg(format!("{}{path}", self.url)).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8(output.stdout)?;
        let (body, status) = text.rsplit_once('\n').context("curl prints the status")?;
        Ok((status.parse()?, serde_json::from_str(body).unwrap_or_else(|_| body.into())))
    }

    /// Sends a request such as `GET /api` as a user such as `admin`. Returns the body if the status is as expected.
    pub fn request(&self, user: &str, request: &str, body: &Value, expected: u16) -> Result<Value> {
        let (method, path) = request.split_once(' ').context("a request has a method and a path")?;
        let (token, text) = (format!("Authorization: Bearer {user}-token"), body.to_string());
        let mut arguments = vec!["-X", method, "-H", &token];
        if !body.is_null() {
            arguments.extend(["--json", &text]);
        }
        let (status, response) = self.curl(path, &arguments)?;
        ensure!(status == expected, "{request}: {status} {response}");
        Ok(response)
    }

    /// Writes the users' tokens for the player of the recordings, and returns the file.
    pub fn tokens(&self) -> Result<std::path::PathBuf> {
        let path = self.directory.path().join("tokens.json");
        fs::write(
            &path,
            r#"{"admin": "admin-token", "alice": "alice-token", "bob": "bob-token", "node": "node-token"}"#,
        )?;
        Ok(path)
    }

    /// A kubeconfig for the administrator.
    pub fn kubeconfig(&self) -> Result<std::path::PathBuf> {
        let path = self.directory.path().join("kubeconfig");
        let text = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: test\n\
             contexts: [{{name: test, context: {{cluster: test, user: admin}}}}]\n\
             clusters: [{{name: test, cluster: {{server: '{}', certificate-authority: tls.crt}}}}]\n\
             users: [{{name: admin, user: {{token: admin-token}}}}]\n",
            self.url
        );
        fs::write(&path, text)?;
        Ok(path)
    }

    /// The API server's address, `127.0.0.1:PORT`.
    pub fn address(&self) -> &str {
        self.url.trim_start_matches("https://")
    }

    /// The path of the API server's serving certificate.
    pub fn certificate(&self) -> std::path::PathBuf {
        self.directory.path().join("tls.crt")
    }

    /// The API server's peak resident memory, in MiB.
    pub fn peak_memory(&self) -> Result<u64> {
        let server = self.pid()?;
        let status = fs::read_to_string(format!("/proc/{server}/status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let size =
            line.and_then(|line| line.split_whitespace().next()).context("/proc/PID/status has no VmHWM")?;
        Ok(size.parse::<u64>()? / 1024)
    }

    fn run(&mut self, command: &mut Command, name: &str) -> Result<()> {
        let log = fs::File::create(self.directory.path().join(format!("{name}.log")))?;
        // A backtrace would push the reason for a failure out of the log's last lines.
        command.env("RUST_LIB_BACKTRACE", "0");
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.children
            .push(child.with_context(|| format!("cannot start {}", command.get_program().display()))?);
        Ok(())
    }

    /// Waits until `/readyz` succeeds.
    pub fn ready(mut self) -> Result<Self> {
        let started = Instant::now();
        loop {
            let ready = match self.readyz("") {
                // Anonymous requests are off.
                Ok((401, _)) => self.readyz("Authorization: Bearer admin-token\r\n"),
                ready => ready,
            };
            if matches!(ready, Ok((200, _))) {
                return Ok(self);
            }
            let ended = self.children.iter_mut().any(|child| matches!(child.try_wait(), Ok(Some(_))));
            ensure!(!ended && started.elapsed() < Duration::from_secs(60), "not ready:\n{}", self.logs());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Polling with curl would take much of the CPU from the starting server.
    fn readyz(&self, headers: &str) -> Result<(u16, String)> {
        let mut wire = RawConnection::open(self, "http/1.1")?;
        wire.send(format!("GET /readyz HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n").as_bytes())?;
        wire.response()
    }

    /// The last lines of both logs.
    pub fn logs(&self) -> String {
        let last = |name: &str| {
            let text = fs::read_to_string(self.directory.path().join(name)).unwrap_or_default();
            let lines: Vec<_> = text.lines().collect();
            format!("{name}:\n{}\n", lines[lines.len().saturating_sub(20)..].join("\n"))
        };
        last("store.log") + &last("apiserver.log")
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        for child in self.children.iter_mut().rev() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Reserves a port below the ephemeral range until this process ends. Calls [`isolate`] first.
pub fn free_port() -> Result<u16> {
    isolate()?;
    let claim = |port: &u16| {
        // The UDP port of the same number is the reservation.
        let claim = UdpSocket::bind(("127.0.0.1", *port)).map(std::mem::forget);
        claim.is_ok() && TcpListener::bind(("127.0.0.1", *port)).is_ok()
    };
    (25_000..30_000).find(claim).context("no port is free")
}

fn write_secrets(directory: &Path) -> Result<()> {
    let key = KeyPair::generate()?;
    let certificate =
        CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()])?.self_signed(&key)?;
    fs::write(directory.join("tls.crt"), certificate.pem())?;
    fs::write(directory.join("tls.key"), key.serialize_pem())?;
    let accounts = KeyPair::generate()?;
    fs::write(directory.join("sa.key"), accounts.serialize_pem())?;
    fs::write(directory.join("sa.pub"), accounts.public_key_pem())?;
    fs::write(directory.join("tokens.csv"), USERS)?;
    Ok(())
}
