//! The controller's copies of Secrets, and the proxies that read them.

use std::time::Duration;

use client::Key;
use tokio::time::Instant;

use super::publish::bodies;
use super::*;
use crate::routes::builder::AwaitedCopies;
use crate::routes::objects::referenced::{Content, ReadError, Referent};
use crate::routes::options::Role;
use crate::routes::publish::copies;

fn ingress(class: &str, secret: &str) -> String {
    format!(
        "{{kind: Ingress, metadata: {{namespace: app, name: {class}, annotations: {{
            nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: users}}}},
          spec: {{ingressClassName: {class}, tls: [{{hosts: [a.test], secretName: {secret}}}],
            defaultBackend: {{service: {{name: a, port: {{number: 80}}}}}}}}}}"
    )
}

fn site(role: Role) -> Fixture {
    let mut fixture = gateway::with_listeners(
        "{name: l, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{namespace: other, name: ungranted}]}}",
    );
    fixture.cluster.role = role;
    fixture.add(&ingress("windlass", "named"));
    fixture.add(&ingress("traefik", "foreign"));
    fixture
}

#[test]
fn a_proxy_serves_from_copies_of_exactly_what_routes_may_name() {
    let (mut controller, mut proxy) = (site(Role::Controller), site(Role::Proxy));
    for (namespace, name) in [("app", "named"), ("app", "foreign"), ("app", "unused"), ("other", "ungranted")]
    {
        controller.secret(namespace, name, true);
    }
    let users = Referent::Secret(Key::new("app", "users"));
    let content = Content::of_data(
        [("auth".to_owned(), b"me:{PLAIN}x".to_vec()), ("tls.key".to_owned(), vec![1])].into(),
    );
    controller.cluster.referenced.insert(users.clone(), Ok(content));
    assert_eq!(get(&proxy.build().0, 80, "a.test/"), "503");

    let report = controller.build().1;
    let written = bodies(copies::updates(&controller.cluster, &report));
    let names =
        written.iter().map(|copy| copy["metadata"]["name"].as_str().unwrap().rsplit_once('-').unwrap().0);
    assert_eq!(Vec::from_iter(names), ["tls-app-named", "secret-app-users"]);
    assert_eq!(Vec::from_iter(written[1]["data"].as_object().unwrap().keys()), ["auth"]);
    for copy in &written {
        controller.change(RawKind::Added, copy);
        proxy.change(RawKind::Added, copy);
    }
    assert_eq!(get(&proxy.build().0, 443, "a.test/"), "app/a:80");

    let pending = |controller: &mut Fixture| {
        let report = controller.build().1;
        [copies::updates, copies::deletions].map(|writes| writes(&controller.cluster, &report).len())
    };
    assert_eq!(pending(&mut controller), [0, 0]);
    for (error, deletions) in [(ReadError::Unreadable("timeout".to_owned()), 0), (ReadError::NotFound, 1)] {
        controller.cluster.referenced.insert(users.clone(), Err(error));
        assert_eq!(pending(&mut controller), [0, deletions]);
    }
    controller.add(&ingress("windlass", "unused"));
    assert_eq!(pending(&mut controller), [1, 2]);
}

#[test]
fn a_table_waits_once_for_each_new_secret() {
    let (mut proxy, mut awaited, start) = (site(Role::Proxy), AwaitedCopies::default(), Instant::now());
    let mut plan = plan::Plan::default();
    let mut changes = plan::Changes::default();
    let ports = Ports { http: 80, https: 443, gateway: Vec::new(), dedicated: None };
    for (secret, seconds, waits) in [
        ("first", 0, false),
        ("a", 0, true),
        ("b", 1, true),
        ("c", 2, false),
        ("c", 3, false),
        ("d", 4, true),
    ] {
        proxy.add(&ingress("windlass", secret));
        plan.invalidate(&proxy.cluster, Kind::Ingress, &Invalidated::Object(Key::new("app", "windlass")));
        plan.update(&proxy.cluster, &ports, false, &mut proxy.cache, &mut changes);
        assert_eq!(
            awaited.are_due(&proxy.cluster, &plan, &changes, start + Duration::from_secs(seconds)),
            waits,
            "{seconds}"
        );
        if !waits {
            changes = plan::Changes::default();
        }
    }
}
