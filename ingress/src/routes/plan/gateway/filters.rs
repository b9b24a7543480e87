//! Translates the filters, timeouts and retries of a route's rule.

use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode};

use crate::routes::objects::Text;
use crate::routes::objects::gateway::{self as spec, PathRewrite, TypedValue};
use crate::table::{Cors, CorsDialect, Filter, HeaderModifier, PathModifier, Redirect, Retry, Rewrite};

/// Longer than any that Gateway API's CRDs accept, and safe to add to a point in time.
const MAX_TIMEOUT: Duration = Duration::from_secs(400_000 * 3600);

const DEFAULT_BACKOFF: Duration = Duration::from_millis(25);

pub(super) fn duration(text: Option<&str>) -> Result<Option<Duration>, String> {
    let parse = |text| api::duration::parse_unsigned(text).ok_or("write it with units, as 1m30s");
    Ok(text.map(parse).transpose()?.map(|limit| limit.min(MAX_TIMEOUT)))
}

pub(super) fn retry(retry: &spec::Retry) -> Result<Retry, String> {
    let retries = u8::try_from(retry.attempts.unwrap_or(1)).ok().filter(|count| *count <= Retry::MAX_RETRIES);
    let retries =
        retries.ok_or_else(|| format!("retry.attempts must be from 0 to {}", Retry::MAX_RETRIES))?;
    let backoff = duration(retry.backoff.as_deref())?.unwrap_or(DEFAULT_BACKOFF);
    let mut codes = retry.codes.clone();
    codes.sort_unstable();
    Ok(Retry { retries, codes, on_timeout: true, on_error: true, is_idempotent_only: false, backoff })
}

pub(super) fn cors(cors: &spec::Cors) -> Result<Cors, String> {
    let list = |items: &[Text]| parse(&items.join(", "), "header value");
    Ok(Cors {
        dialect: CorsDialect::Gateway,
        origins: annotations::values::origins(cors.allow_origins.iter().map(|origin| &**origin))?,
        allows_credentials: cors.allow_credentials,
        methods: list(&cors.allow_methods)?,
        headers: list(&cors.allow_headers)?,
        exposed: list(&cors.expose_headers)?,
        max_age: cors.max_age.unwrap_or(5),
    })
}

pub(super) fn filters<'a>(
    all: impl Iterator<Item = &'a spec::Filter> + Clone,
) -> Result<Vec<Filter>, String> {
    let has = |kind: &str| all.clone().any(|entry| *entry.r#type == *kind);
    if has("RequestRedirect") && has("URLRewrite") {
        return Err("RequestRedirect and URLRewrite exclude each other".to_owned());
    }
    all.map(filter).collect()
}

fn filter(filter: &spec::Filter) -> Result<Filter, String> {
    let url = &filter.request_redirect;
    let path = url.path.as_ref().map(new_path).transpose()?;
    Ok(match &*filter.r#type {
        "RequestHeaderModifier" => Filter::RequestHeaders(headers(&filter.request_header_modifier)?),
        "ResponseHeaderModifier" => Filter::ResponseHeaders(headers(&filter.request_header_modifier)?),
        "URLRewrite" => {
            let hostname = url.hostname.as_deref().map(|name| parse(name, "hostname")).transpose()?;
            Filter::Rewrite(Rewrite { hostname, path })
        }
        "RequestRedirect" => {
            let code = url.status_code.unwrap_or(302);
            let status = StatusCode::from_u16(code).ok().filter(|_| matches!(code, 301..=303 | 307 | 308));
            let scheme = match url.scheme.as_deref() {
                Some(scheme @ ("http" | "https")) => Some(parse(scheme, "scheme")?),
                Some(other) => return Err(format!("the scheme {other} is not supported")),
                None => None,
            };
            let status = status.ok_or_else(|| format!("the status code {code} is not supported"))?;
            let hostname = url.hostname.as_deref().map(str::to_owned);
            Filter::Redirect(Redirect { scheme, hostname, port: url.port, path, status })
        }
        other => return Err(format!("the filter {other} is not supported")),
    })
}

fn new_path(path: &PathRewrite) -> Result<PathModifier, String> {
    let full = path.replace_full_path.clone().map(PathModifier::Full);
    let modifier = full.or_else(|| path.replace_prefix_match.clone().map(PathModifier::Prefix));
    modifier.ok_or_else(|| "a path needs replaceFullPath or replacePrefixMatch".to_owned())
}

fn headers(modifier: &spec::HeaderModifier) -> Result<HeaderModifier, String> {
    let name = |text: &str| {
        let name: HeaderName = parse(text, "header name")?;
        if HeaderModifier::can_change(&name) {
            Ok(name)
        } else {
            Err(format!("the header {name} cannot be changed"))
        }
    };
    let pairs = |all: &[TypedValue]| -> Result<Vec<(HeaderName, HeaderValue)>, String> {
        all.iter().map(|header| Ok((name(&header.name)?, parse(&header.value, "header value")?))).collect()
    };
    let remove = modifier.remove.iter().map(|header| name(header)).collect::<Result<_, _>>()?;
    Ok(HeaderModifier { set: pairs(&modifier.set)?, add: pairs(&modifier.add)?, remove })
}

pub(super) fn parse<T: std::str::FromStr>(text: &str, what: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("{text:?} is not a valid {what}"))
}
