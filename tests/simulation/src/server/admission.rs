//! Models of the admission plugins that controllers work with (namespace lifecycle, storage protection, quota),
//! and of the allocation of addresses.

use client::transport::Write;
use client::{Error, Target};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::StatusCause;
use serde_json::{Value, json};

use super::{Actor, Server, rejection};
use crate::object::Fields;

impl Server {
    /// Admits a new object, which the caller then stores.
    pub(super) fn admit(&mut self, object: &mut Value) -> Result<(), Error> {
        self.check_namespace(object.namespace())?;
        match object.kind() {
            "PersistentVolume" => object["metadata"]["finalizers"] = json!(["kubernetes.io/pv-protection"]),
            "PersistentVolumeClaim" => {
                object["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"])
            }
            "Pod" => self.charge(object)?,
            _ => {}
        }
        Ok(())
    }

    /// Whether this is a daemon's write of the [forbidden](Server::forbidden) kind.
    pub(super) fn forbids(&self, actor: Actor, target: &Target, write: &Write) -> bool {
        let (Some(forbidden), Actor::Daemon(..)) = (self.forbidden, actor) else { return false };
        let verb = match write {
            Write::Create(_) => "create",
            Write::Update(_) | Write::Patch(..) => "update",
            Write::Delete(_) => "delete",
        };
        format!("{verb} {}/{}", target.resource, target.subresource).trim_end_matches('/') == forbidden
    }

    /// Gives a new Service its cluster IP and, in a member, its load balancer's.
    pub(super) fn allocate(&self, service: &mut Value) {
        let host = format!("{}.{}", self.report.writes / 256, self.report.writes % 256);
        let ip = format!("10.96.{host}");
        let spec = json!({"clusterIP": ip, "clusterIPs": [ip], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack"});
        service["spec"] = api::patch::merge(&spec, &service["spec"]);
        if self.number > 0 && service.spec("type") == "LoadBalancer" {
            let ingress = json!({"ip": format!("172.{}.{host}", 16 + self.number), "ipMode": "VIP"});
            service["status"] = json!({"loadBalancer": {"ingress": [ingress]}});
        }
    }

    fn check_namespace(&self, name: &str) -> Result<(), Error> {
        match self.store.get("Namespace", "", name) {
            None if !name.is_empty() => Err(rejection(404, "NotFound", name, "no such namespace")),
            Some(namespace) if namespace.is_terminating() => {
                let mut error = rejection(403, "Forbidden", name, "the namespace is being terminated");
                if let Error::Api(status) = &mut error {
                    let cause =
                        StatusCause { reason: Some("NamespaceTerminating".to_owned()), ..Default::default() };
                    status.details.get_or_insert_default().causes = Some(vec![cause]);
                }
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Charges a pod to its quota. Like the real plugin it trusts the quota's status, which the controller recounts.
    fn charge(&mut self, pod: &Value) -> Result<(), Error> {
        let quota = self.store.all("ResourceQuota").find(|quota| quota.namespace() == pod.namespace());
        let Some(mut quota) = quota.cloned() else { return Ok(()) };
        match ["used", "hard"].map(|field| quota.status(field)["pods"].text().parse::<u32>()) {
            [Ok(used), Ok(hard)] if used < hard => {
                quota["status"]["used"]["pods"] = (used + 1).to_string().into()
            }
            _ => return Err(rejection(403, "Forbidden", quota.name(), "exceeded quota")),
        }
        self.put(Actor::Admission, quota);
        Ok(())
    }
}
