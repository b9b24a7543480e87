//! The JWT issuers and their claim mappings, from an `AuthenticationConfiguration` or the `--oidc-*` flags.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use http::Uri;
use serde::Deserialize;

use crate::settings::{AuthenticationArgs, OidcArgs, read_file};

/// The file of `--authentication-config`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(in crate::auth) struct Configuration {
    api_version: String,
    kind: String,
    #[serde(default)]
    pub(super) jwt: Vec<Jwt>,
    pub(in crate::auth) anonymous: Option<Anonymous>,
}

/// Whether anonymous requests are allowed, and on which paths.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(in crate::auth) struct Anonymous {
    pub(in crate::auth) enabled: bool,
    /// Empty allows all paths.
    #[serde(default)]
    pub(in crate::auth) conditions: Vec<Condition>,
}

/// A path that allows anonymous requests.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub(in crate::auth) struct Condition {
    pub(in crate::auth) path: String,
}

/// A `JWTAuthenticator`: an issuer and its claim mappings.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Jwt {
    pub(super) issuer: Issuer,
    #[serde(default)]
    pub(super) claim_validation_rules: Vec<ClaimRule>,
    pub(super) claim_mappings: Mappings,
    #[serde(default)]
    pub(super) user_validation_rules: Vec<UserRule>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Issuer {
    pub(super) url: String,
    #[serde(rename = "discoveryURL", default)]
    pub(super) discovery_url: String,
    #[serde(default)]
    pub(super) certificate_authority: String,
    pub(super) audiences: Vec<String>,
    #[serde(default)]
    audience_match_policy: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct ClaimRule {
    pub(super) claim: String,
    pub(super) required_value: String,
    pub(super) expression: String,
    pub(super) message: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UserRule {
    pub(super) expression: String,
    #[serde(default)]
    pub(super) message: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Mappings {
    pub(super) username: Source,
    #[serde(default)]
    pub(super) groups: Source,
    #[serde(default)]
    pub(super) uid: Source,
    #[serde(default)]
    pub(super) extra: Vec<Extra>,
}

/// A `PrefixedClaimOrExpression`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Source {
    pub(super) claim: String,
    pub(super) prefix: Option<String>,
    pub(super) expression: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Extra {
    pub(super) key: String,
    pub(super) value_expression: String,
}

impl Configuration {
    /// Parses and validates the file. `own` are the service account issuers, which it may not name.
    pub(super) fn parse(text: &str, own: &[String]) -> anyhow::Result<Self> {
        let read: Self = api::yaml::from_str(text)?;
        let version = read.api_version.strip_prefix("apiserver.config.k8s.io/").unwrap_or_default();
        ensure!(
            read.kind == "AuthenticationConfiguration" && ["v1", "v1beta1", "v1alpha1"].contains(&version),
            "the document must be an AuthenticationConfiguration of apiserver.config.k8s.io/v1"
        );
        if let Some(anonymous) = &read.anonymous {
            ensure!(
                anonymous.enabled || anonymous.conditions.is_empty(),
                "anonymous.conditions: enabled should be set to true when conditions are defined"
            );
        }
        let mut seen = BTreeSet::new();
        for (at, jwt) in read.jwt.iter().enumerate() {
            jwt.issuer.check(own).with_context(|| format!("jwt[{at}].issuer"))?;
            ensure!(
                seen.insert(&jwt.issuer.url),
                "jwt[{at}].issuer.url: Duplicate value: {:?}",
                jwt.issuer.url
            );
        }
        Ok(read)
    }

    /// The configuration that the `--oidc-*` flags stand for.
    pub(super) fn of(flags: &AuthenticationArgs) -> anyhow::Result<Self> {
        let OidcArgs { oidc_issuer_url: Some(url), oidc_client_id: Some(client), .. } = &flags.oidc else {
            return Ok(Self::default());
        };
        let oidc = &flags.oidc;
        let certificate_authority =
            oidc.oidc_ca_file.as_deref().map(read_file).transpose()?.unwrap_or_default();
        let issuer = Issuer {
            url: url.clone(),
            certificate_authority,
            audiences: vec![client.clone()],
            ..Issuer::default()
        };
        issuer.check(&flags.service_account_issuer).context("--oidc-issuer-url")?;
        let claim = &oidc.oidc_username_claim;
        // An e-mail address is globally unique; any other claim could collide with another issuer's users.
        let prefix = match oidc.oidc_username_prefix.as_deref() {
            Some("-") => String::new(),
            Some(prefix) if !prefix.is_empty() => prefix.to_owned(),
            _ if claim == "email" => String::new(),
            _ => format!("{url}#"),
        };
        let named = |claim: &str, prefix: &str| Source {
            claim: claim.to_owned(),
            prefix: Some(prefix.to_owned()),
            ..Source::default()
        };
        let groups = oidc.oidc_groups_claim.as_deref().unwrap_or_default();
        let required = oidc.oidc_required_claim.iter().map(|(claim, value)| ClaimRule {
            claim: claim.clone(),
            required_value: value.clone(),
            ..ClaimRule::default()
        });
        let jwt = Jwt {
            issuer,
            claim_validation_rules: required.collect(),
            claim_mappings: Mappings {
                username: named(claim, &prefix),
                groups: named(groups, oidc.oidc_groups_prefix.as_deref().unwrap_or_default()),
                ..Mappings::default()
            },
            ..Jwt::default()
        };
        Ok(Self { jwt: vec![jwt], ..Self::default() })
    }
}

impl Issuer {
    fn check(&self, own: &[String]) -> anyhow::Result<()> {
        check_url(&self.url).context("url")?;
        ensure!(!own.contains(&self.url), "url: it is the issuer of this cluster's service accounts");
        if !self.discovery_url.is_empty() {
            check_url(&self.discovery_url).context("discoveryURL")?;
            ensure!(
                self.discovery_url.trim_end_matches('/') != self.url.trim_end_matches('/'),
                "discoveryURL must be different from URL"
            );
        }
        ensure!(!self.audiences.is_empty(), "audiences: at least one is required");
        ensure!(self.audiences.iter().all(|one| !one.is_empty()), "audiences: none may be empty");
        let policy = self.audience_match_policy.as_str();
        ensure!(
            policy == "MatchAny" || policy.is_empty() && self.audiences.len() == 1,
            "audienceMatchPolicy must be MatchAny for multiple audiences"
        );
        Ok(())
    }
}

fn check_url(url: &str) -> anyhow::Result<()> {
    let parsed: Uri = url.parse().with_context(|| format!("{url:?} is not a valid URL"))?;
    ensure!(parsed.scheme_str() == Some("https"), "URL scheme must be https");
    ensure!(
        !parsed.authority().is_some_and(|authority| authority.as_str().contains('@')),
        "URL must not contain a username or password"
    );
    ensure!(!url.contains('?'), "URL must not contain a query");
    ensure!(!url.contains('#'), "URL must not contain a fragment");
    Ok(())
}
