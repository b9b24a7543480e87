//! A user with the role `edit` in a namespace that has a quota and the baseline Pod Security level.

use anyhow::{Context, Result};
use client::kubeconfig::Kubeconfig;
use client::{Client, Credentials, Error, Protocol};
use serde_json::Value;
use tokio::runtime::Runtime;
use windlass_tests::lab::{Lab, eventually};

pub(crate) const NAMESPACE: &str = "tenant";
pub(crate) const JSON: &str = "application/json";

pub(crate) struct Tenant {
    client: Client,
    runtime: Runtime,
}

impl Tenant {
    pub(crate) fn new(lab: &Lab) -> Result<Self> {
        lab.namespace(NAMESPACE)?;
        lab.kubectl(&format!("label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=baseline"))?;
        let kubectl = |arguments: &str| lab.kubectl(&format!("-n {NAMESPACE} {arguments}"));
        kubectl("create quota quota --hard=count/pods=20,persistentvolumeclaims=20")?;
        kubectl("create serviceaccount user")?;
        kubectl(&format!("create rolebinding user --clusterrole=edit --serviceaccount={NAMESPACE}:user"))?;
        let mut config = Kubeconfig::read(lab.kubeconfig())?.config(None)?;
        let token = Some(kubectl("create token user --duration=24h")?);
        (config.credentials, config.protocol) =
            (Credentials { token, ..Credentials::default() }, Protocol::Rest);
        let runtime = Runtime::new()?;
        let tenant = Self { client: runtime.block_on(async { Client::new(&config) })?, runtime };
        eventually("the role and the quota to apply", || {
            let (_, quota) = tenant.send(
                "GET",
                &format!("/api/v1/namespaces/{NAMESPACE}/resourcequotas/quota"),
                JSON,
                "",
            )?;
            serde_json::from_str::<Value>(&quota)?["status"].get("used").map(drop).context("no usage yet")
        })?;
        Ok(tenant)
    }

    /// Returns 200 and the body of any success, or the code and message of a rejection.
    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &str,
    ) -> Result<(u16, String)> {
        let request =
            axum::http::Request::builder().method(method).uri(path).header("Content-Type", content_type);
        match self.runtime.block_on(self.client.rest().call(request.body(body.to_owned().into())?)) {
            Ok(body) => Ok((200, String::from_utf8_lossy(&body).into_owned())),
            Err(error @ Error::Api(_)) => Ok((error.code().unwrap_or_default(), error.to_string())),
            Err(error) => Err(error).with_context(|| format!("{method} {path}")),
        }
    }

    /// Creates an object in the tenant's namespace.
    pub(crate) fn create(&self, object: &Value) -> Result<(u16, String)> {
        self.send("POST", &collection(object), JSON, &object.to_string())
    }
}

pub(crate) fn collection(object: &Value) -> String {
    let resource = extremes::resource_of(object);
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    format!("/{root}/{}/namespaces/{NAMESPACE}/{}", resource.api_version(), resource.plural)
}
