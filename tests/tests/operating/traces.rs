//! `--tracing-config-file`, against an OTLP receiver.

use std::sync::mpsc;
use std::time::Duration;

use anyhow::Result;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use serde_json::json;
use tonic::{Request, Response, Status};
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{Fixture, MAPS};

struct Receiver(mpsc::Sender<Span>);

#[tonic::async_trait]
impl TraceService for Receiver {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let scopes =
            request.into_inner().resource_spans.into_iter().flat_map(|resource| resource.scope_spans);
        scopes.flat_map(|scope| scope.spans).for_each(|span| _ = self.0.send(span));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[test]
fn only_a_privileged_client_has_its_request_sampled_down_to_the_store() -> Result<()> {
    let (fixture, runtime, (sender, spans)) =
        (Fixture::new()?, tokio::runtime::Runtime::new()?, mpsc::channel());
    let socket = fixture.path("otlp");
    let listener = runtime.block_on(async { tokio::net::UnixListener::bind(&socket) })?;
    let router = tonic::service::Routes::new(TraceServiceServer::new(Receiver(sender))).into_axum_router();
    runtime.spawn(axum::serve(listener, router).into_future());
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "TracingConfiguration",
        "endpoint": format!("unix://{socket}")});
    let server = ApiServer::start_with(Store::Windlass, &[&fixture.flag("tracing-config-file", config)?])?;
    for (token, id) in [("alice-token", "01"), ("admin-token", "02")] {
        let parent = format!("traceparent: 00-{}-{}-01", id.repeat(16), id.repeat(8));
        server.curl(
            MAPS,
            &["--oauth2-bearer", token, "-H", &parent, "--json", r#"{"metadata": {"name": "a"}}"#],
        )?;
    }
    let mut children = Vec::new();
    let request = loop {
        let span: Span = spans.recv_timeout(Duration::from_secs(120))?;
        assert_eq!(span.trace_id, [2; 16], "{span:?}");
        if span.parent_span_id == [2; 8] {
            break span;
        }
        children.push((span.name, span.parent_span_id));
    };
    assert_eq!(request.name, "POST /api/v1/namespaces/{:namespace}/configmaps");
    assert!(request.attributes.iter().any(|attribute| attribute.key == "audit-id"));
    assert!(children.contains(&("etcdserverpb.KV/Txn".to_owned(), request.span_id)), "{children:?}");
    Ok(())
}
