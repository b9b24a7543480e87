//! The built-in ingress on a lab, called from outside at the addresses that it publishes.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_tests::http::url_host;
use windlass_tests::lab::{Lab, eventually, expect};

/// Responds with `$NAME`, and at `/cgi-bin/client` with the forwarded address. On SIGTERM it closes its listener
/// at once and finishes the requests that it has.
const SERVER: &str = r#"mkdir -p /www/cgi-bin; echo $NAME >/www/index.html
printf '#!/bin/sh\necho; echo $HTTP_X_FORWARDED_FOR\n' >/www/cgi-bin/client; chmod +x /www/cgi-bin/client
httpd -f -p 8080 -h /www &
trap 'kill $!; while pidof httpd; do sleep 0.1; done; exit 0' TERM
wait"#;

struct Site {
    lab: Lab,
    namespace: &'static str,
}

impl Site {
    fn new(namespace: &'static str) -> Result<Self> {
        let lab = Lab::open()?;
        lab.namespace(namespace)?;
        Ok(Self { lab, namespace })
    }

    fn kubectl(&self, arguments: &str) -> Result<String> {
        self.lab.kubectl(&format!("-n {} {arguments}", self.namespace))
    }

    fn apply(&self, manifest: impl ToString) -> Result<()> {
        self.lab.apply(self.namespace, &manifest.to_string()).map(drop)
    }

    /// Waits until the field is set.
    fn field(&self, object: &str, path: &str) -> Result<String> {
        eventually(path, || {
            let value = self.kubectl(&format!("get {object} -o jsonpath={{{path}}}"))?;
            ensure!(!value.is_empty(), "empty in {object}");
            Ok(value)
        })
    }

    /// Starts the pod `name` behind the Service `service`.
    fn backend(&self, service: &str, name: &str) -> Result<()> {
        let container = json!({
            "name": "web", "image": "busybox:1", "command": ["sh", "-c", SERVER],
            "env": [{"name": "NAME", "value": name}],
            "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 1000},
        });
        let metadata = json!({"name": name, "labels": {"app": service}});
        self.apply(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [container]}}))?;
        let spec = json!({"selector": {"app": service}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]});
        self.apply(
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": service}, "spec": spec}),
        )
    }

    fn secret(&self, name: &str, chain: &str, key: &str) -> Result<()> {
        let data = json!({"tls.crt": chain, "tls.key": key});
        let kind = "kubernetes.io/tls";
        self.apply(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": kind, "stringData": data}))
    }

    /// Stores a new certificate for `NAME.test` in the Secret `name`, and writes it to `trusted`.
    fn certificate(&self, name: &str, trusted: &std::path::Path) -> Result<()> {
        let issued = rcgen::generate_simple_self_signed([format!("{name}.test")])?;
        std::fs::write(trusted, issued.cert.pem())?;
        self.secret(name, &issued.cert.pem(), &issued.signing_key.serialize_pem())
    }

    /// Creates an Ingress without a class, for the host `NAME.test` with the Secret `name`.
    fn ingress(&self, name: &str) -> Result<()> {
        self.apply(format!(
            "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: {name}}}, spec: {{
               tls: [{{hosts: [{name}.test], secretName: {name}}}], rules: [{{host: {name}.test, http: {{paths: [
               {{path: /, pathType: Prefix, backend: {{service: {{name: web, port: {{name: http}}}}}}}}]}}}}]}}}}"
        ))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = self.lab.kubectl(&format!("delete namespace {} --wait=false", self.namespace));
    }
}

/// The body of a successful response from `address`.
fn curl(address: &str, arguments: &str) -> Result<String> {
    let common = format!("-fsS --noproxy * --max-time 60 --connect-to ::{}: {arguments}", url_host(address));
    let output = Command::new("curl").args(common.split_whitespace()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

#[test]
fn a_tls_ingress_serves_through_a_bad_secret_a_renewal_and_a_rollout() -> Result<()> {
    let (site, trusted) = (Site::new("ingress")?, tempfile::NamedTempFile::new()?);
    site.backend("web", "old")?;
    site.certificate("shop", trusted.path())?;
    site.ingress("shop")?;
    let address = site.field("ingress/shop", ".status.loadBalancer.ingress[0].ip")?;
    let get = |path: &str| {
        curl(&address, &format!("--cacert {} https://shop.test/{path}", trusted.path().display()))
    };
    eventually("a response over TLS", || expect(&get("")?, "old"))?;
    let seen = get("cgi-bin/client -w %{local_ip}")?;
    let (forwarded, own) = seen.split_once('\n').context(seen.clone())?;
    assert_eq!(forwarded, own, "the backend sees the client's address");

    site.secret("broken", "nonsense", "nonsense")?;
    site.ingress("broken")?;
    eventually("an event", || {
        let events =
            site.kubectl("get events --field-selector involvedObject.name=broken,reason=InvalidCertificate")?;
        ensure!(events.contains("Secret ingress/broken cannot be used"), "{events}");
        Ok(())
    })?;
    expect(&get("")?, "old")?;

    site.certificate("shop", trusted.path())?;
    eventually("the new certificate", || expect(&get("")?, "old"))?;

    let (responses, is_over) = (Mutex::new(BTreeSet::new()), AtomicBool::new(false));
    let responses = || responses.lock().expect("no thread panics with the lock");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let response = get("").unwrap_or_else(|error| error.to_string());
                responses().insert(response);
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        let has_seen =
            |name: &str| eventually(name, || responses().get(name).map(drop).context("no response yet"));
        let rollout =
            has_seen("old").and_then(|()| site.backend("web", "new")).and_then(|()| has_seen("new"));
        let rollout = rollout.and_then(|()| site.kubectl("delete pod old"));
        is_over.store(true, Ordering::Relaxed);
        rollout
    })?;
    assert_eq!(Vec::from_iter(responses().iter()), ["new", "old"]);
    Ok(())
}

#[test]
fn a_password_from_a_secret_guards_a_rewritten_path_to_an_external_name() -> Result<()> {
    let site = Site::new("annotations")?;
    site.backend("web", "web")?;
    site.kubectl("create service externalname alias --external-name=web.annotations.svc.cluster.local")?;
    site.kubectl("create secret generic users --from-literal=auth=user:{PLAIN}pass")?;
    let annotations = ["auth-type=basic", "auth-secret=users", "rewrite-target=/$1"]
        .map(|annotation| format!("--annotation=nginx.ingress.kubernetes.io/{annotation}"));
    site.kubectl(&format!(
        "create ingress web --rule=guarded.test/app/(.*)=alias:80 {}",
        annotations.join(" ")
    ))?;
    let address = site.field("ingress/web", ".status.loadBalancer.ingress[0].ip")?;
    let get = |login: &str| curl(&address, &format!("-u {login} http://guarded.test/app/index.html"));
    let fails = |login, status| {
        ensure!(get(login).is_err_and(|error| error.to_string().contains(status)), "no {status}");
        Ok(())
    };
    eventually("a response", || expect(&get("user:pass")?, "web"))?;
    fails("user:wrong", "401")?;
    site.kubectl("delete secret users")?;
    eventually("the Ingress to fail closed", || fails("user:pass", "503"))
}

#[test]
fn the_ingress_runs_on_control_planes_only_and_without_privileges() -> Result<()> {
    let lab = Lab::open()?;
    let pid = |node: &str| {
        let status: Value = serde_json::from_str(&lab.wladm("status -o json")?)?;
        let named = |all: &Value, name: &str| all.as_array()?.iter().find(|one| one["name"] == name).cloned();
        anyhow::Ok(
            named(&named(&status, node).context("no such node")?["services"], "ingress")
                .map(|one| one["pid"].clone()),
        )
    };
    assert_eq!(pid("worker1")?, None);
    eventually("the ingress to drop its privileges", || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", pid("cp1")?.context("no service")?))?;
        let field =
            |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("absent").trim();
        let found = ["Uid:", "Groups:", "CapPrm:", "CapBnd:", "NoNewPrivs:"].map(field).join(" ");
        expect(&found, "65522\t65522\t65522\t65522  0000000000000400 0000000000000400 1")
    })
}

mod disruptive {
    use super::*;

    const KINDS: [(&str, &str); 3] =
        [("GatewayClass", "gatewayclasses"), ("Gateway", "gateways"), ("HTTPRoute", "httproutes")];

    fn crd((kind, plural): (&str, &str)) -> Value {
        let scope = if kind == "GatewayClass" { "Cluster" } else { "Namespaced" };
        windlass_tests::crd::schemaless_crd("gateway.networking.k8s.io", kind, plural, scope)
    }

    #[test]
    fn an_http_route_splits_by_weight_once_the_crds_are_installed() -> Result<()> {
        let site = Site::new("gateway")?;
        let result = split(&site);
        for (_, plural) in KINDS {
            site.kubectl(&format!("delete crd {plural}.gateway.networking.k8s.io --ignore-not-found"))?;
        }
        result
    }

    fn split(site: &Site) -> Result<()> {
        ["blue", "green"].into_iter().try_for_each(|name| site.backend(name, name))?;
        KINDS.into_iter().try_for_each(|kind| site.apply(crd(kind)))?;
        let apply = |kind: &str, spec: Value| {
            let version = "gateway.networking.k8s.io/v1";
            let object =
                json!({"apiVersion": version, "kind": kind, "metadata": {"name": "site"}, "spec": spec});
            eventually("the kind is served", || site.apply(&object))
        };
        let weigh = |blue: u32, green: u32| {
            let backends = [("blue", blue), ("green", green)];
            let backends = backends.map(|(name, weight)| json!({"name": name, "port": 80, "weight": weight}));
            apply(
                "HTTPRoute",
                json!({"parentRefs": [{"name": "site"}], "rules": [{"backendRefs": backends}]}),
            )
        };
        apply("GatewayClass", json!({"controllerName": "windlass.dev/ingress"}))?;
        let listener = json!({"name": "http", "port": 8080, "protocol": "HTTP"});
        apply("Gateway", json!({"gatewayClassName": "site", "listeners": [listener]}))?;
        weigh(1, 1)?;
        let address = site.field("gateway/site", ".status.addresses[0].value")?;
        let reaches = |expected: &str| {
            let bodies = curl(&address, "http://site.test:8080/?[1-20]")?;
            expect(&Vec::from_iter(bodies.lines().collect::<BTreeSet<_>>()).join(" "), expected)
        };
        eventually("both backends", || reaches("blue green"))?;
        weigh(0, 1)?;
        eventually("the status of the second generation", || {
            let path = ".status.parents[0].conditions[*]['status','observedGeneration']";
            expect(&site.field("httproute/site", path)?, "True True 2 2")
        })?;
        eventually("one backend", || reaches("green"))?;

        let spec = json!({"gatewayClassName": "site", "listeners": [listener]});
        let version = "gateway.networking.k8s.io/v1";
        site.apply(
            json!({"apiVersion": version, "kind": "Gateway", "metadata": {"name": "other"}, "spec": spec}),
        )?;
        let other = site.field("gateway/other", ".status.addresses[0].value")?;
        eventually("another Gateway with the same listener", || {
            expect(&curl(&other, "--no-fail http://site.test:8080/")?, "no route")
        })?;
        reaches("green")?;
        site.kubectl("delete gateways --all")?;
        eventually("their addresses to be freed", || {
            let left = site.lab.kubectl("-n windlass-ingress get services,endpointslices -o name")?;
            ensure!(!left.contains("gw-"), "{left}");
            Ok(())
        })
    }
}
