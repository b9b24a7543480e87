//! Certificates renew, and CAs and the service-account key rotate, while the cluster serves.

mod keys;

mod disruptive {
    use std::path::Path;
    use std::process::Command;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::{Duration, Instant};

    use anyhow::{Context, Result, ensure};
    use client::kubeconfig::Kubeconfig;
    use client::{Client, Config, Key, Protocol};
    use k8s_openapi::api::core::v1::Namespace;
    use serde_json::{Value, json};
    use windlass_tests::lab::{Lab, binary, eventually, expect};

    use super::keys;

    const LIFETIME: Duration = Duration::from_secs(60);
    const CONFIG: &str = "{apiVersion: wladm/v1, kind: ClusterConfig, certificateLifetime: 1m}";
    const IMAGE: &str = "example/busybox:1";
    const NODES: [&str; 2] = ["cp1", "worker1"];

    fn certs(lab: &Lab, node: &str, arguments: &str) -> Result<String> {
        lab.wladm(&format!("exec {node} -- {} certs {arguments}", binary("wladm").display()))
    }

    fn load_image(lab: &Lab, directory: &Path) -> Result<()> {
        let (source, archive) =
            (concat!(env!("CARGO_MANIFEST_DIR"), "/images/busybox"), directory.join("image"));
        let built = Command::new(binary("wladm"))
            .args(["image", "build", source, "-t", IMAGE, "-o"])
            .arg(&archive)
            .output()?;
        ensure!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
        lab.wladm(&format!("image load {}", archive.display())).map(drop)
    }

    /// Starts a pod called `name` on the worker.
    fn start_pod(lab: &Lab, name: &str) -> Result<()> {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
            "spec": {
                "nodeSelector": { "kubernetes.io/hostname": NODES[1] },
                "containers": [{ "name": "c", "image": IMAGE, "command": ["sh", "-c", "hostname; sleep 3600"] }],
            },
        });
        lab.apply("default", &pod.to_string())?;
        lab.kubectl(&format!("wait pod/{name} --for=condition=Ready --timeout=180s"))?;
        eventually("the pod's first log line", || expect(&lab.kubectl(&format!("logs {name}"))?, name))
    }

    /// Logs and exec need the certificates of the API server and the kubelet, each as client and as server.
    fn reach_pod(lab: &Lab, name: &str) -> Result<()> {
        expect(&lab.kubectl(&format!("logs {name}"))?, name)?;
        expect(&lab.kubectl(&format!("exec {name} -- hostname"))?, name)
    }

    /// The name and PID of every service.
    fn processes(lab: &Lab) -> Result<Vec<String>> {
        let status: Vec<Value> = serde_json::from_str(&lab.wladm("status -o json")?)?;
        let services = status.iter().filter_map(|node| node["services"].as_array()).flatten();
        Ok(services.map(|service| format!("{} {}", service["name"], service["pid"])).collect())
    }

    fn is_accepted(lab: &Lab, token: &str) -> Result<bool> {
        let review = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": { "token": token } });
        let arguments = ["create", "-f", "-", "-o", "jsonpath={.status.authenticated}"];
        Ok(lab.kubectl_with(&arguments, &review.to_string())? == "true")
    }

    fn administrator(lab: &Lab, directory: &Path) -> Result<Config> {
        let path = directory.join("kubeconfig");
        std::fs::write(&path, lab.wladm("kubeconfig")?)?;
        Ok(Config { protocol: Protocol::Rest, ..Kubeconfig::read(&path)?.config(None)? })
    }

    /// Runs `work` while kubectl writes and reads logs over and over. One failed request is an error.
    fn under_load(lab: &Lab, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let load = scope.spawn(|| {
                let mut round = 0;
                while !is_done.load(Ordering::Relaxed) {
                    round += 1;
                    lab.kubectl(&format!("annotate pod first --overwrite round={round}"))?;
                    reach_pod(lab, "first")?;
                    std::thread::sleep(Duration::from_millis(200));
                }
                anyhow::Ok(())
            });
            let result = work();
            is_done.store(true, Ordering::Relaxed);
            result.and(load.join().ok().context("the load panicked")?)
        })
    }

    #[test]
    fn certificates_renew_and_keys_rotate_without_a_restart() -> Result<()> {
        let (directory, runtime) = (tempfile::tempdir()?, tokio::runtime::Runtime::new()?);
        let (directory, _entered) = (directory.path(), runtime.enter());
        let config = directory.join("config");
        std::fs::write(&config, CONFIG)?;
        let flags = format!("--workers 1 --subnet 10.232.0.0/24 --isolated --config {}", config.display());
        let guard = Lab::create("certs", &flags)?;
        let (lab, first_expiry) = (&guard.lab, Instant::now() + LIFETIME + Duration::from_secs(1));
        let before = processes(lab)?;
        load_image(lab, directory)?;
        eventually("the default service account", || lab.kubectl("get serviceaccount default"))?;
        start_pod(lab, "first")?;
        let (old_token, old_admin) = (lab.kubectl("create token default")?, administrator(lab, directory)?);
        let (connected, default) = (Client::new(&old_admin)?, Key::new("", "default"));
        let read = |client: &Client| runtime.block_on(client.api::<Namespace>().get(&default));

        // The kubeconfig has only the old CA all this time.
        under_load(lab, || {
            keys::a_revocation_ends_requests_and_streams(lab, &runtime, directory, "first")?;
            keys::secrets_outlive_the_keys_that_encrypted_them(lab)?;
            keys::a_support_bundle_has_no_secret(lab, directory)?;
            std::thread::sleep(first_expiry.saturating_duration_since(Instant::now()));
            NODES.iter().try_for_each(|node| certs(lab, node, "check").map(drop))?;
            certs(lab, "cp1", "rotate-ca")?;
            certs(lab, "cp1", "rotate-service-account-key")?;
            ensure!(is_accepted(lab, &old_token)?, "the old token ended before --finish");
            read(&connected)?;
            certs(lab, "cp1", "rotate-service-account-key --finish").map(drop)
        })?;
        assert!(!is_accepted(lab, &old_token)?);
        assert!(is_accepted(lab, &lab.kubectl("create token default")?)?);

        lab.wladm("up")?;
        under_load(lab, || certs(lab, "cp1", "rotate-ca --finish").map(drop))?;
        // On the connection from before, and on a new one to a server that the client does trust.
        assert_eq!(read(&connected).unwrap_err().code(), Some(401));
        let new_admin = administrator(lab, directory)?;
        read(&Client::new(&new_admin)?)?;
        assert!(read(&Client::new(&Config { ca: new_admin.ca, ..old_admin.clone() })?).is_err());
        let published =
            lab.kubectl("-n kube-system get configmap extension-apiserver-authentication -o json")?;
        let old_ca = String::from_utf8(old_admin.ca)?;
        assert!(!published.contains(old_ca.lines().nth(1).context("the CA is not PEM")?));

        start_pod(lab, "second")?;
        reach_pod(lab, "second")?;
        for node in NODES {
            let table = certs(lab, node, "check")?;
            assert!(table.contains(" ca-20") && !table.contains("trusted CA"), "{table}");
        }
        assert_eq!(processes(lab)?, before);
        guard.finish(Ok(()))
    }
}
