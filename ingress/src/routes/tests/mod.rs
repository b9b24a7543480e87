//! Objects in; routes, warnings and writes out.

mod builder;
mod convergence;
mod copies;
mod dedicated;
mod exclusive;
mod extreme;
mod gateway;
mod incremental;
mod ingress;
mod publish;
mod traefik;
mod traffic;

use client::{RawEvent, RawKind, ReflectorEvent};
use http::Request;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::cluster::{Cluster, GatewayApiKind, Invalidated, Kind};
use super::plan::{self, BuildCache, Ports, Report, Scope};
use crate::table::{Filter, Rule, Table, Target};

/// Our default class, and Services `a` and `b` in the namespace `app`.
const BASE: &str = "
{kind: IngressClass, metadata: {name: windlass, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}},
 spec: {controller: windlass.dev/ingress}}
---
{kind: Service, metadata: {namespace: app, name: a}, spec: {ports: [{name: web, port: 80},
 {name: rpc, port: 90, appProtocol: kubernetes.io/h2c}, {name: tls, port: 443, appProtocol: https},
 {name: dns, port: 53, protocol: UDP}]}}
---
{kind: Service, metadata: {namespace: app, name: b}, spec: {ports: [{port: 80}]}}";

#[derive(Default)]
struct Fixture {
    cluster: Cluster,
    cache: BuildCache,
    is_exclusive: bool,
    target_ports: Option<std::ops::RangeInclusive<u16>>,
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self::default();
        fixture.add(BASE);
        fixture
    }

    fn add(&mut self, yaml: &str) {
        for object in api::yaml::documents(&format!("---\n{yaml}")).unwrap() {
            self.change(RawKind::Modified, &object);
        }
    }

    fn change(&mut self, change: RawKind, object: &Value) -> Invalidated {
        self.cluster.apply(
            kind_of(object),
            &ReflectorEvent::Changed(RawEvent { kind: change, object: object.to_string().into() }),
        )
    }

    /// A Secret whose key is that of its certificate, or another.
    fn secret(&mut self, namespace: &str, name: &str, is_valid: bool) {
        let [own, other] =
            [(); 2].map(|()| rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap());
        let key = if is_valid { &own } else { &other }.signing_key.serialize_pem();
        let data = json!({"tls.crt": ByteString(own.cert.pem().into()), "tls.key": ByteString(key.into())});
        let secret =
            json!({"kind": "Secret", "metadata": {"namespace": namespace, "name": name}, "data": data});
        self.change(RawKind::Modified, &secret);
    }

    /// A Secret with a certificate for `host`, which it returns in DER.
    fn certificate(&mut self, namespace: &str, name: &str, host: &str) -> Vec<u8> {
        let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        let [chain, key] =
            [made.cert.pem(), made.signing_key.serialize_pem()].map(|pem| ByteString(pem.into()));
        let metadata = json!({"namespace": namespace, "name": name});
        self.change(
            RawKind::Modified,
            &json!({"kind": "Secret", "metadata": metadata, "data": {"tls.crt": chain, "tls.key": key}}),
        );
        made.cert.der().to_vec()
    }

    fn build(&mut self) -> (Table, Report) {
        plan::build(
            &self.cluster,
            &Ports {
                http: 80,
                https: 443,
                gateway: vec![8000..=8499, 8500..=8999],
                dedicated: self.target_ports.clone(),
            },
            self.is_exclusive,
            &mut self.cache,
        )
    }
}

fn kind_of(object: &Value) -> Kind {
    let api_kind = |name: &Value, of: fn(GatewayApiKind) -> &'static str| {
        GatewayApiKind::ALL.into_iter().find(|kind| *name == of(*kind)).unwrap()
    };
    match object["kind"].as_str().unwrap() {
        "IngressClass" => Kind::IngressClass,
        "Ingress" => Kind::Ingress,
        "Service" => Kind::Service,
        "EndpointSlice" => Kind::EndpointSlice,
        "Secret" if object["metadata"]["namespace"] == "windlass-ingress" => Kind::SecretCopy,
        "Secret" => Kind::Secret,
        "Node" => Kind::Node,
        "Namespace" => Kind::Namespace,
        "ConfigMap" => Kind::HostRecord,
        "NodeList" => Kind::NodeList,
        "Challenges" => Kind::Challenges,
        "CRD" => Kind::Crd(api_kind(&object["metadata"]["name"], GatewayApiKind::resource)),
        _ => Kind::GatewayApi(api_kind(&object["kind"], GatewayApiKind::name)),
    }
}

fn rule(table: &Table, port: u16, request: http::request::Builder) -> Option<&Rule> {
    let (parts, ()) = request.body(()).unwrap().into_parts();
    let rule = table.listeners.get(&port)?.routes.rule(parts.uri.host().unwrap(), parts.uri.path(), &parts);
    rule.map(|rule| &**rule)
}

/// Where a GET of `host/path` goes: the upstreams or status codes with their weights.
fn get(table: &Table, port: u16, url: &str) -> String {
    let Some(rule) = rule(table, port, Request::get(format!("http://{url}"))) else {
        return "404".to_owned();
    };
    if let Some(Filter::Redirect(redirect) | Filter::RedirectUnlessHttps(redirect)) = rule.filters.first() {
        return redirect.status.as_str().to_owned();
    }
    let shares = rule.backends.iter().map(|backend| {
        let target = match &backend.target {
            Target::Upstream(upstream) => upstream.name(),
            Target::Status(status) => status.as_str(),
        };
        if backend.weight == 1 { target.to_owned() } else { format!("{target}*{}", backend.weight) }
    });
    shares.reduce(|all, next| format!("{all} {next}")).unwrap_or_else(|| "500".to_owned())
}
