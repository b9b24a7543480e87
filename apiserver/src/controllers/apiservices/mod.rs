//! Registers APIServices, and keeps their `Available` condition (upstream's `AvailableConditionController`).

mod availability;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::json::JsonExt;
use futures_util::future::{join_all, select_all};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{APIService, APIServiceSpec};
use process::Reloading;
use process::health::Check;
use serde::Deserialize;
use serde_json::Value;

use self::availability::{Failure, check_endpoints};
use super::Loopback;
use super::retries::{self, Retries};
use crate::aggregator::{Delegate, Documents, fetch_documents, get};
use crate::clock;
use crate::egress::Egress;
use crate::egress::endpoints::belongs_to;
use crate::error::Error;
use crate::metrics::{self, UNAVAILABLE_API_SERVICES, UNAVAILABLE_API_SERVICES_TOTAL};
use crate::registry::crd::set_condition;
use crate::request::{Request, Verb};
use crate::settings::AggregationArgs;
use crate::storage::{Cache, Index, Object, Term};
use crate::tls::{self, unverified};

/// The interval between checks of an available server.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The interval between checks of an unavailable server.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Batches changes that arrive together.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// The status, reason and message of a local APIService's condition `Available`.
const LOCAL_CONDITION: (&str, &str, &str) = ("True", "Local", "Local APIServices are always available");

/// The last availability check of an aggregated API server.
struct Availability {
    inputs: Inputs,
    /// When the check is repeated with the same inputs; `None` if they alone decide its result.
    expires: Option<Instant>,
    delegate: Arc<Delegate>,
    result: Result<(), Failure>,
}

/// The objects that a check reads. A change makes the check due.
struct Inputs {
    api_service: Arc<APIService>,
    service: Option<Arc<Object>>,
    slices: Vec<Arc<Object>>,
}

impl Availability {
    fn is_current(&self, new: &Inputs, now: Instant) -> bool {
        let old = &self.inputs;
        let revision = |object: &Arc<Object>| object.revision;
        self.expires.is_none_or(|expires| now < expires)
            && (Arc::ptr_eq(&old.api_service, &new.api_service)
                || old.api_service.spec == new.api_service.spec)
            && old.service.as_ref().map(revision) == new.service.as_ref().map(revision)
            && old.slices.iter().map(revision).eq(new.slices.iter().map(revision))
    }

    /// The status, reason and message of the condition `Available`.
    fn condition(&self) -> (&str, &str, &str) {
        match &self.result {
            Ok(()) => ("True", "Passed", "all checks passed"),
            Err(failure) => ("False", failure.reason, &failure.message),
        }
    }
}

/// The watch caches that the controller reads.
struct Sources {
    api_services: Arc<Cache>,
    services: Arc<Cache>,
    slices: Arc<Cache>,
    slices_by_service: Index,
}

impl Sources {
    /// `None` for a local APIService.
    fn inputs(&self, api_service: &Arc<APIService>) -> Option<Inputs> {
        let reference = api_service.spec.as_ref()?.service.as_ref()?;
        let namespace = reference.namespace.as_deref().unwrap_or_default();
        let name = reference.name.as_deref().unwrap_or_default();
        Some(Inputs {
            api_service: api_service.clone(),
            service: self.services.get(namespace, name),
            slices: self.slices_by_service.find(&self.slices, &[Term::of((namespace, name))], usize::MAX),
        })
    }
}

/// The namespace and name of an EndpointSlice's Service. [`Object::labels`] would keep the labels of every slice.
fn service_of(slice: &Object) -> Vec<Term> {
    #[derive(Deserialize)]
    struct Metadata {
        labels: Labels,
    }
    #[derive(Deserialize)]
    struct Labels {
        #[serde(rename = "kubernetes.io/service-name")]
        service: String,
    }

    let metadata = serde_json::from_slice::<Metadata>(&slice.metadata()).ok();
    Vec::from_iter(metadata.map(|metadata| Term::of((&slice.namespace, metadata.labels.service))))
}

/// Keeps the delegates and their conditions up to date until shutdown.
pub(super) async fn run(client: Loopback, egress: Arc<Egress>, flags: AggregationArgs, known: Check) {
    let sources = Sources {
        api_services: client.cache("apiregistration.k8s.io", "apiservices", RETRY_INTERVAL).await,
        services: client.cache("", "services", RETRY_INTERVAL).await,
        slices: client.cache("discovery.k8s.io", "endpointslices", RETRY_INTERVAL).await,
        slices_by_service: Index::new(service_of),
    };
    let mut changes =
        [&sources.api_services, &sources.services, &sources.slices].map(|cache| cache.subscribe());
    let mut checked = HashMap::new();
    let mut retries = Retries::default();
    // A run that panicked may have left delegates behind.
    let mut is_published = false;

    loop {
        changes.iter_mut().for_each(|change| drop(change.borrow_and_update()));
        let listed = sources.api_services.list("").into_iter();
        let services =
            Vec::from_iter(listed.filter_map(|object| object.typed().map(|typed| (object, typed))));
        let has_changed = check_due(&egress, &flags, &sources, &services, &mut checked, &retries).await;
        if has_changed || !is_published {
            metrics::retain_api_services(|name| checked.contains_key(name));
            client.scheme.set_delegates(checked.values().map(|checked| checked.delegate.clone()).collect());
            is_published = true;
        }
        write_conditions(&client, &sources.api_services, &services, &checked, &mut retries).await;
        known.pass();

        let is_failing = checked.values().any(|checked| checked.result.is_err() && checked.expires.is_some());
        let recheck =
            tokio::time::Instant::now() + if is_failing { RETRY_INTERVAL } else { RECHECK_INTERVAL };
        let change = select_all(changes.iter_mut().map(|change| Box::pin(change.changed())));
        retries::wait(&[retries.next(), Some(recheck)], change).await;
        tokio::time::sleep(DEBOUNCE).await;
    }
}

/// Runs the checks that are due, and forgets those of APIServices that are gone. Returns whether `checked` changed.
async fn check_due(
    egress: &Egress,
    flags: &AggregationArgs,
    sources: &Sources,
    services: &[(Arc<Object>, Arc<APIService>)],
    checked: &mut HashMap<Box<str>, Availability>,
    retries: &Retries,
) -> bool {
    let mut previous = std::mem::replace(checked, HashMap::with_capacity(checked.len()));
    let now = Instant::now();
    let mut checks = Vec::new();
    for (object, service) in services {
        let Some(inputs) = sources.inputs(service) else { continue };
        let known = match previous.remove_entry(&object.name) {
            Some((name, known)) if known.is_current(&inputs, now) => {
                checked.insert(name, Availability { inputs, ..known });
                continue;
            }
            // Without a result, the service is new or its last check panicked.
            None if !retries.is_due(&retries::reference(&sources.api_services.resource, &object.value())) => {
                continue;
            }
            known => known.map(|(_, known)| known),
        };
        checks.push(process::contained(async move {
            (object.name.clone(), check_server(egress, flags, inputs, known).await)
        }));
    }

    let has_changed = !checks.is_empty() || !previous.is_empty();
    for (name, availability) in join_all(checks).await.into_iter().flatten() {
        UNAVAILABLE_API_SERVICES.with_label_values(&[&*name]).set(availability.result.is_err().into());
        checked.insert(name, availability);
    }
    has_changed
}

/// Writes the conditions that differ. Each group version of a CRD has a local APIService, and each change of a Service
/// runs this, so the others are not parsed.
async fn write_conditions(
    client: &Loopback,
    cache: &Cache,
    services: &[(Arc<Object>, Arc<APIService>)],
    checked: &HashMap<Box<str>, Availability>,
    retries: &mut Retries,
) {
    for (object, service) in services {
        let is_local = service.spec.as_ref().is_none_or(|spec| spec.service.is_none());
        let wanted = if is_local {
            Some(LOCAL_CONDITION)
        } else {
            checked.get(&object.name).map(Availability::condition)
        };
        if wanted.is_some_and(|wanted| has_condition(service, wanted)) {
            continue;
        }

        let value = object.value();
        let reference = retries::reference(&cache.resource, &value);
        let work = async {
            match wanted {
                _ if is_local => mark_local(client, cache, object).await,
                Some(condition) => write_condition(client, cache, value, condition).await,
                None => {
                    let condition =
                        ("False", "FailedDiscoveryCheck", "internal error while checking the server");
                    write_condition(client, cache, value, condition)
                        .await
                        .and(Err(Error::internal(process::Panicked)))
                }
            }
        };
        retries.run(client, &reference, work).await;
    }
}

/// Whether the condition `Available` has this status, reason and message.
fn has_condition(service: &APIService, wanted: (&str, &str, &str)) -> bool {
    let mut conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| {
        let reason = condition.reason.as_deref().unwrap_or_default();
        let message = condition.message.as_deref().unwrap_or_default();
        condition.type_ == "Available" && (condition.status.as_str(), reason, message) == wanted
    })
}

/// Marks a local APIService as available. The write has no field manager, like upstream's on create.
async fn mark_local(client: &Loopback, cache: &Cache, service: &Object) -> Result<(), Error> {
    let mark = |service: &mut Value| {
        set_condition(&mut service["status"], "Available", LOCAL_CONDITION, &clock::now());
        Ok(())
    };
    let mut marked = service.value();
    mark(&mut marked)?;
    if marked != service.value() {
        client.store.guaranteed_update(&cache.resource, "", &service.name, &mark).await?;
    }
    Ok(())
}

async fn write_condition(
    client: &Loopback,
    cache: &Cache,
    mut service: Value,
    condition: (&str, &str, &str),
) -> Result<(), Error> {
    let before = service["status"].clone();
    set_condition(&mut service["status"], "Available", condition, &clock::now());
    if service["status"] == before {
        return Ok(());
    }
    let name = service["metadata"]["name"].str();
    let mut conditions = before["conditions"].items().iter();
    let was_available = conditions.any(|old| old["type"] == "Available" && old["status"] == "True");
    let mut request = Request::loopback(Verb::Update, &cache.resource, "", name, &service);
    "status".clone_into(&mut request.subresource);
    match client.send(&request).await {
        Ok(_) if was_available && condition.0 == "False" => {
            UNAVAILABLE_API_SERVICES_TOTAL.with_label_values(&[name, condition.1]).inc();
            Ok(())
        }
        // Another API server has written the same condition, or will.
        Ok(_) | Err(Error::Conflict { .. } | Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Checks one server. `known` is its previous check.
async fn check_server(
    egress: &Egress,
    flags: &AggregationArgs,
    inputs: Inputs,
    known: Option<Availability>,
) -> Availability {
    let spec = inputs.api_service.spec.as_ref().expect("only an APIService with a Service has inputs");
    let reference = spec.service.as_ref().expect("only an APIService with a Service has inputs");
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let (namespace, name) = (text(&reference.namespace), text(&reference.name));
    let slices = inputs.slices.iter().filter(|slice| *slice.namespace == *namespace);
    let slices = slices.filter_map(|slice| slice.typed::<EndpointSlice>());
    let slices = Vec::from_iter(slices.filter(|slice| belongs_to(slice, &name)));

    let documents = known.map_or_else(Arc::<Documents>::default, |known| known.delegate.documents.to_stale());
    let port = u16::try_from(availability::port(reference)).unwrap_or_default();
    let (tls, tls_result) = match tls_config(flags, spec) {
        Ok(tls) => (tls, Ok(())),
        Err(message) => {
            (egress.any_tls.clone().into(), Err(Failure { reason: "FailedDiscoveryCheck", message }))
        }
    };
    let mut delegate = Delegate {
        group: text(&spec.group),
        version: text(&spec.version),
        priorities: (spec.group_priority_minimum, spec.version_priority),
        service: (namespace, name, port),
        tls,
        routes_to_endpoints: flags.enable_aggregator_routing,
        rejects_redirects: flags.aggregator_reject_forwarding_redirect,
        is_available: false,
        documents,
    };

    let service = inputs.service.as_ref().and_then(|object| object.typed::<Service>());
    let slices: Vec<&EndpointSlice> = slices.iter().map(|slice| &**slice).collect();
    let endpoints = check_endpoints(reference, service.as_deref(), &slices);
    let has_endpoints = endpoints.is_ok();
    let mut result = endpoints.and(tls_result);
    if result.is_ok() {
        result = probe(egress, &mut delegate).await;
    }

    delegate.is_available = result.is_ok();
    let interval = if result.is_ok() { RECHECK_INTERVAL } else { RETRY_INTERVAL };
    let expires = has_endpoints.then(|| Instant::now() + interval);
    Availability { inputs, expires, delegate: Arc::new(delegate), result }
}

/// Checks that the server serves its group version. If it responds at all, its documents are fetched too.
async fn probe(egress: &Egress, delegate: &mut Delegate) -> Result<(), Failure> {
    let failure = |message| Failure { reason: "FailedDiscoveryCheck", message };
    let path = format!("/{}", delegate.path());
    let (code, ..) = get(egress, delegate, &path, &[]).await.map_err(failure)?;

    delegate.documents = fetch_documents(egress, delegate).await;
    if code.is_success() {
        Ok(())
    } else {
        Err(failure(format!("bad status from {path}: {}", code.as_u16())))
    }
}

/// The TLS configuration for the server: its CA bundle, and the proxy client certificate.
fn tls_config(
    flags: &AggregationArgs,
    spec: &APIServiceSpec,
) -> Result<Reloading<Arc<rustls::ClientConfig>>, String> {
    let (certificate, key) = (flags.proxy_client_cert_file.clone(), flags.proxy_client_key_file.clone());
    let ca = spec.ca_bundle.clone().unwrap_or_default().0;
    let is_unverified = spec.insecure_skip_tls_verify == Some(true);
    let config = Reloading::new(tls::paths([&certificate, &key]), move || {
        let identity = tls::identity(&certificate, &key)?;
        let identity = identity.as_ref().map(|(certificate, key)| (certificate.as_slice(), key.as_slice()));
        let config = if is_unverified { unverified(identity) } else { tls::client(&ca, identity) };
        config.map(Arc::new)
    });
    config.map_err(|error: process::tls::TlsError| process::error_chain(&error))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_check_reads_only_the_slices_of_its_service() {
        let slice = |namespace: &str, service: &str| {
            let labels = json!({"kubernetes.io/service-name": service});
            json!({"metadata": {"namespace": namespace, "name": format!("{service}-1"), "labels": labels}})
        };
        let unlabelled = json!({"metadata": {"namespace": "a", "name": "manual"}});
        let slices = [slice("a", "api"), slice("a", "web"), slice("b", "api"), unlabelled];
        let sources = Sources {
            api_services: Cache::with_objects("apiregistration.k8s.io", "apiservices", &[]).into(),
            services: Cache::with_objects("", "services", &[]).into(),
            slices: Cache::with_objects("discovery.k8s.io", "endpointslices", &slices).into(),
            slices_by_service: Index::new(service_of),
        };
        let api_service = json!({"metadata": {}, "spec": {"service": {"namespace": "a", "name": "api"}}});

        let inputs = sources.inputs(&Arc::new(serde_json::from_value(api_service).unwrap())).unwrap();
        assert_eq!(
            Vec::from_iter(inputs.slices.iter().map(|slice| slice.key())),
            [Box::<str>::from("a/api-1")]
        );
    }
}
