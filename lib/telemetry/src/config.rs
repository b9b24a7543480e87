//! The settings of a TracingConfiguration.

use std::str::FromStr;

use http::uri::Authority;
use tonic::transport::Endpoint;

/// The sampling rate at which every trace is recorded.
pub const MAX_SAMPLING_RATE: u32 = 1_000_000;

/// Where spans are sent, and how many.
#[derive(Clone, Debug)]
pub struct Config {
    /// `None` means `OTEL_EXPORTER_OTLP_ENDPOINT`, or else `localhost:4317`.
    pub endpoint: Option<Collector>,
    /// Applies to spans without a parent; the others are sampled if their parent is.
    pub sampling_rate_per_million: u32,
}

/// The OTLP/gRPC endpoint of a collector, parsed from a gRPC target. The connection has no TLS, as upstream's.
#[derive(Clone, Debug)]
pub struct Collector(pub(crate) Endpoint);

impl FromStr for Collector {
    type Err = String;

    fn from_str(target: &str) -> Result<Self, String> {
        let endpoint = url(target).and_then(|url| Endpoint::from_shared(url).ok());
        endpoint
            .map(Self)
            .ok_or_else(|| format!("{target:?} is not HOST:PORT, dns:///HOST:PORT or unix:///PATH"))
    }
}

fn url(target: &str) -> Option<String> {
    if target.starts_with("unix:/") {
        return Some(target.to_owned());
    }
    let authority: Authority = target.strip_prefix("dns:///").unwrap_or(target).parse().ok()?;
    let host = if authority.host().is_empty() { "localhost" } else { authority.host() };
    // gRPC's default port.
    let port = if authority == host { 443 } else { authority.port_u16()? };
    Some(format!("http://{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_read_as_grpc_reads_them() {
        for (target, expected) in [
            ("collector:4317", Some("http://collector:4317")),
            ("dns:///[::1]:1", Some("http://[::1]:1")),
            ("collector", Some("http://collector:443")),
            ("unix:///run/otel.sock", Some("unix:///run/otel.sock")),
            ("https://collector:4317", None),
            ("collector:port", None),
            ("", None),
        ] {
            assert_eq!(url(target).as_deref(), expected, "{target}");
        }
    }
}
