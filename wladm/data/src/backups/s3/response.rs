//! Reads S3 responses, in which the stores differ.

use std::fmt;

use anyhow::Error;
use http::StatusCode;
use regex::Regex;

const MAX_CODE_BYTES: usize = 64;

/// An S3 error response, without its text, which may quote the credentials.
#[derive(Debug)]
pub(super) struct Rejection {
    status: StatusCode,
    code: String,
}

/// What a failed request means for the next step.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ErrorKind {
    /// The network or the store failed, and the same request may succeed later.
    Transient,
    /// The key's permissions, the bucket's policy or a retention lock forbid the request.
    Denied,
    InvalidCredentials,
    NotFound,
    Other,
}

impl ErrorKind {
    pub(super) fn of(error: &Error) -> Self {
        if error.is::<process::https::Error>() {
            return Self::Transient;
        }
        error.downcast_ref().map_or(Self::Other, Rejection::kind)
    }
}

impl Rejection {
    pub(super) fn new(status: StatusCode, text: &str) -> Self {
        // B2 has reported a part that broke off under the general code InvalidRequest.
        let code = match text.contains("The request body was too small") {
            true => "IncompleteBody",
            false => text.split_once("<Code>").unwrap_or_default().1,
        };
        Self {
            status,
            code: code.chars().take_while(char::is_ascii_alphanumeric).take(MAX_CODE_BYTES).collect(),
        }
    }

    fn kind(&self) -> ErrorKind {
        match (self.status.as_u16(), self.code.as_str()) {
            (401, _) | (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken") => {
                ErrorKind::InvalidCredentials
            }
            // R2 documents the status 403 for a bucket lock, and also sends 409.
            (403, _) | (_, "ObjectLockedByBucketPolicy") => ErrorKind::Denied,
            (404, _) => ErrorKind::NotFound,
            // Waiting cures neither a missing feature nor a full disk.
            (501 | 507, _) => ErrorKind::Other,
            (408 | 429 | 499.., _)
            | (_, "BadDigest" | "ClientDisconnect" | "IncompleteBody" | "RequestTimeout")
            | (_, "InternalError" | "ServiceUnavailable" | "SlowDown") => ErrorKind::Transient,
            _ => ErrorKind::Other,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hint = match self.code.as_str() {
            "" => return write!(formatter, "{}", self.status),
            "AccessDenied" => ": check the key's permissions and this host's clock",
            "ExpiredRequest" | "RequestTimeTooSkewed" => ": check this host's clock",
            "PermanentRedirect" | "AuthorizationQueryParametersError" => {
                ": check the endpoint and the region"
            }
            _ if self.kind() == ErrorKind::InvalidCredentials => ": check the credentials",
            _ => "",
        };
        write!(formatter, "{} ({}){hint}", self.code, self.status)
    }
}

/// Moves the document whose root element is `root` into the only XML namespace that rusty-s3 parses. Google's listings
/// have another one, and some stores send none.
pub(super) fn in_amazon_namespace(body: &[u8], root: &str) -> String {
    let declaration = Regex::new(r#"xmlns=["'][^"']*["']"#).expect("the pattern is valid");
    let start = format!(r#"<{root} xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#);
    declaration.replace_all(&String::from_utf8_lossy(body), "").replacen(&format!("<{root}"), &start, 1)
}
