//! Maps a token's claims to a user, by claim names or CEL expressions.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail, ensure};
use api::cel::{Program, Type};
use serde_json::{Value, json};

use super::config::{Jwt, Source};
use crate::auth::expression::{compile, object_type, run};
use crate::request::User;

/// The compiled claim mappings and validation rules of an issuer.
pub(super) struct Mapping {
    username: Origin,
    groups: Option<Origin>,
    uid: Option<Origin>,
    extra: Vec<(String, Program)>,
    /// Required claims and their values.
    required: Vec<(String, String)>,
    claim_rules: Vec<Rule>,
    user_rules: Vec<Rule>,
}

enum Origin {
    Claim { name: String, prefix: String },
    Expression(Program),
}

struct Rule {
    program: Program,
    text: String,
    message: String,
}

impl Mapping {
    /// Compiles the expressions. Errors name the field path in the file.
    pub(super) fn new(jwt: &Jwt) -> anyhow::Result<Self> {
        let mappings = &jwt.claim_mappings;
        let username = origin(&mappings.username, "claimMappings.username")?
            .ok_or_else(|| anyhow!("claimMappings.username: claim or expression is required"))?;
        let mut extra = Vec::new();
        for (at, mapping) in mappings.extra.iter().enumerate() {
            let path = format!("claimMappings.extra[{at}]");
            check_key(&mapping.key).map_err(|why| anyhow!("{path}.key: {why}"))?;
            let program = compile_for_claims(&mapping.value_expression, &format!("{path}.valueExpression"))?;
            extra.push((mapping.key.clone(), program));
        }
        let (mut required, mut claim_rules) = (Vec::new(), Vec::new());
        for (at, rule) in jwt.claim_validation_rules.iter().enumerate() {
            let path = format!("claimValidationRules[{at}]");
            match (rule.claim.as_str(), rule.expression.as_str()) {
                ("", "") => bail!("{path}: claim or expression is required"),
                (claim, "") => required.push((claim.to_owned(), rule.required_value.clone())),
                ("", text) => {
                    let program = compile_for_claims(text, &format!("{path}.expression"))?;
                    claim_rules.push(Rule { program, text: text.to_owned(), message: rule.message.clone() });
                }
                _ => bail!("{path}: claim and expression can't both be set"),
            }
        }
        let text = Type::Simple("string");
        let texts = Type::list(text.clone());
        let fields = [
            ("username", text.clone()),
            ("uid", text),
            ("groups", texts.clone()),
            ("extra", Type::map(texts)),
        ];
        let user = object_type("kubernetes.UserInfo", &fields);
        let mut user_rules = Vec::new();
        for (at, rule) in jwt.user_validation_rules.iter().enumerate() {
            let path = format!("userValidationRules[{at}].expression");
            let program = compile(&rule.expression, "user", user.clone(), &path)?;
            user_rules.push(Rule { program, text: rule.expression.clone(), message: rule.message.clone() });
        }
        let others = mappings.extra.iter().map(|one| &one.value_expression);
        let mut others = others.chain(jwt.claim_validation_rules.iter().map(|rule| &rule.expression));
        let name = &mappings.username.expression;
        ensure!(
            !selects(name, "email")
                || selects(name, "email_verified")
                || others.any(|text| selects(text, "email_verified")),
            "claimMappings.username.expression: claims.email_verified must be used in \
             claimMappings.username.expression or claimMappings.extra[*].valueExpression or \
             claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression"
        );
        Ok(Self {
            username,
            groups: origin(&mappings.groups, "claimMappings.groups")?,
            uid: origin(&mappings.uid, "claimMappings.uid")?,
            extra,
            required,
            claim_rules,
            user_rules,
        })
    }

    /// The user that verified claims stand for.
    pub(super) fn user(&self, claims: &Value) -> Result<User, String> {
        let name = self.username.text(claims).map_err(|why| format!("username: {why}"))?;
        if name.is_empty() {
            return Err("username: the token has none".to_owned());
        }
        if matches!(&self.username, Origin::Claim { name, .. } if name == "email")
            && !matches!(claims.get("email_verified"), None | Some(Value::Bool(true)))
        {
            return Err("email not verified".to_owned());
        }
        // Distributed claims are not fetched; failing is clearer than a user without groups.
        if let Some(Origin::Claim { name, .. }) = &self.groups
            && is_distributed(name, claims)
        {
            return Err(format!("groups: claim {name} is a distributed claim, which is not supported"));
        }
        let mut extra = BTreeMap::new();
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            extra.insert("authentication.kubernetes.io/credential-id".to_owned(), vec![format!("JTI={id}")]);
        }
        for (key, program) in &self.extra {
            let values = run(program, claims).and_then(|value| texts_of(&value));
            let values = values.map_err(|why| format!("extra {key}: {why}"))?;
            if !values.is_empty() {
                extra.insert(key.clone(), values);
            }
        }
        let groups = self.groups.as_ref().map(|origin| origin.texts(claims)).transpose();
        let groups = groups.map_err(|why| format!("groups: {why}"))?.unwrap_or_default();
        let uid = self.uid.as_ref().map(|origin| origin.text(claims)).transpose();
        let uid = uid.map_err(|why| format!("uid: {why}"))?.unwrap_or_default();
        let user = User { name, uid, groups, extra };
        for (claim, wanted) in &self.required {
            match claims.get(claim) {
                None => return Err(format!("required claim {claim} not present in ID token")),
                Some(value) if value != wanted => {
                    return Err(format!("required claim {claim} value does not match"));
                }
                Some(_) => {}
            }
        }
        check(&self.claim_rules, claims)?;
        let shown =
            json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        check(&self.user_rules, &shown)?;
        Ok(user)
    }
}

impl Origin {
    /// The value, which must be one string. An empty one gets no prefix.
    fn text(&self, claims: &Value) -> Result<String, String> {
        let (value, prefix) = match self {
            Self::Claim { name, prefix } => (
                claims.get(name).ok_or_else(|| format!("claim {name} not present"))?.clone(),
                prefix.as_str(),
            ),
            Self::Expression(program) => (run(program, claims)?, ""),
        };
        match value.as_str() {
            Some("") => Ok(String::new()),
            Some(text) => Ok(format!("{prefix}{text}")),
            None => Err(format!("{value} is not a string")),
        }
    }

    fn texts(&self, claims: &Value) -> Result<Vec<String>, String> {
        match self {
            Self::Claim { name, prefix } => {
                let texts = texts_of(claims.get(name).unwrap_or(&Value::Null));
                let texts = texts.map_err(|why| format!("claim {name}: {why}"))?;
                Ok(texts.iter().map(|text| format!("{prefix}{text}")).collect())
            }
            Self::Expression(program) => texts_of(&run(program, claims)?),
        }
    }
}

fn origin(source: &Source, path: &str) -> anyhow::Result<Option<Origin>> {
    let Source { claim, prefix, expression } = source;
    match (claim.as_str(), expression.as_str()) {
        ("", "") => Ok(None),
        (name, "") => {
            ensure!(
                prefix.is_some() || path.ends_with("uid"),
                "{path}.prefix: prefix is required when claim is set. It can be set to an empty string to disable prefixing"
            );
            Ok(Some(Origin::Claim { name: name.to_owned(), prefix: prefix.clone().unwrap_or_default() }))
        }
        ("", text) => {
            ensure!(prefix.is_none(), "{path}.prefix: may not be specified when expression is set");
            compile_for_claims(text, &format!("{path}.expression"))
                .map(|program| Some(Origin::Expression(program)))
        }
        _ => bail!("{path}: claim and expression can't both be set"),
    }
}

fn compile_for_claims(text: &str, path: &str) -> anyhow::Result<Program> {
    compile(text, "claims", Type::map(Type::Dyn), path)
}

/// A string or a list of strings, without the empty ones.
fn texts_of(value: &Value) -> Result<Vec<String>, String> {
    let text =
        |value: &Value| value.as_str().map(str::to_owned).ok_or_else(|| format!("{value} is not a string"));
    let texts = match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items.iter().map(text).collect::<Result<_, _>>()?,
        one => vec![text(one)?],
    };
    Ok(texts.into_iter().filter(|text: &String| !text.is_empty()).collect())
}

fn check(rules: &[Rule], input: &Value) -> Result<(), String> {
    for rule in rules {
        if run(&rule.program, input)? != Value::Bool(true) {
            let why = if rule.message.is_empty() { &rule.text } else { &rule.message };
            return Err(format!("validation expression failed: {why}"));
        }
    }
    Ok(())
}

/// Whether a claim is a distributed one (OpenID Connect Core, 5.6.2).
fn is_distributed(name: &str, claims: &Value) -> bool {
    let source = claims["_claim_names"][name].as_str().filter(|_| claims.get(name).is_none());
    source.is_some_and(|source| claims["_claim_sources"][source].get("JWT").is_none())
}

/// An extra key must be domain-prefixed, and outside Kubernetes' domains.
fn check_key(key: &str) -> Result<(), &'static str> {
    let Some((domain, _)) =
        key.split_once('/').filter(|(domain, path)| !domain.is_empty() && !path.is_empty())
    else {
        return Err("must be a domain-prefixed path (such as \"acme.io/foo\")");
    };
    let is_reserved = |reserved: &str| domain == reserved || domain.ends_with(&format!(".{reserved}"));
    match () {
        () if key.chars().any(char::is_uppercase) => Err("must be lowercase"),
        () if is_reserved("kubernetes.io") || is_reserved("k8s.io") => {
            Err("k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use")
        }
        () => Ok(()),
    }
}

/// Whether an expression references a claim.
fn selects(expression: &str, claim: &str) -> bool {
    let text: String = expression.chars().filter(|character| !character.is_whitespace()).collect();
    ["claims.", "claims.?"].iter().any(|before| {
        text.match_indices(before).any(|(at, _)| {
            let rest = text[at + before.len()..].strip_prefix(claim);
            rest.is_some_and(|rest| !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_'))
        })
    })
}
