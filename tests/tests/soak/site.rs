//! The workload of `site.yaml`, and requests to it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use windlass_tests::crd::schemaless_crd;
use windlass_tests::http;
use windlass_tests::lab::{eventually, expect};
use windlass_tests::soak::requests::Destination;

use crate::api::{Api, REQUEST_TIMEOUT, metadata, plural, target};
use crate::cluster::is_ready;
use crate::run::Run;

const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
const LOAD_BALANCER_IP: &str = "/status/loadBalancer/ingress/0/ip";

pub(crate) struct Site<'a> {
    api: &'a Api,
    name: String,
    /// As their creation returned them. The namespace is the first.
    objects: Vec<Value>,
    pub routes: Vec<(Destination, SocketAddr)>,
}

impl<'a> Site<'a> {
    /// Creates the site, and waits until all its pods are ready and all its routes respond.
    pub(crate) fn create(api: &'a Api, name: &str) -> Result<Self> {
        let mut site = Self { api, name: name.to_owned(), objects: Vec::new(), routes: Vec::new() };
        site.add(include_str!("site.yaml"))?;
        let ingress = format!("/apis/networking.k8s.io/v1/namespaces/{name}/ingresses/web");
        let gateway = format!("/apis/{GATEWAY_GROUP}/v1/namespaces/default/gateways/soak");
        site.routes = vec![
            (Destination::Service, site.load_balancer("web")?),
            (Destination::Ingress, address(api, &ingress, LOAD_BALANCER_IP)?),
            (Destination::Gateway, address(api, &gateway, "/status/addresses/0/value")?),
        ];
        eventually(&format!("the pods of {name}"), || site.ensure_ready())?;
        for (to, address) in &site.routes {
            eventually(&format!("the {to:?} of {name}"), || expect(&site.get(*address)?, name))?;
        }
        Ok(site)
    }

    /// Creates the objects of a manifest, in which `SITE` stands for the site's name.
    pub(crate) fn add(&mut self, manifest: &str) -> Result<()> {
        self.objects.extend(apply_all(self.api, &manifest.replace("SITE", &self.name))?);
        Ok(())
    }

    pub(crate) fn load_balancer(&self, service: &str) -> Result<SocketAddr> {
        address(self.api, &format!("/api/v1/namespaces/{}/services/{service}", self.name), LOAD_BALANCER_IP)
    }

    pub(crate) fn ensure_ready(&self) -> Result<()> {
        let pods =
            self.api.list(&format!("/api/v1/namespaces/{}/pods?labelSelector=app%3Dweb", self.name))?;
        let ready: Vec<_> = pods.iter().map(is_ready).collect();
        ensure!(ready == [true; 2], "the readiness of the pods in {} is {ready:?}", self.name);
        Ok(())
    }

    pub(crate) fn get(&self, address: SocketAddr) -> Result<String> {
        http::get(address, &format!("{}.test", self.name), "/", REQUEST_TIMEOUT)
    }

    /// Sends requests until the run stops. No fault explains a response from another site.
    pub(crate) fn probe(&self, run: &Run, (to, address): (Destination, SocketAddr), interval: Duration) {
        while run.pause(interval) {
            if let Some(body) = run.request(to, || self.get(address)).filter(|body| *body != self.name) {
                run.fail(format!("the {to:?} of {} responded with {body:?}", self.name));
            }
        }
    }

    /// Fails if an object whose creation was acknowledged is missing.
    pub(crate) fn ensure_stored(&self) -> Result<()> {
        for object in &self.objects {
            let target = target(object);
            let found = eventually(&target.path(), || self.api.find(&target))?.unwrap_or_default();
            ensure!(metadata(&found, "uid") == metadata(object, "uid"), "{} is lost", target.path());
        }
        Ok(())
    }

    /// Deletes the namespace, and waits until the ingress has dropped its routes.
    pub(crate) fn delete(&self) -> Result<()> {
        self.api.delete(&self.objects[0])?;
        for (to, address) in self.routes.iter().filter(|(to, _)| *to != Destination::Service) {
            eventually(&format!("the {to:?} of {} to be gone", self.name), || {
                let error = self.get(*address).err().context("it responds")?;
                // The port closes with the last route.
                let text = format!("{error:#}");
                ensure!(text.contains(" 404 ") || text.contains("cannot connect"), text);
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// Installs schemaless CRDs of the Gateway API, and the Gateway that all sites use.
pub(crate) fn install_gateway(api: &Api) -> Result<()> {
    for (kind, scope) in [("GatewayClass", "Cluster"), ("Gateway", "Namespaced"), ("HTTPRoute", "Namespaced")]
    {
        api.apply(&schemaless_crd(GATEWAY_GROUP, kind, &plural(kind), scope))?;
    }
    apply_all(api, include_str!("gateway.yaml")).map(drop)
}

fn apply_all(api: &Api, manifest: &str) -> Result<Vec<Value>> {
    manifest.split("\n---\n").map(|document| api.apply(&serde_yaml::from_str(document)?)).collect()
}

fn address(api: &Api, path: &str, pointer: &str) -> Result<SocketAddr> {
    eventually(&format!("the address of {path}"), || {
        let object = api.get(path)?;
        Ok(SocketAddr::new(
            object.pointer(pointer).and_then(Value::as_str).context("it has none")?.parse()?,
            80,
        ))
    })
}
