//! Generates changes to few names and hosts, so that objects often meet.

use client::{Key, RawKind};
use k8s_openapi::ByteString;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::routes::objects::copies;
use crate::routes::objects::referenced::Referent;
use crate::routes::options::Role;

const NAMESPACES: [&str; 3] = ["a", "b", "c"];
const HOSTS: usize = 14;

#[derive(Debug)]
pub(super) enum Step {
    Event(RawKind, Value),
    /// The read of a Secret that is not watched.
    Fetch(Key, Vec<(&'static str, String)>),
}

pub(super) struct Generator {
    pub random: StdRng,
    /// The share of hosts that are wildcards or empty. With many, few builds are partial.
    wide_share: f64,
    /// The share of hosts that are wildcards of one label. No listener names these as often as `*.x.test`.
    wildcard_share: f64,
    /// The share of Ingresses with the same wildcard under `tls`, and that of those with a default backend.
    shared_tls_share: f64,
    default_backend_share: f64,
    /// Certificates with their keys, in PEM.
    certificates: [[String; 2]; 2],
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let certificates = [["h0.x.test", "h9.y.test"], ["*.x.test", "*.y.test"]].map(|hosts| {
            let made = rcgen::generate_simple_self_signed(hosts.map(str::to_owned)).unwrap();
            [made.cert.pem(), made.signing_key.serialize_pem()]
        });
        let mut share = |choices: [f64; 3]| choices[random.random_range(0..3)];
        Self {
            wide_share: share([0.0, 0.03, 0.1]),
            wildcard_share: share([0.0, 0.05, 0.15]),
            shared_tls_share: share([0.0, 0.3, 0.8]),
            default_backend_share: share([0.0, 0.0, 0.4]),
            random,
            certificates,
        }
    }

    pub(super) fn step(&mut self, role: Role) -> Step {
        let namespace = self.pick(&NAMESPACES);
        let (kind, name, mut object) = match self.random.random_range(0..43) {
            0..13 => ("Ingress", self.name("i", 4), self.ingress()),
            13..20 => (
                self.pick(&["HTTPRoute", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute"]),
                self.name("r", 2),
                self.route(),
            ),
            20..23 => ("Gateway", "gw".to_owned(), self.gateway()),
            23..28 => ("Service", self.name("v", 2), self.service()),
            28..34 => return self.secret(role, namespace),
            34 => ("EndpointSlice", self.name("v", 2), self.slice()),
            35 => ("ReferenceGrant", "all".to_owned(), self.grant()),
            36 => ("Namespace", namespace.to_owned(), self.namespace()),
            37 | 38 => ("ConfigMap", format!("hosts-{namespace}"), self.host_record(namespace)),
            39 | 40 => ("BackendTLSPolicy", self.name("p", 2), self.tls_policy()),
            41 => ("GatewayClass", "second".to_owned(), self.gateway_class()),
            _ => self.rare_object(),
        };

        object["kind"] = json!(kind);
        object["metadata"]["name"] = json!(name);
        let created = self.name("202", 4);
        object["metadata"]["uid"] = json!(format!("{kind}-{namespace}-{name}-{created}"));
        object["metadata"]["creationTimestamp"] = json!(created);
        object["metadata"]["namespace"] = json!(match kind {
            "Namespace" | "IngressClass" | "GatewayClass" => "",
            "ConfigMap" | "Challenges" => "windlass-ingress",
            _ => namespace,
        });
        self.event(object)
    }

    fn event(&mut self, object: Value) -> Step {
        Step::Event(if self.random.random_bool(0.25) { RawKind::Deleted } else { RawKind::Modified }, object)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())].clone()
    }

    fn name(&mut self, prefix: &str, count: usize) -> String {
        format!("{prefix}{}", self.random.random_range(0..count))
    }

    /// One item or, less often, two.
    fn some(&mut self, mut item: impl FnMut(&mut Self) -> Value) -> Value {
        (0..self.pick(&[1, 1, 1, 2])).map(|_| item(self)).collect()
    }

    fn is_wide(&mut self) -> bool {
        self.random.random_bool(self.wide_share)
    }

    fn host(&mut self) -> String {
        if self.is_wide() {
            return self.pick(&["", "*.x.test", "*.x.test", "*.test"]).to_owned();
        }
        if self.random.random_bool(self.wildcard_share) {
            return self.pick(&["*.y.test", "*.y.test", "*.h0.x.test"]).to_owned();
        }

        let number = self.random.random_range(0..HOSTS);
        let zone = if number < HOSTS / 2 { "x" } else { "y" };
        format!("{}h{number}.{zone}.test", self.pick(&["", "", "", "", "", "www."]))
    }

    fn backend(&mut self) -> Value {
        json!({"service": {"name": self.name("v", 2), "port": {"number": 80}}})
    }

    fn ingress(&mut self) -> Value {
        let rules = self.some(|own| {
            let path = json!({
                "path": own.pick(&["/", "/", "/auth", "/p/", "/p/.*"]),
                "pathType": own.pick(&["Prefix", "Prefix", "Exact", "ImplementationSpecific"]),
                "backend": own.backend(),
            });
            json!({"host": own.host(), "http": {"paths": [path]}})
        });
        let class = self.pick(&["windlass", "windlass", "windlass", "nginx"]);
        let mut spec = json!({"ingressClassName": class, "rules": rules});
        if self.random.random_bool(0.4) {
            let hosts = Vec::from_iter(self.random.random_bool(0.3).then(|| self.host()));
            spec["tls"] = json!([{"hosts": hosts, "secretName": self.name("s", 2)}]);
        }
        if self.random.random_bool(self.shared_tls_share) {
            spec["tls"] =
                self.some(|own| json!({"hosts": ["*.y.test"], "secretName": own.pick(&["s0", "s0", "s1"])}));
        }
        if self.is_wide() || self.random.random_bool(self.default_backend_share) {
            spec["defaultBackend"] = self.backend();
        }

        let mut annotations = json!({});
        for _ in 0..self.pick(&[0, 1, 1, 2]) {
            let namespace = self.pick(&NAMESPACES);
            let choices = [
                vec![("auth-url", format!("https://{}/auth", self.host()))],
                vec![("auth-url", format!("http://v0.{namespace}.svc/auth"))],
                vec![("auth-url", format!("https://{}/auth", self.host().to_uppercase()))],
                vec![("auth-url", "https://$host/auth".to_owned())],
                vec![("auth-tls-secret", self.name("s", 2))],
                vec![("auth-type", "basic".to_owned()), ("auth-secret", self.name("s", 2))],
                vec![("allowlist-source-range", "10.0.0.0/8".to_owned())],
                vec![("server-alias", self.host())],
                vec![("server-snippet", "deny all;".to_owned())],
                vec![("from-to-www-redirect", "true".to_owned())],
                vec![("canary", "true".to_owned()), ("canary-weight", "10".to_owned())],
                vec![("default-backend", self.name("v", 2))],
                vec![(self.pick(&["use-regex", "ssl-passthrough", "force-ssl-redirect"]), "true".to_owned())],
                vec![("router.priority", self.name("9", 3))],
                vec![("router.middlewares", "auth@file".to_owned())],
                vec![("router.entrypoints", self.pick(&["web", "websecure"]).to_owned())],
            ];
            for (name, value) in self.pick(&choices) {
                let controller = if name.starts_with("router.") { "traefik" } else { "nginx" };
                annotations[format!("{controller}.ingress.kubernetes.io/{name}")] = json!(value);
            }
        }
        json!({"metadata": {"annotations": annotations}, "spec": spec})
    }

    fn route(&mut self) -> Value {
        let parents = self.some(|own| {
            let kind = own.pick(&["Gateway", "Gateway", "Gateway", "Gateway", "ListenerSet"]);
            let section = own.pick(&[None, None, Some("l0"), Some("l1")]);
            json!({"kind": kind, "namespace": own.pick(&NAMESPACES), "name": "gw", "sectionName": section})
        });
        let hostnames =
            if self.random.random_bool(0.2) { json!([]) } else { self.some(|own| json!(own.host())) };
        let backend = json!({"namespace": self.pick(&NAMESPACES), "name": self.name("v", 2), "port": 80});
        let mut rule = json!({"backendRefs": [backend]});
        if self.random.random_bool(0.2) {
            let mirror = json!({"namespace": self.pick(&NAMESPACES), "name": self.name("v", 2), "port": 80});
            rule["filters"] = json!([{"type": "RequestMirror", "requestMirror": {"backendRef": mirror}}]);
        }
        json!({"spec": {"parentRefs": parents, "hostnames": hostnames, "rules": [rule]}})
    }

    fn gateway(&mut self) -> Value {
        let mut names = ["l0", "l1"].into_iter();
        let listeners = self.some(|own| {
            let secret = json!({"namespace": own.pick(&NAMESPACES), "name": own.name("s", 2)});
            let mut listener = own.pick(&[
                json!({"protocol": "HTTP", "port": 80}),
                json!({"protocol": "HTTP", "port": 80}),
                json!({"protocol": "HTTP", "port": 8080}),
                json!({"protocol": "TCP", "port": 8080}),
                json!({"protocol": "HTTPS", "port": 443, "tls": {"certificateRefs": [secret]}}),
                json!({"protocol": "HTTPS", "port": 443, "tls": {"certificateRefs": [{"name": "s0"}]}}),
                json!({"protocol": "HTTPS", "port": 443, "tls": {"certificateRefs": [{"name": "s1"}]}}),
                json!({"protocol": "TLS", "port": 443, "tls": {"mode": "Passthrough"}}),
            ]);
            let hostnames = [own.host(), own.host(), "*.x.test".to_owned(), String::new()];
            let from = own.pick(&["All", "All", "Same", "Selector"]);
            listener["name"] = json!(names.next());
            listener["hostname"] = json!(own.pick(&hostnames));
            listener["allowedRoutes"] =
                json!({"namespaces": {"from": from, "selector": {"matchLabels": {"edge": "true"}}}});
            listener
        });

        let class = self.pick(&["ours", "ours", "second"]);
        let mut spec = json!({"gatewayClassName": class, "listeners": listeners});
        if self.random.random_bool(0.3) {
            let validation = json!({"caCertificateRefs": [{"kind": "Secret", "name": self.name("s", 2)}]});
            spec["tls"] = json!({"frontend": {"default": {"validation": validation}}});
        }
        json!({"spec": spec})
    }

    fn gateway_class(&mut self) -> Value {
        self.pick(&[
            json!({"spec": {"controllerName": "windlass.dev/ingress"}}),
            json!({"spec": {"controllerName": "windlass.dev/ingress"}}),
            json!({"spec": {"controllerName": "windlass.dev/ingress", "parametersRef": {}}}),
            json!({"spec": {"controllerName": "example.test/other"}}),
        ])
    }

    fn tls_policy(&mut self) -> Value {
        let targets = self.some(
            |own| json!({"name": own.name("v", 2), "sectionName": own.pick(&[None, None, Some("web")])}),
        );
        let ca = json!({"kind": "Secret", "name": self.name("s", 2)});
        let validation = json!({"hostname": self.name("v", 2), "caCertificateRefs": [ca]});
        json!({"spec": {"targetRefs": targets, "validation": validation}})
    }

    fn service(&mut self) -> Value {
        let alias = format!("{}.{}.svc", self.name("v", 2), self.pick(&NAMESPACES));
        let middlewares = json!({"traefik.ingress.kubernetes.io/service.middlewares": "auth@file"});
        let ports = json!([{"name": self.pick(&["web", "admin"]), "port": self.pick(&[80, 80, 80, 81])}]);
        self.pick(&[
            json!({"spec": {"ports": ports}}),
            json!({"spec": {"ports": ports, "selector": {"app": "web"}}}),
            json!({"spec": {"ports": ports}, "metadata": {"annotations": middlewares}}),
            json!({"spec": {"type": "ExternalName", "externalName": alias}}),
        ])
    }

    fn slice(&mut self) -> Value {
        json!({
            "metadata": {"labels": {"kubernetes.io/service-name": self.name("v", 2)}},
            "ports": [{"name": "web", "port": 8080}],
            "endpoints": [{"addresses": [self.name("10.244.0.", 9)]}],
        })
    }

    /// A TLS Secret, a referent, or the copy of either.
    fn secret(&mut self, role: Role, namespace: &str) -> Step {
        let original = Key::new(namespace, self.name("s", 2));
        let [chain, key] = self.certificates[self.random.random_range(0..2)].clone();
        let data = vec![
            ("ca.crt", chain.clone()),
            ("ca.crl", String::new()),
            ("auth", self.name("me:{PLAIN}", 2)),
            ("tls.crt", chain),
            ("tls.key", if self.random.random_bool(0.9) { key } else { String::new() }),
        ];

        let is_copy = role == Role::Proxy || role == Role::Controller && self.random.random_bool(0.3);
        let key = match (is_copy, self.random.random_bool(0.6)) {
            (true, true) => copies::of_certificate(&original),
            (true, false) => copies::of_referent(&Referent::Secret(original)).unwrap(),
            (false, true) => original,
            (false, false) => return Step::Fetch(original, data),
        };
        let data =
            Value::from_iter(data.into_iter().map(|(key, value)| (key, json!(ByteString(value.into())))));
        self.event(json!({"kind": "Secret", "metadata": {"namespace": key.namespace, "name": key.name}, "data": data}))
    }

    fn grant(&mut self) -> Value {
        let group = "gateway.networking.k8s.io";
        let from = ["HTTPRoute", "Gateway"]
            .map(|kind| json!({"group": group, "kind": kind, "namespace": self.pick(&NAMESPACES)}));
        json!({"spec": {"from": from, "to": [{"kind": "Service"}, {"kind": "Secret"}]}})
    }

    fn namespace(&mut self) -> Value {
        let label = self.pick(&["edge", "edge", "other", defaults::key::federation::TEMPLATES]);
        json!({"metadata": {"labels": {label: "true"}}})
    }

    fn host_record(&mut self, namespace: &str) -> Value {
        let hosts = String::from_iter((0..5).map(|_| self.host() + "\n"));
        json!({"data": {"namespace": namespace, "hosts": hosts}})
    }

    fn rare_object(&mut self) -> (&'static str, String, Value) {
        let class = json!({
            "metadata": {"annotations": {
                "windlass.dev/defaults": "ingress-nginx",
                "windlass.dev/auth-services": format!("a/{}", self.host()),
            }},
            "spec": {"controller": "windlass.dev/ingress"},
        });
        let choices = [
            ("IngressClass", "nginx", class.clone()),
            ("IngressClass", "nginx", class),
            ("ListenerSet", "gw", json!({"spec": {"parentRef": {"name": "gw"}}})),
            ("Challenges", "acme-challenges", json!({"data": {"token": format!("a {} key", self.host())}})),
        ];
        let (kind, name, object) = self.pick(&choices);
        (kind, name.to_owned(), object)
    }
}
