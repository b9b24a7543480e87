//! Reads a URL without the cluster's credentials, for `-f URL` and OIDC discovery.

use anyhow::{Context, Result, anyhow, bail, ensure};
use http::{StatusCode, Uri, header};
use http_body_util::{BodyExt, Limited};

use super::connector;
use super::transport::cause;

const MAX_REDIRECTS: usize = 10;
const MAX_DOWNLOAD_BYTES: usize = 256 << 20;

/// Downloads an http or https URL, following redirects.
pub(crate) async fn download(url: &str) -> Result<Vec<u8>> {
    fetch(url, None, MAX_DOWNLOAD_BYTES, false).await
}

/// Downloads at most `limit` bytes. Without `ca` it trusts the system's roots.
pub(super) async fn fetch(url: &str, ca: Option<&[u8]>, limit: usize, requires_tls: bool) -> Result<Vec<u8>> {
    let unreadable = || format!("unable to read URL {url:?}");
    let mut uri: Uri = url.parse().with_context(unreadable)?;
    for _ in 0..=MAX_REDIRECTS {
        ensure!(!requires_tls || uri.scheme_str() == Some("https"), "{}: {uri} has no TLS", unreadable());
        let client = connector::client(&uri, &Default::default(), ca, None).with_context(unreadable)?;
        let request = http::Request::get(&uri).header(header::USER_AGENT, "wlctl").body(Default::default())?;
        let response =
            client.request(request).await.map_err(|error| anyhow!(cause(&error))).with_context(unreadable)?;
        let status = response.status();
        if let Some(location) = response.headers().get(header::LOCATION).filter(|_| status.is_redirection()) {
            uri = resolve_location(&uri, location.to_str()?).with_context(unreadable)?;
            continue;
        }
        ensure!(
            status == StatusCode::OK,
            "{}, server reported {status}, status code={}",
            unreadable(),
            status.as_u16()
        );
        let body = Limited::new(response.into_body(), limit).collect().await;
        return Ok(body.map_err(|error| anyhow!("{}: {error}", unreadable()))?.to_bytes().into());
    }
    bail!("{}: stopped after {MAX_REDIRECTS} redirects", unreadable())
}

/// Resolves a `Location` header against `base`.
fn resolve_location(base: &Uri, location: &str) -> Result<Uri> {
    let scheme = base.scheme_str().unwrap_or("http");
    let origin = format!("{scheme}://{}", base.authority().context("the URL has no host")?);
    let url = match location {
        _ if location.starts_with("http://") || location.starts_with("https://") => location.to_owned(),
        _ if location.starts_with("//") => format!("{scheme}:{location}"),
        _ if location.starts_with('/') => format!("{origin}{location}"),
        _ => format!("{origin}{}/{location}", base.path().rsplit_once('/').unwrap_or_default().0),
    };
    Ok(url.parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_url_without_tls_is_rejected_where_that_is_required() {
        let error = fetch("http://issuer.invalid/", None, 1, true).await.unwrap_err();
        assert!(error.to_string().ends_with("has no TLS"), "{error}");
    }

    #[test]
    fn redirects_may_be_relative() {
        let base = Uri::from_static("https://a.test/x/y.yaml?q");
        for (location, url) in [
            ("http://b.test/z", "http://b.test/z"),
            ("//b.test/z", "https://b.test/z"),
            ("/z?u=http://c", "https://a.test/z?u=http://c"),
            ("z", "https://a.test/x/z"),
        ] {
            assert_eq!(resolve_location(&base, location).unwrap(), url);
        }
    }
}
