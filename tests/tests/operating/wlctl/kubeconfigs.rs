//! Kubeconfigs as people have them, with mock plugins and proxies; and the verbs that run until they are stopped.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use tempfile::TempDir;
use windlass_tests::lab::{binary, expect};
use windlass_tests::running::Running;
use windlass_tests::server::{ApiServer, Store};

/// Prints the file `status` as its credential, and notes each run in `runs`.
const PLUGIN: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
echo "$1 $GREETING $KUBERNETES_EXEC_INFO" >> runs
printf '{"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": %s}' "$(cat status)"
"#;
const WHOAMI: &str = "auth whoami -o jsonpath={.status.userInfo.username}";

/// A server, and a home directory whose kubeconfig leads to it.
struct Home {
    server: ApiServer,
    directory: TempDir,
}

impl Home {
    fn new(flags: &[&str]) -> Result<Self> {
        let home =
            Self { server: ApiServer::start_with(Store::Windlass, flags)?, directory: tempfile::tempdir()? };
        fs::create_dir(home.path(".kube"))?;
        fs::copy(home.server.certificate(), home.path("ca.crt"))?;
        fs::write(home.path("plugin"), PLUGIN)?;
        fs::set_permissions(home.path("plugin"), fs::Permissions::from_mode(0o755))?;
        home.configure(json!({}), json!({"token": "admin-token"}))?;
        Ok(home)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn configure(&self, changes: Value, user: Value) -> Result<()> {
        let mut cluster = json!({"server": self.server.url, "certificate-authority": "../ca.crt"});
        changes.as_object().into_iter().flatten().for_each(|(key, value)| cluster[key] = value.clone());
        let config = json!({
            "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": user}],
        });
        Ok(fs::write(self.path(".kube/config"), config.to_string())?)
    }

    fn use_plugin(&self, mode: &str, status: Value) -> Result<()> {
        let exec = json!({
            "apiVersion": "client.authentication.k8s.io/v1", "command": "../plugin", "interactiveMode": mode,
            "args": ["hello"], "env": [{"name": "GREETING", "value": "there"}], "provideClusterInfo": true,
        });
        fs::write(self.path("status"), status.to_string())?;
        fs::write(self.path("runs"), "")?;
        self.configure(json!({}), json!({"exec": exec}))
    }

    fn runs(&self) -> Result<usize> {
        Ok(fs::read_to_string(self.path("runs"))?.lines().count())
    }

    /// A shell command in which `wlctl` is the binary under test, and no proxy is set.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("bash");
        let path = format!("{}:/usr/bin:/bin", binary("wlctl").with_file_name("").display());
        command.args(["-c", line]).env_clear().env("PATH", path).env("HOME", self.directory.path());
        command.current_dir(&self.directory);
        command
    }

    /// Runs a shell command and returns its stdout followed by its stderr.
    fn shell(&self, line: &str) -> Result<String> {
        let output = self.command(line).output()?;
        Ok(String::from_utf8([output.stdout, output.stderr].concat())?.trim().to_owned())
    }

    fn expect_user(&self, variables: &str, user: &str) -> Result<()> {
        expect(&self.shell(&format!("{variables} wlctl {WHOAMI}"))?, user)
    }

    fn expect_failure(&self, variables: &str, cause: &str) -> Result<()> {
        let text = self.shell(&format!("{variables} wlctl {WHOAMI}; echo code $?"))?;
        ensure!(text.starts_with("code 1") && text.contains(cause), "{text}");
        Ok(())
    }
}

#[test]
fn plugins_run_once_and_again_when_their_credential_expires() -> Result<()> {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(parameters, KeyPair::generate()?)?;
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, ca.pem())?;
    let home = Home::new(&[&format!("--client-ca-file={}", file.path().display())])?;
    home.use_plugin("IfAvailable", json!({"token": "admin-token"}))?;
    expect(&home.shell("wlctl get namespace default -o name")?, "namespace/default")?;
    let runs = fs::read_to_string(home.path("runs"))?;
    let info: Value = serde_json::from_str(runs.strip_prefix("hello there ").context(runs.clone())?)?;
    ensure!(
        info["spec"]["interactive"] == false && info["spec"]["cluster"]["server"] == home.server.url,
        "{info}"
    );
    expect(&home.shell(&format!("wlctl --token=bob-token {WHOAMI}"))?, "bob")?;
    ensure!(home.runs()? == 1, "a token takes the plugin's place");

    home.use_plugin("Always", json!({"token": "alice-token"}))?;
    home.expect_failure("", "standard input is not a terminal")?;
    expect(&home.shell(&format!("script -qec 'wlctl {WHOAMI}' /dev/null"))?, "alice")?;
    let text = home.shell("echo '{}' | script -qec 'wlctl apply -f -' /dev/null")?;
    ensure!(text.contains("used by stdin resource manifest reader"), "{text}");

    // One process meets an expired token, a rejected one, a certificate that has expired, and one that lasts.
    let (key, mut parameters) = (KeyPair::generate()?, CertificateParams::default());
    parameters.distinguished_name.push(DnType::CommonName, "carol");
    let certificate = json!({"clientCertificateData": parameters.signed_by(&key, &ca)?.pem(), "clientKeyData": key.serialize_pem()});
    let expired = |mut status: Value| {
        status["expirationTimestamp"] = json!("2001-01-01T00:00:00Z");
        status
    };
    home.use_plugin("Never", Value::Null)?;
    let mut proxy = Running::start(&mut home.command("exec wlctl proxy --port=0"))?;
    let address = proxy.line()?.replace("Starting to serve on ", "");
    let request = format!(
        r#"curl -s {address}/apis/authentication.k8s.io/v1/selfsubjectreviews --json '{{"kind": "SelfSubjectReview"}}'"#
    );
    for (status, response, runs) in [
        (expired(json!({"token": "alice-token"})), "alice", 1),
        (json!({"token": "revoked"}), "Unauthorized", 2),
        (expired(certificate), "carol", 3),
        (json!({"token": "bob-token", "expirationTimestamp": "2999-01-01T00:00:00Z"}), "bob", 4),
        (json!({"token": "alice-token"}), "bob", 4),
    ] {
        fs::write(home.path("status"), status.to_string())?;
        let text = home.shell(&request)?;
        ensure!(
            text.contains(response) && home.runs()? == runs,
            "expected {response} after {runs} runs: {text}"
        );
    }
    expect(&home.shell(&format!("curl -s -H 'Host: example.test' {address}/version"))?, "Forbidden")?;

    let missing = json!({"apiVersion": "client.authentication.k8s.io/v1beta1", "command": "./none", "installHint": "Ask Bob"});
    home.configure(json!({}), json!({"exec": missing}))?;
    home.expect_failure("", "none not found\n\nAsk Bob")
}

#[test]
fn the_kuberc_policy_decides_which_plugins_run() -> Result<()> {
    let home = Home::new(&[])?;
    home.use_plugin("Never", json!({"token": "alice-token"}))?;
    let set =
        |policy: &str| home.shell(&format!("wlctl kuberc set --section credentialplugin --policy {policy}"));
    set("Allowlist --allowlist-entry command=sh")?;
    home.expect_failure("", "is not permitted by the credential plugin allowlist")?;
    set("DenyAll")?;
    home.expect_failure("", "policy set to \"DenyAll\"")?;
    home.shell("wlctl __complete -- get ''; echo '[' >> .kube/kuberc")?;
    home.expect_failure("", ".kube/kuberc: yaml: line")?;
    for help in ["", "--help", "get -h", "help get"] {
        let text = home.shell(&format!("wlctl {help} && echo succeeded"))?;
        ensure!(text.contains("Usage:") && text.contains("succeeded\nWarning: kuberc"), "{text}");
    }
    let text = home.shell("wlctl exec pod -- ls --help")?;
    ensure!(text.starts_with("error: kuberc"), "{text}");
    ensure!(home.runs()? == 0, "a forbidden plugin ran");
    home.expect_user("KUBERC=off", "alice")?;
    fs::remove_file(home.path(".kube/kuberc"))?;
    set("Allowlist --allowlist-entry command=plugin")?;
    home.expect_user("PATH=$PATH:$HOME", "alice")?;

    // The kubeconfig's own PATH must not choose another executable under an allowed name.
    home.shell("mkdir other; ln -s /bin/false other/plugin")?;
    let env = json!([{"name": "PATH", "value": format!("{}:/usr/bin:/bin", home.path("other").display())}]);
    let exec = json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "plugin", "interactiveMode": "Never", "env": env});
    home.configure(json!({}), json!({"exec": exec}))?;
    home.expect_user("PATH=$PATH:$HOME", "alice")
}

#[test]
fn kuberc_options_are_not_recorded_and_extra_words_get_a_warning() -> Result<()> {
    let home = Home::new(&[])?;
    let options = json!([{"name": "output", "default": "jsonpath={.metadata.annotations.*}"}]);
    let kuberc = json!({
        "apiVersion": "kubectl.config.k8s.io/v1beta1", "kind": "Preference",
        "defaults": [{"command": "label pods", "options": options}],
        "aliases": [{"name": "tag", "command": "label pods", "options": options}],
    });
    fs::write(home.path(".kube/kuberc"), kuberc.to_string())?;
    expect(&home.shell("wlctl create configmap one")?, "configmap/one created")?;
    for verb in ["label", "tag"] {
        let text = home.shell(&format!("wlctl {verb} cm one {verb}=a --record --namespace=default; echo"))?;
        let (cause, warning) = text.split_once('\n').context(text.clone())?;
        expect(cause, &format!("wlctl label cm one {verb}=a --record=true --namespace=default"))?;
        ensure!(warning.contains(r#"command "label pods" is treated as "label""#), "{text}");
    }
    Ok(())
}

#[test]
fn waiting_for_creation_reads_standard_input_once() -> Result<()> {
    let home = Home::new(&[])?;
    home.shell("wlctl create configmap late --dry-run=client -o yaml > late.yaml")?;
    let mut wait =
        Running::start(&mut home.command("exec wlctl wait --for=create -f - -v 6 < late.yaml 2>&1"))?;
    while !wait.line()?.contains(r#"configmaps/late" status="404"#) {}
    home.shell("wlctl create -f late.yaml")?;
    while wait.line()? != "configmap/late condition met" {}
    Ok(())
}

#[test]
fn an_expired_id_token_is_refreshed_and_stored() -> Result<()> {
    let (home, runtime) = (Home::new(&[])?, tokio::runtime::Runtime::new()?);
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
    let issuer = format!("http://{}", listener.local_addr()?);
    let metadata = json!({"token_endpoint": format!("{issuer}/token")}).to_string();
    static IS_SPENT: AtomicBool = AtomicBool::new(false);
    let redeem = |headers: HeaderMap, form: String| async move {
        let basic = headers.get("authorization").and_then(|value| value.to_str().ok());
        match (basic, form.trim_start_matches("grant_type=refresh_token&refresh_token=")) {
            (Some("Basic Yzpz"), "a%2B1") => {
                (StatusCode::OK, r#"{"id_token": "alice-token", "refresh_token": "a2"}"#)
            }
            (_, "once") if !IS_SPENT.swap(true, Ordering::Relaxed) => {
                // Lets the other commands reach their own refresh.
                tokio::time::sleep(std::time::Duration::from_millis(300)).await;
                (StatusCode::OK, r#"{"id_token": "bob-token", "refresh_token": "next"}"#)
            }
            (None, "b&client_id=c&client_secret=s") => (StatusCode::OK, r#"{"id_token": "bob-token"}"#),
            _ => (StatusCode::BAD_REQUEST, r#"{"error": "invalid_grant"}"#),
        }
    };
    let routes =
        Router::new().route("/.well-known/openid-configuration", get(metadata)).route("/token", post(redeem));
    runtime.spawn(axum::serve(listener, routes).into_future());
    let configure = |refresh_token: &str| {
        // The claims are {"exp":1}.
        let config = json!({
            "idp-issuer-url": issuer, "client-id": "c", "client-secret": "s",
            "id-token": "e30.eyJleHAiOjF9.", "refresh-token": refresh_token,
        });
        home.configure(json!({}), json!({"auth-provider": {"name": "oidc", "config": config}}))
    };
    for (refresh_token, user, stored) in [("a+1", "alice", "alice-token a2"), ("b", "bob", "bob-token b")] {
        configure(refresh_token)?;
        home.expect_user("", user)?;
        expect(&home.shell("wlctl config view --raw -o jsonpath='{..id-token} {..refresh-token}'")?, stored)?;
    }
    configure("once")?;
    expect(&home.shell(&format!("for _ in 1 2 3; do wlctl {WHOAMI} & done; wait"))?, "bobbobbob")?;
    configure("revoked")?;
    home.expect_failure("", "failed to refresh token: 400 Bad Request invalid_grant")?;
    configure("")?;
    home.expect_failure("", "cannot refresh without refresh-token")
}

#[test]
fn lists_roots_names_and_proxies_lead_to_the_server() -> Result<()> {
    let home = Home::new(&[])?;
    fs::write(home.path("token"), "bob-token\n")?;
    fs::write(home.path("first"), "users: [{name: u, user: {tokenFile: token}}]")?;
    home.expect_user("KUBECONFIG=absent:first::.kube/config", "bob")?;
    home.expect_failure("KUBECONFIG=first", "no server is configured")?;

    let admin = || json!({"token": "admin-token"});
    home.configure(json!({"certificate-authority": null}), admin())?;
    home.expect_user("SSL_CERT_FILE=ca.crt", "admin")?;
    fs::write(
        home.path("other.crt"),
        rcgen::generate_simple_self_signed(["other.test".to_owned()])?.cert.pem(),
    )?;
    home.expect_failure("SSL_CERT_FILE=other.crt", "invalid peer certificate")?;
    home.configure(json!({"certificate-authority": null, "insecure-skip-tls-verify": true}), admin())?;
    home.expect_user("", "admin")?;
    home.configure(json!({"tls-server-name": "other.test"}), admin())?;
    home.expect_failure("", "not valid for name")?;

    // Only the proxy knows where this name leads.
    let (proxy, requests) = proxy(home.server.address().to_owned())?;
    let remote = |url: Value| json!({"server": "https://cluster.test:6443", "tls-server-name": "localhost", "proxy-url": url});
    home.configure(remote(Value::Null), admin())?;
    home.expect_user(&format!("HTTPS_PROXY=http://user:p%40ss@{proxy} NO_PROXY=other.test"), "admin")?;
    let request = requests.try_recv()?;
    ensure!(
        request.starts_with("CONNECT cluster.test:6443 ") && request.contains("Basic dXNlcjpwQHNz"),
        "{request}"
    );
    home.configure(remote(json!(format!("socks5://{proxy}"))), admin())?;
    home.expect_user("NO_PROXY='*'", "admin")?;
    expect(&requests.try_recv()?, "SOCKS cluster.test")?;
    home.configure(json!({}), admin())?;
    home.expect_user(&format!("HTTPS_PROXY={proxy}"), "admin")?;
    ensure!(requests.try_recv().is_err(), "loopback is never proxied");
    Ok(())
}

#[test]
fn watches_and_completion_follow_the_cluster() -> Result<()> {
    let home = Home::new(&[])?;
    home.shell("wlctl create configmap first")?;
    let mut table =
        Running::start(&mut home.command("exec wlctl get configmaps -w --output-watch-events -L a"))?;
    let mut json =
        Running::start(&mut home.command("exec wlctl get configmap first -w --output-watch-events -o json"))?;
    let mut next = |event: &str| {
        let (row, document) = (table.line()?, json.line()?);
        let row = if row.starts_with("EVENT ") { table.line()? } else { row };
        ensure!(row.starts_with(&format!("{event:8}   first ")), "{row}");
        ensure!(serde_json::from_str::<Value>(&document)?["type"] == event, "{document}");
        Ok(row)
    };
    next("ADDED")?;
    home.shell("wlctl label configmap first a=b")?;
    ensure!(next("MODIFIED")?.ends_with(" b"), "the row has the label");

    for (line, word, completed) in [
        ("rollout sta", "sta", "status"),
        ("get --kubec", "--kubec", "--kubeconfig"),
        ("get configm", "configm", "configmaps"),
        ("describe cm/fi", "cm/fi", "cm/first"),
        ("get pods --namespace=kube-sy", "kube-sy", "kube-system"),
        ("-n kube-public get cm fi", "fi", ""),
    ] {
        let call = format!("COMP_LINE='wlctl {line}'; COMP_POINT=${{#COMP_LINE}}; _wlctl wlctl '{word}'");
        expect(
            &home.shell(&format!("source <(wlctl completion bash); {call}; echo \"${{COMPREPLY[@]}}\""))?,
            completed,
        )?;
    }
    home.shell("wlctl delete configmap first")?;
    next("DELETED").map(drop)
}

/// An HTTP and SOCKS5 proxy that takes every client to `server`. Returns its address, and what clients ask for.
fn proxy(server: String) -> Result<(String, Receiver<String>)> {
    let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0")?, channel());
    let address = listener.local_addr()?.to_string();
    let serve = move |mut client: TcpStream| -> Result<()> {
        let mut reader = BufReader::new(client.try_clone()?);
        let mut request = String::new();
        let response: &[u8] = if reader.fill_buf()?.first() == Some(&5) {
            let mut head = [0; 5];
            reader.read_exact(&mut head[..3])?;
            client.write_all(&[5, 0])?;
            reader.read_exact(&mut head)?;
            request.push_str("SOCKS ");
            reader.by_ref().take(head[4].into()).read_to_string(&mut request)?;
            reader.read_exact(&mut head[..2])?;
            &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]
        } else {
            while reader.read_line(&mut request)? > 2 {}
            b"HTTP/1.1 200 OK\r\n\r\n"
        };
        sender.send(request)?;
        client.write_all(response)?;
        let mut upstream = TcpStream::connect(&server)?;
        let mut from_upstream = upstream.try_clone()?;
        std::thread::spawn(move || std::io::copy(&mut from_upstream, &mut client));
        std::thread::spawn(move || {
            (std::io::copy(&mut reader, &mut upstream), upstream.shutdown(Shutdown::Both))
        });
        Ok(())
    };
    std::thread::spawn(move || listener.incoming().flatten().try_for_each(serve));
    Ok((address, requests))
}
