//! The CEL variables that admission policies and webhook match conditions see.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::Resource;
use api::cel::policy::{Authorize, Compiler, Expression, Purpose, Scope};
use api::cel::{self, Check, Decision, Opaque, Subject};
use futures_util::FutureExt;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::{Attributes, Context, matching, webhook};
use crate::error::Error;
use crate::offload::{self, UNKNOWN_COST};
use crate::request::{Access, User};
use crate::storage;

/// A match condition or a variable.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NamedExpression {
    pub(super) name: String,
    pub(super) expression: String,
}

/// The `matchConditions` of a webhook.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "Vec<NamedExpression>")]
pub(super) struct Conditions(pub(super) Vec<Expression>);

impl From<Vec<NamedExpression>> for Conditions {
    fn from(conditions: Vec<NamedExpression>) -> Self {
        Self::new(&conditions, &Compiler::new(false))
    }
}

impl Conditions {
    pub(super) fn new(conditions: &[NamedExpression], compiler: &Compiler) -> Self {
        let read =
            |condition: &NamedExpression| compiler.read(condition.expression.trim(), Purpose::Condition);
        Self(conditions.iter().map(read).collect())
    }
}

/// The CEL variable bindings for one request.
pub(super) struct Activation {
    pub(super) object: Value,
    old: Value,
    request: Value,
    namespace: Value,
}

impl Activation {
    /// Converts the objects to the version `matched`, and looks up the namespace.
    pub(super) async fn new(
        context: &Context,
        attributes: &Attributes<'_>,
        matched: &Arc<Resource>,
        object: &Value,
    ) -> Result<Self, Error> {
        let convert = |object| matching::convert(context, attributes.resource, matched, object);
        let (object, old) = (convert(object).await?, convert(attributes.old.unwrap_or(&Value::Null)).await?);
        let namespace = match attributes.namespace {
            "" => Value::Null,
            _ if attributes.is_of("", "namespaces") => Value::Null,
            name => {
                visible_namespace(&storage::namespace(&context.store, &context.caches, name).await?.value())
            }
        };
        // Lease renewals do not wait for a thread behind expensive requests, unless they turn out slow themselves.
        if !attributes.is_of("coordination.k8s.io", "leases") {
            offload::charge(UNKNOWN_COST).await;
        }
        Ok(Self { object, old, request: webhook::request(attributes, matched), namespace })
    }

    /// The scope of match conditions: no `namespaceObject` and no `variables`.
    pub(super) fn conditions<'a>(
        &'a self,
        params: &'a Value,
        attributes: &Attributes<'_>,
        authorize: Authorize<'a>,
    ) -> Scope<'a> {
        let mut scope = self.scope(params, &[], attributes, authorize);
        scope.values.insert("namespaceObject", cel::Value::Null);
        scope
    }

    /// The scope of validations and mutations.
    pub(super) fn scope<'a>(
        &'a self,
        params: &'a Value,
        variables: &'a [(String, Expression)],
        attributes: &Attributes<'_>,
        authorize: Authorize<'a>,
    ) -> Scope<'a> {
        let mut scope = Scope::new(self.values(params), variables, authorize);
        let request = Check {
            group: attributes.resource.group.clone(),
            resource: attributes.resource.plural.clone(),
            subresource: attributes.subresource.to_owned(),
            namespace: attributes.namespace.to_owned(),
            name: attributes.name.to_owned(),
            ..Check::default()
        };
        for (name, thing) in [
            ("authorizer", Opaque::Authorizer(Subject::default())),
            ("authorizer.requestResource", Opaque::Check(request)),
        ] {
            scope.values.insert(name, cel::Value::Thing(Arc::new(thing)));
        }
        scope
    }

    /// The bindings without `authorizer`.
    pub(super) fn values<'a>(&'a self, params: &'a Value) -> BTreeMap<&'static str, cel::Value<'a>> {
        let value = |json: &'a Value| cel::Value::of(json, &Value::Null);
        BTreeMap::from([
            ("object", value(&self.object)),
            ("oldObject", value(&self.old)),
            ("request", value(&self.request)),
            ("namespaceObject", value(&self.namespace)),
            ("params", value(params)),
        ])
    }
}

/// A namespace without the fields that are hidden from expressions.
fn visible_namespace(namespace: &Value) -> Value {
    const HIDDEN: [&str; 4] = ["managedFields", "ownerReferences", "selfLink", "clusterName"];
    let mut metadata = namespace["metadata"].clone();
    if let Some(fields) = metadata.as_object_mut() {
        fields.retain(|name, _| !HIDDEN.contains(&name.as_str()));
    }
    json!({"metadata": metadata, "spec": namespace["spec"], "status": namespace["status"]})
}

/// Decides the CEL `authorizer` checks in a request of `user`.
pub(super) fn authorizer(context: &Context, user: &User) -> impl Fn(&Check) -> Decision {
    move |check| authorize(context, user, check)
}

fn authorize(context: &Context, user: &User, check: &Check) -> Decision {
    let user = match &check.subject.service_account {
        None => user.clone(),
        Some((namespace, name)) => User {
            name: format!("system:serviceaccount:{namespace}:{name}"),
            groups: vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")],
            ..User::default()
        },
    };
    let access = Access {
        verb: check.verb.clone().into(),
        path: check.path.clone(),
        group: check.group.clone(),
        version: "*".to_owned(),
        resource: check.resource.clone(),
        subresource: check.subresource.clone(),
        namespace: check.namespace.clone(),
        name: check.name.clone(),
        fields: check.field_selector.clone(),
        labels: check.label_selector.clone(),
        ..Access::default()
    };
    // CEL evaluation is synchronous. Only an authorization webhook blocks, and it is awaited off the serving threads.
    let mut decision = std::pin::pin!(context.authorizer.authorize(&user, &access));
    let decision = offload::unmetered(|| {
        let at_once = decision.as_mut().now_or_never();
        at_once.unwrap_or_else(|| block_in_place(|| Handle::current().block_on(decision)))
    });
    match decision {
        Ok(decision) => Decision { allowed: decision.allowed, reason: decision.reason, error: None },
        Err(error) => Decision { error: Some(error.to_string()), ..Decision::default() },
    }
}
