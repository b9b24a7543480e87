//! An API server with fixed lists, which a test can stop and send watch events from.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde_json::{Value, json};

#[derive(Default)]
pub(crate) struct MockApi {
    objects: Vec<Value>,
    is_down: AtomicBool,
    /// The open watches, by kind.
    watches: Mutex<Vec<(&'static str, TcpStream)>>,
    /// The resources that were listed or watched.
    pub requested: Mutex<BTreeSet<String>>,
    /// The bodies of all writes.
    pub written: Mutex<String>,
}

impl MockApi {
    pub(super) fn start(listener: TcpListener, objects: &str) -> Arc<Self> {
        let api = Arc::new(Self { objects: ::api::yaml::documents(objects).unwrap(), ..Self::default() });
        let served = api.clone();
        std::thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                let api = served.clone();
                std::thread::spawn(move || api.serve(&stream));
            }
        });
        api
    }

    /// While it is down, it closes the connection of each request.
    pub(crate) fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::SeqCst);
    }

    /// Sends an event to the watches of the object's kind, and returns whether there is one.
    pub(crate) fn notify(&self, change: &str, object: &Value) -> bool {
        let event = format!("{}\n", json!({"type": change, "object": object}));
        let mut watches = self.watches.lock();
        watches.retain_mut(|(kind, stream)| {
            object["kind"] != *kind || write!(stream, "{:x}\r\n{event}\r\n", event.len()).is_ok()
        });
        watches.iter().any(|(kind, _)| object["kind"] == *kind)
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let head: Vec<_> =
                (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            if head.is_empty() || self.is_down.load(Ordering::SeqCst) {
                return Ok(());
            }
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let body = io::read_to_string((&mut reader).take(length.unwrap_or(0)))?;
            let Some(target) = head[0].strip_prefix("GET ") else {
                self.written.lock().push_str(&body);
                respond(stream, "201 Created", &body)?;
                continue;
            };
            match self.route(target) {
                Err(status) => respond(stream, status, &status[4..])?,
                Ok((_, kind)) if target.contains("watch=") => {
                    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n")?;
                    self.watches.lock().push((kind, stream.try_clone()?));
                }
                Ok((version, kind)) => respond(stream, "200 OK", &self.list(version, kind))?,
            }
        }
    }

    /// The API version and kind of a collection, or the status of the error.
    fn route(&self, target: &str) -> Result<(&'static str, &'static str), &'static str> {
        if target.starts_with("/api/v1/nodes/") {
            return Err("404 page not found");
        }
        let resource = target.split([' ', '?']).next().unwrap().rsplit('/').next().unwrap();
        self.requested.lock().insert(resource.to_owned());
        Ok(match resource {
            "nodes" => ("v1", "Node"),
            "pods" => ("v1", "Pod"),
            "namespaces" => ("v1", "Namespace"),
            "services" => ("v1", "Service"),
            "endpointslices" => ("discovery.k8s.io/v1", "EndpointSlice"),
            "networkpolicies" => ("networking.k8s.io/v1", "NetworkPolicy"),
            "configmaps" if self.objects.iter().any(|object| object["kind"] == "ConfigMap") => {
                ("v1", "ConfigMap")
            }
            "servicecidrs" if self.objects.iter().any(|object| object["kind"] == "ServiceCIDR") => {
                ("networking.k8s.io/v1", "ServiceCIDR")
            }
            // As with kube-proxy's permissions.
            "configmaps" => return Err("403 Forbidden"),
            // As an older API server.
            "peerpods" | "servicecidrs" => return Err("404 page not found"),
            other => panic!("no {other} here"),
        })
    }

    fn list(&self, version: &str, kind: &str) -> String {
        let mut items: Vec<_> = self.objects.iter().filter(|one| one["kind"] == kind).cloned().collect();
        for item in &mut items {
            item.as_object_mut().unwrap().remove("kind");
        }
        let metadata = json!({"resourceVersion": "1"});
        json!({"apiVersion": version, "kind": format!("{kind}List"), "metadata": metadata, "items": items})
            .to_string()
    }
}

fn respond(mut stream: &TcpStream, status: &str, body: &str) -> io::Result<()> {
    let head = format!("HTTP/1.1 {status}\r\ncontent-type: application/json");
    stream.write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())
}
