//! The requests to a route that have failed lately, as the built-in ingress saw them.

use std::net::SocketAddr;

use serde_json::Value;

use crate::diagnosis::facts::Facts;
use crate::diagnosis::finding::{Cause, LogSource, Reference, Severity, quote_names};
use crate::diagnosis::notes::Note;
use crate::diagnosis::symptoms::log::is_unsolicited;
use crate::diagnosis::{owner, references};
use crate::lookup::{Lookup, pairs};

/// An older failure says too little of the present.
const RECENT_SECONDS: i64 = 600;
/// Maximum number of the recent kinds of failure that are read. Each replica of the ingress reports its own.
const MAX_HISTORY: usize = 100;
/// The ingress's errors whose cause is read from the present objects.
const OF_OBJECTS: [&str; 2] = ["no endpoints", "unsupported configuration"];
const LOOP: &str = "redirect loop";
const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// Failed requests to one backend: consecutive ones, or the recent ones with one status.
struct Streak<'a> {
    facts: &'a Facts,
    route: &'a Value,
    last: &'a Value,
    service: Option<&'a Value>,
    service_port: i64,
    pods: Vec<&'a Value>,
}

/// Adds each streak to the cause that explains it, or as a cause of its own. The other failures become notes.
pub(super) fn add(facts: &Facts, route: &Value, failures: &[Value], causes: &mut Vec<Cause>) {
    let (history, streaks): (Vec<&Value>, Vec<&Value>) =
        failures.iter().partition(|entry| entry.has("recent"));
    let history = history.into_iter().take(MAX_HISTORY).map(|entry| &entry["recent"]);
    let mut others = Vec::from_iter(history.filter_map(|last| Streak::read(facts, route, last)));

    for streak in facts.first(streaks).into_iter().filter_map(|last| Streak::read(facts, route, last)) {
        let Some(severity) = streak.severity() else {
            others.push(streak);
            continue;
        };
        others.retain(|other| {
            ["backend", "status", "count"].iter().any(|field| other.last[field] != streak.last[field])
        });

        let is_behind = |cause: &&mut Cause| match streak.service {
            Some(service) => cause.chain.get(1) == Some(&Reference::to(service)) || cause.chain.len() == 1,
            None => true,
        };
        let mut related = Vec::from_iter(causes.iter_mut().filter(is_behind));
        if let Some(known) =
            related.iter_mut().find(|cause| cause.severity >= Severity::Transient && !streak.is_beside(cause))
        {
            known.evidence.push(streak.describe());
            continue;
        }

        if streak.last["error"] != "invalid backend" {
            causes.push(streak.cause().severity(severity));
        }
    }

    others.sort_by_key(|other| other.last.number("status") < 500);
    others.iter().filter_map(Streak::note).for_each(|note| facts.note(note));
}

impl<'a> Streak<'a> {
    /// `None` if the failure is of an earlier object of the route's name, or of a Service that it no longer leads to.
    fn read(facts: &'a Facts, route: &'a Value, last: &'a Value) -> Option<Self> {
        if facts.since(last, "time") > facts.age(route) {
            return None;
        }

        let mut streak = Self { facts, route, last, service: None, service_port: 0, pods: Vec::new() };
        if let Some((namespace, (name, port))) = last
            .text("backend")
            .split_once('/')
            .and_then(|(namespace, rest)| Some((namespace, rest.split_once(':')?)))
        {
            if !route["spec"].to_string().contains(&format!("\"name\":\"{name}\"")) {
                return None;
            }

            streak.service = facts.get_if_allowed("Service", namespace, name);
            streak.service_port = port.parse().unwrap_or_default();
            let selector = streak
                .service
                .map(|service| pairs(service.at("spec.selector")))
                .filter(|selector| !selector.is_empty());
            streak.pods =
                selector.and_then(|selector| facts.list("Pod", namespace, &selector)).unwrap_or_default();
        }
        Some(streak)
    }

    /// `None` if the failures are no sign of a problem. Clients send requests that no application serves.
    fn severity(&self) -> Option<Severity> {
        let Self { facts, last, .. } = *self;
        let (age, change) = (facts.since(last, "time"), self.since_change());
        let has_succeeded = last.has("lastSuccess") && facts.since(last, "lastSuccess") < change;

        match last.number("status") {
            _ if age > RECENT_SECONDS || OF_OBJECTS.contains(&last.text("error")) => None,
            // A rate limit works as it should.
            _ if last["error"] == "rate limited" => None,
            500.. if age > change => Some(Severity::Suspected),
            500.. => Some(Severity::Lasting),
            300..=399 if age <= change => Some(Severity::Lasting),
            413 if age <= change => Some(Severity::Suspected),
            401 => None,
            404 if age <= change && self.is_unrouted_asset() => Some(Severity::Suspected),
            _ => (age <= change && !has_succeeded).then_some(Severity::Suspected),
        }
    }

    /// The note on failures that prove nothing: others have succeeded since, or clients may be at fault.
    fn note(&self) -> Option<Note> {
        let Self { facts, route, last, .. } = *self;
        let (age, status) = (facts.since(last, "time"), last.number("status"));
        let is_outdated = age > self.since_change();
        // Every public site rejects some requests.
        let is_usual = (400..500).contains(&status) && (is_outdated || (facts.is_survey() && status != 413));
        if age > RECENT_SECONDS || is_usual || (status == 404 && is_unsolicited(last.text("request"))) {
            return None;
        }

        let target =
            self.service.map(|service| format!(" to {}", Reference::to(service))).unwrap_or_default();
        let error = last["error"].as_str().map(|error| format!(": {error}")).unwrap_or_default();
        let mut note = Note::new(route, &format!("some requests{target} got {status}{error}"))
            .evidence(&format!("{} in all; {}", last.number("count"), self.describe_last()));
        if last.has("lastSuccess") {
            note = note
                .evidence(&format!("a request succeeded {}s ago", facts.since(last, "lastSuccess").max(0)));
        }
        if let Some(pod) = self.endpoint() {
            let owner = owner::workload(facts, pod).map(|title| format!(" of {title}")).unwrap_or_default();
            note = note.evidence(&format!("pod/{}{owner} got that request", pod.name()));
        }

        let is_probed =
            |pod: &&Value| pod.items("spec.containers").iter().any(|one| one.has("readinessProbe"));
        if last["backendError"] == "ConnectionRefused"
            && !self.pods.is_empty()
            && !self.pods.iter().any(is_probed)
        {
            note = note.evidence("its pods have no readinessProbe, and so get requests before they listen");
        }
        Some(match is_outdated {
            true => note.evidence("that was before the latest change"),
            false => note.remedy(&self.remedy().unwrap_or_default()),
        })
    }

    /// Seconds since any object on the requests' path changed.
    fn since_change(&self) -> i64 {
        let facts = self.facts;
        let mut objects = vec![self.route];
        if let Some(service) = self.service {
            let label = format!("kubernetes.io/service-name={}", service.name());
            objects.push(service);
            objects.extend(
                facts.list("EndpointSlice.discovery.k8s.io", service.namespace(), &label).unwrap_or_default(),
            );
            objects.extend(self.pod().map(|pod| references::settings(facts, pod)).unwrap_or_default());
        }
        objects
            .iter()
            .map(|object| facts.since_change(object).min(facts.age(object)))
            .min()
            .unwrap_or(i64::MAX)
    }

    /// Whether a cause of the route itself concerns other requests than these, which did reach a backend.
    fn is_beside(&self, cause: &Cause) -> bool {
        self.last.has("endpoint") && cause.chain.len() == 1
    }

    /// The pod that got the last request, or else any ready one.
    fn pod(&self) -> Option<&'a Value> {
        self.endpoint().or_else(|| self.pods.iter().copied().find(|pod| pod.is("Ready")))
    }

    /// The pod that got the last request.
    fn endpoint(&self) -> Option<&'a Value> {
        let address =
            self.last.text("endpoint").parse::<SocketAddr>().ok().map(|address| address.ip().to_string());
        let is_at = |pod: &&Value| {
            pod.items("status.podIPs").iter().any(|entry| entry["ip"].as_str() == address.as_deref())
        };
        self.pods.iter().copied().find(is_at)
    }

    fn describe(&self) -> String {
        let last = self.last;
        let which = match last.number("count") {
            1 => "the last request failed".to_owned(),
            count if last["error"] == "no route" => format!("{count} requests matched no path"),
            count if last.number("status") < 500 => format!("{count} requests failed"),
            count => format!("the last {count} requests failed"),
        };
        format!("{which}; {}", self.describe_last())
    }

    fn describe_last(&self) -> String {
        let Self { facts, last, .. } = *self;
        let origin = match last.text("error") {
            "" | LOOP => "from the application".to_owned(),
            error => format!("from the ingress: {error}"),
        };
        let connection = match last["backendError"].as_str() {
            Some(error) => format!(" ({error} at {})", last.text("endpoint")),
            None => String::new(),
        };

        let age = facts.since(last, "time").max(0);
        format!("{age}s ago, {} got {} {origin}{connection}", last.text("request"), last["status"])
    }

    fn cause(&self) -> Cause {
        let Self { facts, route, last, .. } = *self;
        let message = match (last.text("error"), self.service) {
            ("", Some(service)) => format!("Service {:?} responds with {}", service.name(), last["status"]),
            (LOOP, _) => "a request is redirected to its own URL".to_owned(),
            ("no route", _) => "requests to its host match none of its paths".to_owned(),
            (error, _) => format!("the ingress responds with {}: {error}", last["status"]),
        };
        let mut cause = Cause::new(route, "RequestsFail", &message).evidence(&self.describe());
        if facts.since(last, "time") > self.since_change() {
            return cause.evidence("that was before the latest change; send another request, and ask again");
        }

        if let Some(remedy) = self.remedy() {
            // An application's own trouble may make it slow, or leave it without its pages.
            cause.is_settled = !matches!(last.number("status"), 404 | 504);
            cause = cause.remedy(&remedy).command(&command!(
                "edit {} {}",
                route.text("kind").to_lowercase(),
                route.name()
            ));
        }
        if let Some((service, pod)) = self.service.zip(self.pod()).filter(|_| last.has("endpoint")) {
            cause.chain.extend([service, pod].map(Reference::to));
            cause.log_source = Some(LogSource::of(pod, pod["spec"]["containers"][0].text("name"), false));
        }
        cause
    }

    /// The remedy, if the error and the route's settings together point to one.
    fn remedy(&self) -> Option<String> {
        let Self { route, last, .. } = *self;
        let annotation =
            |name: &str| Some(route.annotation(&format!("{NGINX}{name}"))).filter(|value| !value.is_empty());
        let is_ingress = route["kind"] == "Ingress";
        let setting = if is_ingress {
            format!("the annotation {NGINX}backend-protocol (HTTP, HTTPS, GRPC or GRPCS)")
        } else {
            "a BackendTLSPolicy or the port's appProtocol".to_owned()
        };

        Some(match (last.text("error"), last.text("backendError"), last.number("status")) {
            (_, "TlsFailed", _) => format!(
                "The ingress speaks TLS to this port, and the handshake fails. If the port serves plain HTTP, correct {setting}."
            ),
            (_, "NotHttp", _) => format!(
                "The port does not speak plain HTTP/1.1. Name another port, or set {setting} for TLS or gRPC."
            ),
            (_, "ConnectionClosed", _) | ("", _, 400)
                if self.is_tls_port() && annotation("backend-protocol").is_none() =>
            {
                format!(
                    "The port's name or number suggests TLS, but the ingress speaks plain HTTP to it. Set {setting}."
                )
            }
            (LOOP, ..)
                if annotation("backend-protocol").is_none() && (!is_ingress || route.has("spec.tls")) =>
            {
                format!(
                    "The ingress ends TLS, so the backend sees plain HTTP. Turn off the application's redirect to HTTPS, have it trust X-Forwarded-Proto, or set {setting}."
                )
            }
            ("backend timeout", ..) if is_ingress => {
                format!("If the application is only slow, allow more seconds in the annotation {NGINX}proxy-read-timeout.")
            }
            ("backend timeout", ..) => {
                "If the application is only slow, raise the rule's timeouts.".to_owned()
            }
            ("request body too large", ..) => format!("Allow more in the annotation {NGINX}proxy-body-size, such as 100m."),
            ("forbidden", ..) => {
                let name = ["allowlist-source-range", "whitelist-source-range", "denylist-source-range"]
                    .into_iter()
                    .find(|name| annotation(name).is_some())?;
                format!("If this client should have access, correct the annotation {NGINX}{name}.")
            }
            ("no route", ..) if self.is_unrouted_asset() => {
                "A page asks for a file outside the rule's prefix. Tell the application its base path, or give it a host of its own.".to_owned()
            }
            ("no route", ..) => {
                let paths = Vec::from_iter(
                    self.paths().map(|path| format!("{} {}", path.text("pathType"), path.text("path"))),
                );
                format!(
                    "If the site serves that path, add a rule or widen one: its paths are {}.",
                    quote_names(paths.iter().map(String::as_str))
                )
            }
            ("", _, 404) if is_ingress => self.remedy_for_path(annotation("rewrite-target"))?,
            _ => return None,
        })
    }

    fn remedy_for_path(&self, rewrite: Option<&str>) -> Option<String> {
        let request = self.last.text("request");
        let path = &request[request.find('/')?..];
        if let Some(target) = rewrite {
            let groups =
                self.paths().map(|rule| rule.text("path").matches('(').count()).max().unwrap_or_default();
            if (groups + 1..=9).any(|group| target.contains(&format!("${group}"))) {
                return Some(format!(
                    "The annotation {NGINX}rewrite-target: {target} names a capture group that the path lacks, so the backend got {path}. Add the group to the path."
                ));
            }
            return Some(format!(
                "The backend got {path}, as the annotation {NGINX}rewrite-target: {target} made it. If it expects another path, correct that annotation."
            ));
        }

        let prefixes = self.paths().map(|rule| rule.text("path").trim_end_matches('/'));
        let prefix = prefixes
            .filter(|prefix| !prefix.is_empty() && path.starts_with(prefix))
            .max_by_key(|prefix| prefix.len())?;
        Some(format!(
            "The backend got {path}, with the rule's prefix. If the application does not expect {prefix}, set the path to {prefix}(/|$)(.*) with the pathType ImplementationSpecific, and add the annotation {NGINX}rewrite-target: /$2. It applies to all paths of the Ingress."
        ))
    }

    fn paths(&self) -> impl Iterator<Item = &'a Value> {
        self.route.items("spec.rules").iter().flat_map(|rule| rule.items("http.paths"))
    }

    /// Scanners ask for any path, but scripts and style sheets are asked for by a page that was served.
    fn is_unrouted_asset(&self) -> bool {
        let request = self.last.text("request");
        self.last["error"] == "no route"
            && self.last.has("lastSuccess")
            && [".js", ".css"].iter().any(|end| request.ends_with(end))
    }

    fn is_tls_port(&self) -> bool {
        let ports = self.service.map_or(&[][..], |service| service.items("spec.ports"));
        let port = ports.iter().find(|port| port["port"] == self.service_port).unwrap_or(&Value::Null);
        ["name", "port", "targetPort"]
            .iter()
            .any(|field| port[field] == "https" || port[field] == 443 || port[field] == 8443)
    }
}
