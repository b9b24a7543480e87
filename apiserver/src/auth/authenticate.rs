//! The union authenticator: client certificate, bearer token, or anonymous.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use anyhow::Context;
use http::HeaderMap;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use process::server::Peer;
use sha2::{Digest, Sha256};
use tracing::warn;

use super::certificates::Certificates;
use super::oidc::{Anonymous, Issuers};
use super::token_file::parse_token_file;
use super::tokens::{Claims, Tokens};
use super::webhook::TokenWebhook;
use crate::error::Error;
use crate::metrics::AUTHENTICATIONS;
use crate::request::{User, Warnings};
use crate::revocation::Revocations;
use crate::settings::{Settings, read_file};
use crate::storage::{Caches, Store};

/// Authenticates requests and TokenReviews.
pub(crate) struct Authenticator {
    static_tokens: HashMap<String, User>,
    pub(crate) tokens: Tokens,
    pub(crate) issuers: Issuers,
    pub(crate) certificates: Certificates,
    pub(crate) revocations: Revocations,
    webhook: Option<TokenWebhook>,
    anonymous: Anonymous,
    accepts_bootstrap: bool,
    pub(crate) audiences: Vec<String>,
    store: Store,
    caches: Arc<Caches>,
}

impl Authenticator {
    /// Reads the files that the flags name. `allows_all` is whether `AlwaysAllow` is among the authorizers.
    pub(crate) fn new(
        settings: &Settings,
        allows_all: bool,
        store: Store,
        caches: Arc<Caches>,
    ) -> anyhow::Result<Self> {
        let flags = &settings.authentication;
        let static_tokens = match &flags.token_auth_file {
            Some(path) => {
                parse_token_file(&read_file(path)?).with_context(|| format!("in {}", path.display()))?
            }
            None => HashMap::new(),
        };
        let (issuers, configured) = Issuers::new(flags)?;
        Ok(Self {
            static_tokens,
            tokens: Tokens::new(settings)?,
            issuers,
            certificates: Certificates::new(flags)?,
            revocations: Revocations::new(flags.client_revocation_list.is_some()),
            webhook: TokenWebhook::new(flags)?,
            anonymous: anonymous(settings, allows_all, configured)?,
            accepts_bootstrap: flags.enable_bootstrap_token_auth,
            audiences: settings.audiences().to_vec(),
            store,
            caches,
        })
    }

    /// Authenticates a request. An invalid credential is an error; none at all means `system:anonymous`.
    pub(crate) async fn user(
        &self,
        peer: &Peer,
        path: &str,
        headers: &HeaderMap,
        warnings: &Warnings,
    ) -> Result<User, Error> {
        let identify = async {
            let certificate_user = self.certificates.user(&peer.certificates, headers);
            let is_invalid = certificate_user.is_none() && !peer.certificates.is_empty();
            if let Some(user) = certificate_user.filter(|user| !user.name.is_empty()) {
                self.revocations.check(&user.name, &peer.certificates[0], path).await?;
                return Ok(authenticated(user));
            }
            let token = bearer(headers);
            if token == Some("") {
                const IGNORED: &str = "the provided Authorization header contains extra space before the bearer token, and is ignored";
                warnings.add(IGNORED.to_owned());
            }
            if let Some(token) = token.filter(|token| !token.is_empty()) {
                let found = self.token(token, &self.audiences, warnings).await;
                return found.map(|(user, _)| user).map_err(|_| Error::Unauthorized);
            }
            if is_invalid {
                self.certificates.log_rejection(&peer.certificates[0]);
                return Err(Error::Unauthorized);
            }
            let Anonymous { enabled, conditions } = &self.anonymous;
            if !enabled || !conditions.is_empty() && conditions.iter().all(|one| one.path != path) {
                return Err(Error::Unauthorized);
            }
            let groups = vec!["system:unauthenticated".to_owned()];
            Ok(User { name: "system:anonymous".to_owned(), groups, ..User::default() })
        };
        let user = identify.await;
        let result = match user {
            Ok(_) => "success",
            Err(_) if bearer(headers).is_some_and(|token| !token.is_empty()) => "error",
            Err(_) => "failure",
        };
        AUTHENTICATIONS.with_label_values(&[result]).inc();
        user
    }

    /// The user that a bearer token stands for, and which of the wanted audiences it is for. The error is for TokenReviews.
    pub(crate) async fn token(
        &self,
        token: &str,
        audiences: &[String],
        warnings: &Warnings,
    ) -> Result<(User, Vec<String>), String> {
        let local = match self.tokens.claims(token) {
            Some(claims) => Some(self.service_account(token, &claims, audiences, warnings).await),
            None if audiences.iter().any(|audience| self.audiences.contains(audience)) => {
                let found = self.authenticate_other(token).await;
                found.map(|user| Ok((user?, intersection(&self.audiences, audiences))))
            }
            None => None,
        };
        let rejection = match local {
            Some(Ok((user, common))) => return Ok((authenticated(user), common)),
            Some(Err(why)) => why,
            None => "invalid bearer token".to_owned(),
        };

        // The webhook may accept what the others reject, such as a known issuer's token for another audience.
        if let Some(webhook) = &self.webhook
            && let Some((user, own)) = Box::pin(webhook.user(token, audiences)).await?
        {
            let (_, common) = self.match_audiences(&own, audiences);
            if !common.is_empty() {
                return Ok((authenticated(user), common));
            }
        }
        Err(rejection)
    }

    async fn service_account(
        &self,
        token: &str,
        claims: &Claims,
        audiences: &[String],
        warnings: &Warnings,
    ) -> Result<(User, Vec<String>), String> {
        let (own, common) = self.match_audiences(&claims.aud, audiences);
        if common.is_empty() {
            let (own, wanted) = (quoted(own), quoted(audiences));
            return Err(format!(
                "[invalid bearer token, token audiences {own} is invalid for the target audiences {wanted}]"
            ));
        }
        let user = self.tokens.user(&self.store, &self.caches, token, claims, warnings).await;
        user.map(|user| (user, common)).map_err(|why| format!("[invalid bearer token, {why}]"))
    }

    /// A token's audiences, and their intersection with `wanted`. A token without any is for this server alone.
    fn match_audiences<'a>(&'a self, named: &'a [String], wanted: &[String]) -> (&'a [String], Vec<String>) {
        let own = if named.is_empty() { &self.audiences } else { named };
        (own, intersection(own, wanted))
    }

    /// Authenticates a static, bootstrap or OIDC token. `None` if it is none of these.
    async fn authenticate_other(&self, token: &str) -> Option<Result<User, String>> {
        if let Some(user) = self.static_tokens.get(token) {
            return Some(Ok(user.clone()));
        }
        if self.accepts_bootstrap
            && let Some(user) = bootstrap(&self.caches, token).await
        {
            return Some(Ok(user));
        }
        let found = self.issuers.user(token).await?;
        Some(found.map_err(|why| format!("[invalid bearer token, {why}]")))
    }
}

/// The anonymous authentication settings, from the configuration file or else the flag.
fn anonymous(
    settings: &Settings,
    allows_all: bool,
    configured: Option<Anonymous>,
) -> anyhow::Result<Anonymous> {
    let by_flag = settings.authentication.anonymous_auth;
    if let Some(configured) = configured {
        anyhow::ensure!(
            by_flag || !configured.enabled,
            "--anonymous-auth=false contradicts anonymous.enabled in --authentication-config; remove one of them"
        );
        return Ok(configured);
    }
    if by_flag && allows_all {
        warn!(
            "anonymous authentication is disabled, because the AlwaysAllow authorizer would allow it everything"
        );
    }
    Ok(Anonymous { enabled: by_flag && !allows_all, conditions: Vec::new() })
}

/// Intersects in linear time: both lists can come from one user, by a TokenRequest and a TokenReview.
fn intersection(own: &[String], wanted: &[String]) -> Vec<String> {
    let wanted: HashSet<_> = wanted.iter().collect();
    own.iter().filter(|one| wanted.contains(one)).cloned().collect()
}

fn quoted(list: &[String]) -> String {
    let list: Vec<_> = list.iter().map(|one| format!("{one:?}")).collect();
    format!("[{}]", list.join(" "))
}

fn authenticated(mut user: User) -> User {
    const GROUP: &str = "system:authenticated";
    if !user.is_in(GROUP) && !user.is_in("system:unauthenticated") && user.name != "system:anonymous" {
        user.groups.push(GROUP.to_owned());
    }
    user
}

/// The bearer token of the `Authorization` header; empty if an extra space precedes it.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut words = headers.get(http::header::AUTHORIZATION)?.to_str().ok()?.trim().split(' ');
    words.next().filter(|scheme| scheme.eq_ignore_ascii_case("bearer"))?;
    words.next()
}

/// Authenticates a bootstrap token `id.secret` by the Secret `bootstrap-token-ID` in kube-system.
async fn bootstrap(caches: &Caches, token: &str) -> Option<User> {
    let (id, secret) = token.split_once('.').filter(|(id, secret)| id.len() == 6 && secret.len() == 16)?;
    id.bytes().chain(secret.bytes()).all(is_lowercase_or_digit).then_some(())?;
    let object: Arc<_> =
        caches.of("", "secrets").await.ok()?.get("kube-system", &format!("bootstrap-token-{id}"))?;
    bootstrap_user(&api::decode::from_slice(&object.json()).ok()?, id, secret, Timestamp::now())
}

fn bootstrap_user(found: &Secret, id: &str, secret: &str, now: Timestamp) -> Option<User> {
    let data = found.data.as_ref()?;
    // Invalid UTF-8 must not look absent: an absent expiration is none.
    let text = |key: &str| data.get(key).map(|value| String::from_utf8_lossy(&value.0)).unwrap_or_default();
    let expired = match &*text("expiration") {
        "" => false,
        time => !time.parse::<Timestamp>().is_ok_and(|end| now < end),
    };
    let valid = found.type_.as_deref() == Some("bootstrap.kubernetes.io/token")
        && found.metadata.deletion_timestamp.is_none()
        && Sha256::digest(&*text("token-secret")) == Sha256::digest(secret)
        && text("token-id") == id
        && text("usage-bootstrap-authentication") == "true"
        && !expired;
    let listed = text("auth-extra-groups");
    let extra = listed.split(',').filter(|_| !listed.is_empty());
    // Permission to write Secrets must not grant membership of arbitrary groups.
    let valid = valid && extra.clone().all(is_bootstrap_group);
    let groups: BTreeSet<_> = extra.chain(["system:bootstrappers"]).collect();
    let groups = groups.into_iter().map(str::to_owned).collect();
    valid.then(|| User { name: format!("system:bootstrap:{id}"), groups, ..User::default() })
}

fn is_lowercase_or_digit(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

fn is_bootstrap_group(group: &str) -> bool {
    let rest = group.strip_prefix("system:bootstrappers:").unwrap_or_default();
    rest.len() <= 256
        && rest.bytes().next_back().is_some_and(is_lowercase_or_digit)
        && rest.bytes().all(|byte| is_lowercase_or_digit(byte) || b":-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use k8s_openapi::ByteString;

    use super::*;

    #[test]
    fn a_token_file_is_csv_with_quoted_groups() {
        let users = parse_token_file("abc,alice,u1\ndef,bob,u2,\"dev,ops\"\n").unwrap();
        assert_eq!(users["abc"].name, "alice");
        assert_eq!(users["def"].groups, ["dev", "ops"]);
        assert!(parse_token_file("abc,alice").is_err());
    }

    #[test]
    fn anonymous_requests_are_off_where_they_could_do_everything() {
        let enabled = |flag: &str, configured: Option<bool>| {
            let settings = Settings::parse_from(["", "--etcd-servers=unused", flag]);
            let configured = configured.map(|enabled| Anonymous { enabled, conditions: Vec::new() });
            anonymous(&settings, flag.ends_with("AlwaysAllow"), configured)
                .ok()
                .map(|anonymous| anonymous.enabled)
        };
        assert_eq!(enabled("--authorization-mode=Node,RBAC", None), Some(true));
        assert_eq!(enabled("--authorization-mode=RBAC,AlwaysAllow", None), Some(false));
        assert_eq!(enabled("--anonymous-auth=false", None), Some(false));
        assert_eq!(enabled("--anonymous-auth=false", Some(false)), Some(false));
        assert_eq!(enabled("--anonymous-auth=false", Some(true)), None);
    }

    #[test]
    fn a_bootstrap_secret_with_a_malformed_value_is_invalid() {
        for (key, value, is_valid) in [
            ("expiration", &b"2030-01-01T00:00:00Z"[..], true),
            ("expiration", b"1960-01-01T00:00:00Z", false),
            ("expiration", b"\xff", false),
            ("auth-extra-groups", b"system:bootstrappers:a", true),
            ("auth-extra-groups", b"", true),
            ("auth-extra-groups", b"system:bootstrappers:a,", false),
            ("auth-extra-groups", b"system:masters", false),
            ("auth-extra-groups", b"\xff", false),
        ] {
            let data = [
                ("token-id", &b"i"[..]),
                ("token-secret", b"s"),
                ("usage-bootstrap-authentication", b"true"),
                (key, value),
            ];
            let data = Some(data.map(|(key, value)| (key.to_owned(), ByteString(value.to_vec()))).into());
            let secret =
                Secret { data, type_: Some("bootstrap.kubernetes.io/token".to_owned()), ..Secret::default() };
            let user = bootstrap_user(&secret, "i", "s", Timestamp::UNIX_EPOCH);
            assert_eq!(user.is_some(), is_valid, "{key} {value:?}");
        }
    }

    #[test]
    fn a_token_file_keeps_spaces_and_rejects_stray_quotes() {
        let users = parse_token_file(" t, ann,\"u\"\"1\",\"dev, system:masters\"\r\n").unwrap();
        let user = &users[" t"];
        assert_eq!((&*user.name, &*user.uid), (" ann", "u\"1"));
        assert_eq!(user.groups, ["dev", " system:masters"]);
        for line in ["t,ann,1, \"dev\"", "t,ann,1,\"dev", "t,ann,1,system:\"masters\""] {
            assert_eq!(
                parse_token_file(line).unwrap_err().to_string(),
                "line 1 has a misplaced quotation mark"
            );
        }
    }
}
