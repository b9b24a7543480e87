//! TokenReview, SubjectAccessReview and the other reviews. Nothing is stored.

use api::json::JsonExt;
use api::selector::{Fields, Labels};
use k8s_openapi::api::rbac::v1::PolicyRule;
use serde_json::{Value, json};

use super::body::Expected;
use super::create::{attributes, track_managed_fields};
use super::subresource::read_as;
use super::{Handlers, Reply};
use crate::admission::Operation;
use crate::auth::{Authenticator, Authorizer, selectors};
use crate::clock;
use crate::error::Error;
use crate::registry::{Review, meta};
use crate::request::{Access, Request, User, Warnings};

/// Evaluates the review.
pub(super) async fn run(handlers: &Handlers, request: &Request, review: Review) -> Result<Reply, Error> {
    let resource = &request.resource;
    let mut object = read_as(request, &resource.group, &resource.version, &resource.kind)?;
    meta::wipe_system_fields(&mut object);
    track_managed_fields(request, Expected::resource(&request.resource), None, &mut object);

    let name = meta::text(&object, "name").to_owned();
    let attributes = attributes(request, Operation::Create, &name);
    handlers.admission.mutate(&attributes, &mut object).await?;
    handlers.admission.validate(&attributes, &object).await?;

    let status = match review {
        Review::WhoAmI => {
            object["metadata"] = json!({"creationTimestamp": clock::now()});
            json!({"userInfo": request.user.info()})
        }
        Review::Token => token(&handlers.authenticator, &object).await?,
        Review::SelfRules => {
            let status = rules(&handlers.authorizer, request, &object).await?;
            (object["metadata"], object["spec"]) = (json!({}), json!({}));
            status
        }
        Review::Access | Review::SelfAccess => access(handlers, request, review, &object).await?,
    };
    object["status"] = status;
    Ok(Reply::value(&object, true))
}

async fn token(authenticator: &Authenticator, object: &Value) -> Result<Value, Error> {
    let token = object["spec"]["token"].str();
    if token.is_empty() {
        return Err(Error::BadRequest("token is required for TokenReview in authentication".to_owned()));
    }
    let requested: Vec<String> =
        serde_json::from_value(object["spec"]["audiences"].clone()).unwrap_or_default();
    let audiences = if requested.is_empty() { authenticator.audiences.to_vec() } else { requested };
    Ok(match authenticator.token(token, &audiences, &Warnings::default()).await {
        Ok((user, audiences)) => json!({"authenticated": true, "user": user.info(), "audiences": audiences}),
        Err(why) => json!({"user": {}, "error": why}),
    })
}

async fn access(
    handlers: &Handlers,
    request: &Request,
    review: Review,
    object: &Value,
) -> Result<Value, Error> {
    let spec = &object["spec"];
    let mut errors = Vec::new();
    (request.resource.strategy.validate)("", object, None, &mut errors);
    if !errors.is_empty() {
        return Err(Error::invalid_kind(&request.resource.group, "", "", errors));
    }
    let list = |value: &Value| serde_json::from_value(value.clone()).unwrap_or_default();
    let mut user = match review {
        Review::SelfAccess => (*request.user).clone(),
        _ => User {
            name: spec["user"].str().to_owned(),
            uid: spec["uid"].str().to_owned(),
            groups: list(&spec["groups"]),
            extra: serde_json::from_value(spec["extra"].clone()).unwrap_or_default(),
        },
    };
    // A kubelet verifies certificates itself. Windlass's sends the one that it saw, and matches the reason below.
    let certificate = user.extra.remove(defaults::key::CLIENT_CERTIFICATE).and_then(|mut all| all.pop());
    let is_from_kubelet = matches!(review, Review::Access) && request.user.is_in("system:nodes");
    if is_from_kubelet
        && handlers.authenticator.revocations.covers_kubelet_client(&user.name, certificate.as_deref())
    {
        let reason = format!("{}; connect through the API server", defaults::message::REVOKED);
        return Ok(json!({"allowed": false, "denied": true, "reason": reason}));
    }
    let decision = handlers.authorizer.decide(&user, &access_of(spec)).await?;
    let mut status = json!({"allowed": decision.allowed});
    if decision.denied {
        status["denied"] = true.into();
    }
    if !decision.reason.is_empty() {
        status["reason"] = decision.reason.into();
    }
    let ignored = ignored_selectors(&spec["resourceAttributes"]);
    let errors: Vec<_> = decision.error.into_iter().chain(ignored).collect();
    if !errors.is_empty() {
        status["evaluationError"] = errors.join("; ").into();
    }
    Ok(status)
}

fn access_of(spec: &Value) -> Access {
    let (on, path) = (&spec["resourceAttributes"], &spec["nonResourceAttributes"]);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    if !path.is_null() {
        return Access {
            verb: text(&path["verb"]).into(),
            path: text(&path["path"]),
            is_non_resource: true,
            ..Access::default()
        };
    }
    Access {
        verb: text(&on["verb"]).into(),
        path: String::new(),
        is_non_resource: false,
        group: text(&on["group"]),
        version: on["version"].as_str().filter(|version| !version.is_empty()).unwrap_or("*").to_owned(),
        resource: text(&on["resource"]),
        subresource: text(&on["subresource"]),
        namespace: text(&on["namespace"]),
        name: text(&on["name"]),
        fields: selectors::field_text(&on["fieldSelector"]),
        labels: selectors::label_text(&on["labelSelector"]),
    }
}

/// The `evaluationError` for selectors of a review that are ignored, in whole or in part.
fn ignored_selectors(on: &Value) -> Vec<String> {
    let part = |name: &str| {
        let (raw, requirements) = (&on[name]["rawSelector"], &on[name]["requirements"]);
        let (is_fields, raw) = (name == "fieldSelector", raw.as_str().unwrap_or_default());
        let is_known = |one: &&Value| match one["operator"].as_str() {
            Some("In" | "NotIn") => !is_fields || one["values"].as_array().is_some_and(|all| all.len() == 1),
            Some("Exists" | "DoesNotExist") => !is_fields,
            _ => false,
        };
        let all = requirements.items();
        let known = all.iter().filter(is_known).count();
        let is_malformed = if is_fields { Fields::parse(raw).is_err() } else { Labels::parse(raw).is_err() };
        let how = match () {
            () if all.is_empty() && is_malformed => "ignored",
            () if all.len() == known => return None,
            () if known == 0 => "ignored",
            () => "partially ignored",
        };
        Some(format!("spec.resourceAttributes.{name} {how} due to parse error"))
    };
    ["fieldSelector", "labelSelector"].into_iter().filter_map(part).collect()
}

async fn rules(authorizer: &Authorizer, request: &Request, object: &Value) -> Result<Value, Error> {
    let namespace = object["spec"]["namespace"].str();
    if namespace.is_empty() {
        return Err(Error::BadRequest("no namespace on request".to_owned()));
    }
    let is_node = request.user.node().is_some();
    let all = authorizer.rules(&request.user, namespace).await?;
    let value = |rule: &PolicyRule| serde_json::to_value(rule).unwrap_or_default();
    let (resources, others): (Vec<_>, Vec<_>) = all.iter().partition(|rule| rule.non_resource_urls.is_none());
    let mut status = json!({
        "resourceRules": resources.into_iter().map(value).collect::<Vec<_>>(),
        "nonResourceRules": others.into_iter().map(value).collect::<Vec<_>>(),
        "incomplete": is_node,
    });
    if is_node {
        status["evaluationError"] = "node authorizer does not support user rule resolution".into();
    }
    Ok(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_path_is_not_a_resource_request() {
        assert!(!access_of(&json!({"nonResourceAttributes": {"verb": "get"}})).is_resource());
        assert!(access_of(&json!({"resourceAttributes": {"verb": "get"}})).is_resource());
    }
}
