//! The proxies as processes. The peers get their lightest configuration: routes from a file, all to one
//! upstream, one port, no log and no metrics.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::{Map, json};

use super::load::{BACKEND, DOMAIN, Load, Protocol, host};
use crate::servers::spawn;

/// How long a proxy may take to serve its routes.
const START_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Kind {
    #[value(skip)]
    Windlass,
    #[value(skip)]
    Before,
    Traefik,
    Nginx,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Windlass => "windlass",
            Self::Before => "before",
            Self::Traefik => "Traefik",
            Self::Nginx => "nginx",
        }
    }
}

/// The configuration that every proxy serves: `routes` hosts under one wildcard certificate (ECDSA P-256).
pub(super) struct Setup {
    directory: PathBuf,
    pub(super) routes: u16,
    pub(super) certificate: String,
    pub(super) key: String,
}

impl Setup {
    pub(super) fn new(directory: &Path, routes: u16, kubeconfig: &str) -> Result<Self> {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = rcgen::CertificateParams::new([format!("*.{DOMAIN}")])?.self_signed(&pair)?.pem();
        let key = pair.serialize_pem();
        for (name, text) in [("tls.crt", certificate.as_str()), ("tls.key", &key), ("kubeconfig", kubeconfig)]
        {
            fs::write(directory.join(name), text)?;
        }
        Ok(Self { directory: directory.to_owned(), routes, certificate, key })
    }
}

/// A running proxy, killed on drop.
pub(super) struct Proxy {
    process: Child,
    log: PathBuf,
}

impl Proxy {
    pub(super) fn start(kind: Kind, binary: &Path, setup: &Setup, protocol: Protocol) -> Result<Self> {
        let (mut command, directory) = (Command::new(binary), &setup.directory);
        match kind {
            Kind::Windlass | Kind::Before => {
                command.arg("--kubeconfig").arg(directory.join("kubeconfig")).arg("--leader-elect=false");
                command.arg(format!("--http-port={}", Protocol::Http.port()));
                command.arg(format!("--https-port={}", Protocol::Tls.port()));
            }
            Kind::Traefik => {
                let file = directory.join("traefik-routes.yaml");
                fs::write(&file, traefik(setup, protocol))?;
                command.args(["--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"]);
                command.arg(format!("--entryPoints.web.address=:{}", protocol.port()));
                command.arg(format!("--providers.file.filename={}", file.display()));
                command.arg("--providers.file.watch=false");
            }
            Kind::Nginx => {
                fs::write(directory.join("nginx.conf"), nginx(setup, protocol))?;
                command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory);
            }
        }
        Ok(Self { process: spawn(command, directory, "proxy")?, log: directory.join("proxy.log") })
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    pub(super) async fn ready(&mut self, load: &Load) -> Result<()> {
        let started = Instant::now();
        while let Err(error) = load.probe().await {
            if started.elapsed() > START_TIMEOUT || self.process.try_wait()?.is_some() {
                let log = fs::read_to_string(&self.log).unwrap_or_default();
                bail!("not ready: {error}\n{}", log.lines().rev().take(5).collect::<Vec<_>>().join("\n"));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn traefik(setup: &Setup, protocol: Protocol) -> String {
    let router = |route| {
        let mut router = json!({"rule": format!("Host(`{}`)", host(route)), "service": "backend"});
        if protocol != Protocol::Http {
            router["tls"] = json!({});
        }
        (format!("app-{route}"), router)
    };
    let routers: Map<_, _> = (0..setup.routes).map(router).collect();
    let services = json!({"backend": {"loadBalancer": {"servers": [{"url": format!("http://{BACKEND}")}]}}});
    let files =
        json!({"certFile": setup.directory.join("tls.crt"), "keyFile": setup.directory.join("tls.key")});
    json!({"http": {"routers": routers, "services": services}, "tls": {"certificates": [files]}}).to_string()
}

/// Renders nginx.conf: one process and one server block, with a map from host to upstream.
fn nginx(setup: &Setup, protocol: Protocol) -> String {
    let port = protocol.port();
    let listen = match protocol {
        Protocol::Http => format!("listen {port};"),
        _ => format!("listen {port} ssl http2; ssl_certificate tls.crt; ssl_certificate_key tls.key;"),
    };
    let hosts: String = (0..setup.routes).map(|route| host(route) + " backend;\n").collect();
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path .;")).concat();
    format!(
        "daemon off; master_process off; user root root; pid nginx.pid; error_log stderr; events {{}}
        http {{
            access_log off; keepalive_requests 1000000000; ssl_protocols TLSv1.2 TLSv1.3; {temporary}
            map_hash_max_size 262144; map_hash_bucket_size 128;
            map $host $target {{ {hosts} }}
            upstream backend {{ server {BACKEND}; keepalive 128; keepalive_requests 1000000000; }}
            server {{
                {listen}
                location / {{
                    proxy_pass http://$target; proxy_http_version 1.1;
                    proxy_set_header Connection \"\"; proxy_set_header Host $host;
                    proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
                }}
            }}
        }}"
    )
}
