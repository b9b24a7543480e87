//! Webhook token authentication and webhook authorization.

use k8s_openapi::api::authentication::v1::UserInfo;
use serde::Deserialize;
use serde_json::{Value, json};

use super::authorize::Decision;
use super::match_conditions::MatchConditions;
use super::selectors::{field_requirements, label_requirements};
use crate::egress::review::{ReviewClient, Ttls};
use crate::offload;
use crate::request::{Access, User};
use crate::settings::AuthenticationArgs;

/// A TokenReview webhook.
pub(super) struct TokenWebhook(ReviewClient);

/// A SubjectAccessReview webhook.
pub(super) struct AuthorizationWebhook {
    pub(super) name: String,
    pub(super) client: ReviewClient,
    pub(super) conditions: MatchConditions,
    /// `failurePolicy: Deny`.
    pub(super) denies_on_failure: bool,
}

impl TokenWebhook {
    /// The webhook of the flags, if they name one.
    pub(super) fn new(flags: &AuthenticationArgs) -> anyhow::Result<Option<Self>> {
        let Some(path) = &flags.authentication_token_webhook_config_file else { return Ok(None) };
        let api_version = format!("authentication.k8s.io/{}", flags.authentication_token_webhook_version);
        let ttl = flags.authentication_token_webhook_cache_ttl;
        Ok(Some(Self(ReviewClient::new(path, api_version, Ttls { allowed: ttl, denied: ttl })?)))
    }

    /// Sends a TokenReview. Returns the user and audiences if the token is authenticated.
    pub(super) async fn user(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<Option<(User, Vec<String>)>, String> {
        let spec = json!({"token": token, "audiences": audiences});
        let TokenStatus { authenticated, user, audiences } = self.0.review("TokenReview", spec).await?;
        let user = user.unwrap_or_default();
        let user = User {
            name: user.username.unwrap_or_default(),
            uid: user.uid.unwrap_or_default(),
            groups: user.groups.unwrap_or_default(),
            extra: user.extra.unwrap_or_default(),
        };
        Ok((authenticated == Some(true)).then(|| (user, audiences.unwrap_or_default())))
    }
}

impl AuthorizationWebhook {
    /// Sends a SubjectAccessReview if the match conditions hold, and applies the failure policy.
    pub(super) async fn authorize(&self, user: &User, access: &Access) -> Decision {
        offload::charge(access.fields.len() + access.labels.len()).await;
        self.review(review_spec(user, access)).await.unwrap_or_else(|why| Decision {
            denied: self.denies_on_failure,
            error: Some(format!("the authorization webhook {:?} failed: {why}", self.name)),
            ..Decision::default()
        })
    }

    async fn review(&self, mut spec: Value) -> Result<Decision, String> {
        if !self.conditions.hold(&spec)? {
            return Ok(Decision::default());
        }
        if self.client.api_version.ends_with("beta1") {
            spec["group"] = spec.as_object_mut().and_then(|fields| fields.remove("groups")).into();
        }
        let AccessStatus { allowed, denied, reason } =
            self.client.review("SubjectAccessReview", spec).await?;
        let (denied, reason) = (denied == Some(true), reason.unwrap_or_default());
        Ok(Decision { allowed: allowed == Some(true) && !denied, denied, reason, ..Decision::default() })
    }
}

/// The `spec` of a v1 SubjectAccessReview. Empty strings are kept, because match conditions may read them.
fn review_spec(user: &User, access: &Access) -> Value {
    let mut spec = json!({"user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
    if !access.is_resource() {
        spec["nonResourceAttributes"] = json!({"verb": access.verb, "path": access.path});
        return spec;
    }
    let Access { verb, group, version, resource, subresource, namespace, name, fields, labels, .. } = access;
    spec["resourceAttributes"] = json!({"verb": verb, "group": group, "version": version,
        "resource": resource, "subresource": subresource, "namespace": namespace, "name": name});
    for (selector, requirements) in
        [("fieldSelector", field_requirements(fields)), ("labelSelector", label_requirements(labels))]
    {
        if !requirements.is_empty() {
            spec["resourceAttributes"][selector]["requirements"] = requirements.into();
        }
    }
    spec
}

#[derive(Default, Deserialize)]
struct TokenStatus {
    authenticated: Option<bool>,
    user: Option<UserInfo>,
    audiences: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
struct AccessStatus {
    allowed: Option<bool>,
    denied: Option<bool>,
    reason: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::egress::review::parse;

    #[test]
    fn a_malformed_status_is_an_error() {
        assert!(parse::<TokenStatus>(&json!({"authenticated": true, "audiences": "other"})).is_err());
        assert!(parse::<AccessStatus>(&json!({"allowed": true, "denied": "true"})).is_err());
        assert!(
            parse::<TokenStatus>(&json!({"authenticated": true, "user": {"groups": null}, "new": 1})).is_ok()
        );
        assert_eq!(parse::<AccessStatus>(&Value::Null).unwrap().allowed, None);
    }
}
