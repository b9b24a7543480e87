//! The `windlass.v1` protocol.

use std::time::Instant;

use futures_util::StreamExt;
use proto::windlass as pb;
use tonic::metadata::MetadataValue;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request};
use tracing::debug;

use crate::continuity::{OpenWatch, StoreUptime};
use crate::request_metrics::RequestMetrics;
use crate::resend::Resending;
use crate::rest::{CALL_TIMEOUT, CONNECT_TIMEOUT, KEEP_ALIVE, KEEP_ALIVE_TIMEOUT};
use crate::transport::{BatchResults, Write};
use crate::{
    Cause, Config, Credentials, Error, ListOptions, Page, Raw, RawEvent, RawKind, Target, View, WriteOptions,
};

/// The largest message: an object at upstream's limit, or a part of a list.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Grpc {
    calls: pb::api_client::ApiClient<Resending>,
    batches: pb::batch_client::BatchClient<Resending>,
    credentials: Credentials,
    metrics: RequestMetrics,
}

impl Grpc {
    pub(crate) fn new(config: &Config) -> Result<Self, Error> {
        let invalid_config = |error: tonic::transport::Error| {
            Error::Config(format!("cannot use {}: {}", config.server, process::error_chain(&error)))
        };
        let mut endpoint = Endpoint::from_shared(config.server.clone()).map_err(invalid_config)?;
        if config.server.starts_with("https:") {
            process::tls::install_provider();
            let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&config.ca));
            if let Some((cert, key)) = &config.credentials.certificate {
                tls = tls.identity(Identity::from_pem(cert, key));
            }
            endpoint = endpoint.tls_config(tls).map_err(invalid_config)?;
        }
        let channel = endpoint
            .user_agent(config.user_agent.clone())
            .map_err(invalid_config)?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(16 << 20)
            .connect_lazy();
        let batches = pb::batch_client::BatchClient::new(Resending(channel.clone()));
        let calls =
            pb::api_client::ApiClient::new(Resending(channel)).max_decoding_message_size(MAX_MESSAGE_BYTES);
        Ok(Self {
            calls,
            batches,
            credentials: config.credentials.clone(),
            metrics: RequestMetrics::new(&config.server),
        })
    }

    pub(crate) fn with_credentials(&self, credentials: Credentials) -> Self {
        Self { credentials, ..self.clone() }
    }

    fn request<T>(&self, message: T) -> Result<Request<T>, Error> {
        let mut request = Request::new(message);
        if let Some(value) = self.credentials.authorization()? {
            request.metadata_mut().insert("authorization", value);
        }
        Ok(request)
    }

    fn call<T>(&self, message: T) -> Result<Request<T>, Error> {
        let mut request = self.request(message)?;
        request.set_timeout(CALL_TIMEOUT);
        Ok(request)
    }

    /// Records a call under the method and status code that it has in REST.
    fn record<T>(
        &self,
        method: &str,
        started: Instant,
        response: Result<tonic::Response<T>, tonic::Status>,
    ) -> Result<T, Error> {
        let result = response.map(tonic::Response::into_inner).map_err(from_status);
        let success = if method == "POST" { 201 } else { 200 };
        self.metrics.observe(method, started, result.as_ref().map_or_else(Error::code, |_| Some(success)));
        result
    }

    pub(crate) async fn get(&self, target: &Target) -> Result<Raw, Error> {
        let request = self.call(pb::GetRequest { target: Some(to_proto(target)), ..Default::default() })?;
        Ok(self.record("GET", Instant::now(), self.calls.clone().get(request).await)?.json)
    }

    pub(crate) async fn list(
        &self,
        target: &Target,
        options: &ListOptions,
        view: View,
    ) -> Result<Page, Error> {
        let request = self.call(pb::ListRequest {
            target: Some(to_proto(target)),
            label_selector: options.labels.clone(),
            field_selector: options.fields.clone(),
            resource_version: options.resource_version.clone(),
            limit: options.limit,
            r#continue: options.continue_token.clone(),
            ..Default::default()
        })?;
        let mut parts = self.record(
            "GET",
            Instant::now(),
            self.calls.clone().list(with_view(request, view, true)).await,
        )?;
        let mut page = Page::default();
        while let Some(part) = parts.message().await.map_err(from_status)? {
            page.items.extend(part.items);
            page.resource_version = part.resource_version;
            page.continue_token = part.r#continue;
        }
        Ok(page)
    }

    pub(crate) async fn watch(
        &self,
        target: &Target,
        options: &ListOptions,
        view: View,
        seconds: u32,
    ) -> Result<OpenWatch, Error> {
        let request = self.request(pb::WatchRequest {
            target: Some(to_proto(target)),
            label_selector: options.labels.clone(),
            field_selector: options.fields.clone(),
            resource_version: options.resource_version.clone(),
            allow_bookmarks: true,
            timeout_seconds: seconds.into(),
            ..Default::default()
        })?;
        let started = Instant::now();
        let response = self.calls.clone().watch(with_view(request, view, false)).await;
        let store = response.as_ref().ok().and_then(|response| StoreUptime::parse(response.metadata()));
        let events = self.record("GET", started, response)?;
        Ok(OpenWatch { events: events.map(|event| from_proto(event.map_err(from_status)?)).boxed(), store })
    }

    pub(crate) async fn write(
        &self,
        target: &Target,
        write: Write,
        options: &WriteOptions<'_>,
    ) -> Result<Raw, Error> {
        let (target, options) = (Some(to_proto(target)), options.query());
        let (mut calls, started) = (self.calls.clone(), Instant::now());
        let (method, response) = match write {
            Write::Create(json) => {
                ("POST", calls.create(self.call(pb::WriteRequest { target, json, options })?).await)
            }
            Write::Update(json) => {
                ("PUT", calls.update(self.call(pb::WriteRequest { target, json, options })?).await)
            }
            Write::Patch(kind, patch) => {
                let request =
                    pb::PatchRequest { target, content_type: kind.content_type().to_owned(), patch, options };
                ("PATCH", calls.patch(self.call(request)?).await)
            }
            Write::Delete(request) => {
                let request = pb::DeleteRequest { target, options_json: request.body() };
                ("DELETE", calls.delete(self.call(request)?).await)
            }
        };
        Ok(self.record(method, started, response)?.json)
    }

    pub(crate) async fn create_batch(&self, target: &Target, objects: &[Raw]) -> BatchResults {
        let create = |json: &Raw| pb::WriteRequest {
            target: Some(to_proto(target)),
            json: json.clone(),
            options: WriteOptions::default().query(),
        };
        let request =
            self.call(pb::CreateBatchRequest { requests: objects.iter().map(create).collect() }).ok()?;
        let started = Instant::now();
        let results = match self.batches.clone().create(request).await {
            Ok(response) => response.into_inner().results,
            Err(status) => {
                debug!(%status, "cannot create a batch; sending single requests");
                return None;
            }
        };

        let record = |result: pb::CreateResult| {
            let error = (!result.error.is_empty()).then(|| Error::from_status_json(&result.error));
            self.metrics.observe("POST", started, error.as_ref().map_or(Some(201), Error::code));
            error.map_or(Ok(()), Err)
        };
        Some(results.into_iter().map(record).collect())
    }
}

/// Asks for a view as REST does.
fn with_view<T>(mut request: Request<T>, view: View, is_list: bool) -> Request<T> {
    if view != View::Whole {
        request.metadata_mut().insert("accept", MetadataValue::from_static(view.accept(is_list)));
    }
    request
}

fn to_proto(target: &Target) -> pb::Target {
    pb::Target {
        group: target.group.clone(),
        version: target.version.clone(),
        resource: target.resource.clone(),
        namespace: target.namespace.clone(),
        name: target.name.clone(),
        subresource: target.subresource.clone(),
    }
}

fn from_proto(event: pb::WatchEvent) -> Result<RawEvent, Error> {
    use pb::watch_event::Type;
    let kind = match event.r#type() {
        Type::Added => RawKind::Added,
        Type::Modified => RawKind::Modified,
        Type::Deleted => RawKind::Deleted,
        Type::Bookmark => RawKind::Bookmark,
        Type::Error => return Err(Error::from_status_json(&event.json)),
    };
    Ok(RawEvent { kind, object: event.json })
}

fn from_status(status: tonic::Status) -> Error {
    if !status.details().is_empty() {
        return Error::from_status_json(status.details());
    }
    match status.code() {
        Code::Unimplemented => {
            Error::Protocol("the server does not speak the windlass.v1 protocol; use REST".to_owned())
        }
        _ => {
            let message = std::error::Error::source(&status)
                .map_or_else(|| status.message().to_owned(), process::error_chain);
            Error::Unreachable(Cause::new(message, status))
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use pb::batch_server::{Batch, BatchServer};
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;
    use tonic::{Response, Status};

    use super::*;

    /// Fails the first call with this code, and accepts the others.
    struct FailsOnce(Mutex<Option<Code>>);

    #[tonic::async_trait]
    impl Batch for FailsOnce {
        async fn create(
            &self,
            call: Request<pb::CreateBatchRequest>,
        ) -> Result<Response<pb::CreateBatchResponse>, Status> {
            if let Some(code) = self.0.lock().take() {
                return Err(Status::new(code, ""));
            }
            let results = vec![pb::CreateResult::default(); call.into_inner().requests.len()];
            Ok(Response::new(pb::CreateBatchResponse { results }))
        }
    }

    fn connect(code: Code) -> Grpc {
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let server = format!("http://{}", incoming.local_addr().unwrap());
        let service = BatchServer::new(FailsOnce(Mutex::new(Some(code))));
        tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
        Grpc::new(&Config { server, user_agent: "test".into(), ..Default::default() }).unwrap()
    }

    async fn batch_size(client: &Grpc) -> Option<usize> {
        let target = Target::of::<k8s_openapi::api::core::v1::Event>().in_namespace("default");
        let results = client.create_batch(&target, &[Raw::from_static(b"{}"), Raw::from_static(b"{}")]).await;
        results.map(|results| results.len())
    }

    #[tokio::test]
    async fn a_failed_batch_is_left_to_single_requests_and_the_next_is_tried() {
        for code in [Code::PermissionDenied, Code::Unavailable] {
            let client = connect(code);

            assert_eq!(batch_size(&client).await, None, "{code}");
            assert_eq!(batch_size(&client).await, Some(2), "{code}");
        }
    }
}
