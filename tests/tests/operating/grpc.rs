//! The gRPC API gives the same responses and permissions as REST.

use anyhow::Result;
use proto::windlass::api_client::ApiClient;
use proto::windlass::batch_client::BatchClient;
use proto::windlass::{
    CreateBatchRequest, DeleteCollectionRequest, ListRequest, PatchRequest, Target, WriteRequest,
};
use serde_json::{Value, json};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Request};
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{MAPS, NONE, named};

fn start() -> Result<(ApiServer, ApiClient<Channel>)> {
    let server = ApiServer::start(Store::Windlass)?;
    let client = ApiClient::new(connect(&server)?);
    Ok((server, client))
}

fn connect(server: &ApiServer) -> Result<Channel> {
    let tls =
        ClientTlsConfig::new().ca_certificate(Certificate::from_pem(std::fs::read(server.certificate())?));
    Ok(Endpoint::from_shared(server.url.clone())?.tls_config(tls)?.connect_lazy())
}

fn as_user<T>(user: &str, message: T) -> Result<Request<T>> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {user}-token").parse()?);
    Ok(request)
}

fn target(namespace: &str, resource: &str) -> Target {
    Target {
        version: "v1".into(),
        namespace: namespace.into(),
        resource: resource.into(),
        ..Target::default()
    }
}

fn map(object: &Value) -> WriteRequest {
    WriteRequest {
        target: Some(target("default", "configmaps")),
        json: object.to_string().into(),
        options: String::new(),
    }
}

#[tokio::test]
async fn objects_warnings_and_rejections_are_the_same() -> Result<()> {
    let (server, mut client) = start()?;
    let created =
        client.create(as_user("admin", map(&json!({"metadata": {"name": "a"}, "odd": 1})))?).await?;
    assert_eq!(created.metadata().get("warning").unwrap(), r#"299 - "unknown field \"odd\"""#);
    assert_eq!(
        serde_json::from_slice::<Value>(&created.get_ref().json)?,
        server.request("admin", &format!("GET {MAPS}/a"), NONE, 200)?
    );
    for (user, name, status) in
        [("admin", "a", 409), ("admin", "A", 422), ("alice", "b", 403), ("nobody", "b", 401)]
    {
        let rejection = client.create(as_user(user, map(&named(name)))?).await.unwrap_err();
        assert_eq!(
            serde_json::from_slice::<Value>(rejection.details())?,
            server.request(user, &format!("POST {MAPS}"), &named(name), status)?
        );
    }
    let list = |target, name: &str| ListRequest {
        target: Some(target),
        field_selector: format!("metadata.name={name}"),
        ..Default::default()
    };
    client.list(as_user("node", list(target("", "nodes"), "n1"))?).await?;
    assert_eq!(
        client.list(as_user("node", list(target("", "nodes"), "n2"))?).await.unwrap_err().code(),
        Code::PermissionDenied
    );

    server.request("admin", &format!("POST {MAPS}"), &named("b"), 201)?;
    let delete = DeleteCollectionRequest {
        list: Some(list(target("default", "configmaps"), "a")),
        ..Default::default()
    };
    client.delete_collection(as_user("admin", delete)?).await?;
    assert_eq!(
        server.request("admin", &format!("GET {MAPS}"), NONE, 200)?["items"][0]["metadata"]["name"],
        "b"
    );
    Ok(())
}

#[tokio::test]
async fn each_create_of_a_batch_has_the_result_that_it_has_alone() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let [policy_path, log_path] = ["policy", "log"].map(|name| directory.path().join(name));
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
        "rules": [{"level": "Metadata", "users": ["admin"], "verbs": ["create"]}]});
    std::fs::write(&policy_path, policy.to_string())?;
    let policy_flag = format!("--audit-policy-file={}", policy_path.display());
    let log_flag = format!("--audit-log-path={}", log_path.display());
    let server = ApiServer::start_with(Store::Windlass, &[&policy_flag, &log_flag])?;
    let mut client = BatchClient::new(connect(&server)?);
    let mut create = async |user, requests| {
        let response = client.create(as_user(user, CreateBatchRequest { requests })?).await?;
        anyhow::Ok(response.into_inner().results)
    };
    let error = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap_or_default();

    let odd = json!({"metadata": {"name": "b"}, "odd": 1});
    let results =
        create("admin", [named("a"), odd, named("A"), named("c")].iter().map(map).collect()).await?;
    let invalid = server.request("admin", &format!("POST {MAPS}"), &named("A"), 422)?;
    let errors = Vec::from_iter(results.iter().map(|result| error(&result.error)));
    assert_eq!(errors, [json!(null), json!(null), invalid]);
    assert_eq!(results[1].warnings, [r#"299 - "unknown field \"odd\"""#]);

    let audit_log = std::fs::read_to_string(log_path)?;
    let events: Vec<Value> = audit_log.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let of_maps = events.iter().filter(|event| event["objectRef"]["resource"] == "configmaps");
    assert_eq!(Vec::from_iter(of_maps.map(|event| &event["responseStatus"]["code"])), [201, 201, 422, 422]);

    let lease = WriteRequest {
        target: Some(Target { group: "coordination.k8s.io".into(), ..target("kube-node-lease", "leases") }),
        ..map(&named("n1"))
    };
    for (user, expected) in [("nobody", vec![json!(401)]), ("node", vec![json!(null), json!(403)])] {
        let results = create(user, vec![lease.clone(), map(&named("c"))]).await?;
        assert_eq!(
            Vec::from_iter(results.iter().map(|result| error(&result.error)["code"].take())),
            expected
        );
    }

    let large = json!({"metadata": {"name": "d"}, "data": {"a": "a".repeat(64 << 10)}});
    for (requests, limit) in
        [(vec![map(&named("c")); 17], "16 requests"), (vec![map(&named("c")), map(&large)], "65536 bytes")]
    {
        let rejection = create("admin", requests).await.unwrap_err();
        assert!(rejection.to_string().contains(limit), "{rejection}");
    }

    for (name, status) in [("a", 200), ("b", 200), ("c", 404)] {
        server.request("admin", &format!("GET {MAPS}/{name}"), NONE, status)?;
    }
    Ok(())
}

#[tokio::test]
async fn a_patch_of_the_proxy_subresource_does_not_reach_the_object() -> Result<()> {
    let (server, mut client) = start()?;
    let node = server.request("admin", "POST /api/v1/nodes", &named("a"), 201)?;
    let patch = PatchRequest {
        target: Some(Target { name: "a".into(), subresource: "proxy".into(), ..target("", "nodes") }),
        content_type: "application/merge-patch+json".into(),
        patch: r#"{"spec": {"unschedulable": true}}"#.into(),
        options: String::new(),
    };
    assert_eq!(client.patch(as_user("admin", patch)?).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(server.request("admin", "GET /api/v1/nodes/a", NONE, 200)?, node);
    Ok(())
}

#[tokio::test]
async fn authenticated_clients_may_send_large_messages_up_to_the_limit() -> Result<()> {
    let (_server, mut client) = start()?;
    let large = |size| map(&json!({"metadata": {"name": "a"}, "data": {"a": "a".repeat(size)}}));
    client.create(as_user("admin", large(500_000))?).await?;
    assert_eq!(client.create(large(17_000)).await.unwrap_err().code(), Code::Unauthenticated);
    assert!(
        client
            .create(as_user("admin", large(3 << 20))?)
            .await
            .unwrap_err()
            .message()
            .contains("limit is 3145728")
    );
    Ok(())
}
