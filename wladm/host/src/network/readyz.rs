//! Asks a `/readyz` endpoint, and quotes the checks that fail.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use client::Client;
use http_body_util::{BodyExt, Limited};
use process::{https, tls};

const MAX_BODY_BYTES: usize = 64 << 10;
/// How much is quoted of a response that lists no checks.
const MAX_EXCERPT_CHARS: usize = 300;

/// A response other than success. Its message quotes the checks that fail.
#[derive(Debug)]
pub struct ErrorResponse {
    pub status: http::StatusCode,
    pub body: String,
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&failing_checks(self.status, &self.body))
    }
}

impl std::error::Error for ErrorResponse {}

/// Fails unless `path` responds with success, with an [`ErrorResponse`] if it responds at all.
pub async fn get(client: &Client, path: &str, limit: Duration) -> Result<()> {
    let call = async {
        let response = match client.rest().send(http::Request::get(path).body(Default::default())?).await {
            // That error's own message speaks of the API server.
            Err(client::Error::Unreachable(why)) => return Err(anyhow!(why)),
            response => response?,
        };
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_BODY_BYTES).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        ensure!(
            status.is_success(),
            ErrorResponse { status, body: String::from_utf8_lossy(&body).into_owned() }
        );
        Ok(())
    };
    tokio::time::timeout(limit, call).await.map_err(|_| anyhow!("no response in {limit:?}"))?
}

/// Whether an error of [`get`] says that the server rejects the client's credentials.
pub fn is_unauthorized(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<ErrorResponse>()
        .is_some_and(|response| response.status == http::StatusCode::UNAUTHORIZED)
}

/// Asks a service of this host, like [`get`]. The outer error means that nothing serves `url`, and the inner one that the
/// service is not ready. As in a kubelet's probe, no credentials are sent and any certificate passes.
pub(crate) async fn get_local(url: &str, limit: Duration) -> Result<Result<()>> {
    let client = https::client(tls::unverified_client_config(None)?, https::Options::default());
    let request = http::Request::get(url).body(Default::default())?;
    // Go responds 400 to plain HTTP on a TLS port.
    let is_served = |status: &http::StatusCode| !matches!(status.as_u16(), 400 | 404);
    match https::send(&client, request, is_served, MAX_BODY_BYTES, limit).await {
        Ok(response) if response.status().is_success() => Ok(Ok(())),
        Ok(response) => {
            Ok(Err(anyhow!(failing_checks(response.status(), &String::from_utf8_lossy(response.body())))))
        }
        Err(error @ (https::Error::Request(_) | https::Error::Status(_))) => {
            Err(anyhow!(anyhow!(error).root_cause().to_string()))
        }
        Err(error) => Ok(Err(error.into())),
    }
}

fn failing_checks(status: http::StatusCode, body: &str) -> String {
    let failing: Vec<_> = body.lines().filter_map(|line| line.strip_prefix("[-]")).collect();
    if failing.is_empty() {
        format!("{status}: {}", String::from_iter(body.trim().chars().take(MAX_EXCERPT_CHARS)))
    } else {
        failing.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failing_checks_are_quoted() {
        let body =
            "[+]ping ok\n[-]dns failed: in use\n[+]nftables ok\n[-]routes failed: x\nreadyz check failed\n";
        assert_eq!(
            failing_checks(http::StatusCode::INTERNAL_SERVER_ERROR, body),
            "dns failed: in use; routes failed: x"
        );
        assert_eq!(failing_checks(http::StatusCode::FORBIDDEN, "no\n"), "403 Forbidden: no");
    }
}
