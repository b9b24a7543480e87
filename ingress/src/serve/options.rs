//! The flags of the data plane, among them every limit that an operator may want to move.

use std::net::IpAddr;
use std::time::Duration;

use clap::{Args, Command, FromArgMatches, value_parser};
use ipnet::IpNet;

use crate::table::Networks;

/// The most that an HTTP/1.1 connection buffers in each direction, and so the largest possible header limit.
pub(super) const MAX_BUFFER: usize = 128 << 10;
/// The longest timeout. Far longer ones would overflow the clock.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// The settings of the data plane. [`Default`] gives the flags' defaults.
#[derive(Args, Clone, Debug)]
#[group(skip)]
pub struct Options {
    /// Address to listen on [default: all, IPv4 and IPv6].
    #[arg(long, value_name = "IP")]
    pub bind_address: Option<IpAddr>,
    /// CIDRs of proxies whose X-Forwarded-* and Forwarded headers are kept; those of other clients are replaced.
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = Networks::parse_one)]
    pub trusted_proxies: Vec<IpNet>,
    /// Write a line of JSON for each request to standard output.
    #[arg(long, action = clap::ArgAction::Set, default_value = "false", value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub access_log: bool,
    /// Number of threads that serve connections [default: one for each CPU, at most 8].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=256))]
    pub worker_threads: Option<u16>,
    /// Maximum number of open client connections; further ones wait in the kernel's backlog.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=1 << 24))]
    pub max_connections: u32,
    /// Maximum number of concurrent requests on one HTTP/2 connection.
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = value_parser!(u32).range(1..))]
    pub max_streams: u32,
    /// Maximum size of a request's line and headers.
    #[arg(long, value_name = "BYTES", default_value_t = 32 << 10)]
    #[arg(value_parser = value_parser!(u32).range(1024..=MAX_BUFFER as i64))]
    pub max_header_bytes: u32,
    /// Maximum number of headers in a request.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u16).range(1..=4096))]
    pub max_headers: u16,
    /// Timeout for a TLS handshake.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = timeout)]
    pub handshake_timeout: Duration,
    /// Timeout for a request's headers, from their first byte or from the start of the connection.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = timeout)]
    pub header_timeout: Duration,
    /// Timeout between two reads of a request's body. gRPC streams are exempt.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = timeout)]
    pub body_timeout: Duration,
    /// Timeout for a client that has stopped reading its response.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = timeout)]
    pub send_timeout: Duration,
    /// How long a client connection stays open without a request.
    #[arg(long, value_name = "DURATION", default_value = "75s", value_parser = timeout)]
    pub idle_timeout: Duration,
    /// How long a WebSocket or other upgraded connection stays open without traffic.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = timeout)]
    pub upgrade_idle_timeout: Duration,
    /// Timeout for connecting to a backend endpoint, after which the next is tried.
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = timeout)]
    pub connect_timeout: Duration,
    /// Timeout for a backend's response headers. gRPC and routes with timeouts of their own are exempt.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = timeout)]
    pub backend_timeout: Duration,
    /// How long an unused connection to a backend is kept.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = timeout)]
    pub backend_idle_timeout: Duration,
    /// How long requests in flight may take to finish when their port closes or the process shuts down.
    #[arg(long, value_name = "DURATION", default_value = "25s", value_parser = timeout)]
    pub drain_timeout: Duration,
    /// CIDRs of load balancers whose connections start with a PROXY protocol header, version 1 or 2.
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = Networks::parse_one)]
    pub proxy_protocol_from: Vec<IpNet>,
    /// Compress text responses for clients that accept gzip.
    #[arg(long, action = clap::ArgAction::Set, default_value = "false", value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub gzip: bool,
}

impl Default for Options {
    fn default() -> Self {
        let matches = Self::augment_args(Command::new("")).get_matches_from([""]);
        Self::from_arg_matches(&matches).expect("every flag has a default")
    }
}

fn timeout(text: &str) -> Result<Duration, String> {
    let duration = process::flags::duration(text)?;
    if duration.is_zero() || duration > MAX_TIMEOUT {
        return Err("must be more than 0 and at most 8760h".to_owned());
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flag: &str) -> Result<Options, clap::Error> {
        Options::from_arg_matches(&Options::augment_args(Command::new("")).try_get_matches_from(["", flag])?)
    }

    #[test]
    fn flags_are_checked() {
        assert!(!Options::default().access_log);
        assert!(parse("--access-log").unwrap().access_log);
        assert!(!parse("--access-log=false").unwrap().access_log);
        let trusted = parse("--trusted-proxies=10.0.0.0/8,::1").unwrap().trusted_proxies;
        assert_eq!(format!("{trusted:?}"), "[10.0.0.0/8, ::1/128]");
        for flag in
            ["--trusted-proxies=all", "--idle-timeout=0", "--max-streams=0", "--max-header-bytes=200000"]
        {
            assert!(parse(flag).is_err(), "{flag}");
        }
    }
}
