//! The `continue` tokens of paginated lists.

use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::storage::Scope;

/// Ignores trailing bits, as Go's decoder does.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::URL_SAFE,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(base64::engine::DecodePaddingMode::RequireNone),
);

/// Where a page ended.
#[derive(Deserialize, Serialize)]
pub(super) struct Token {
    #[serde(default)]
    v: String,
    #[serde(default)]
    pub(super) rv: i64,
    #[serde(default)]
    pub(super) start: String,
}

/// Encodes a token in upstream's format, so that a client can continue at another server.
pub(super) fn write_token(last: &str, scope: &Scope, revision: i64) -> String {
    let start = format!("{}\0", last.strip_prefix(&scope.prefix).unwrap_or(last));
    let token = Token { v: "meta.k8s.io/v1".to_owned(), rv: revision, start };
    BASE64.encode(serde_json::to_vec(&token).expect("a token is plain data"))
}

pub(super) fn read_token(text: &str) -> Result<Token, Error> {
    let invalid =
        |why: String| Error::BadRequest(format!("invalid continue token: continue key is not valid{why}"));
    let bytes = BASE64.decode(text).map_err(|error| {
        let offset = match error {
            DecodeError::InvalidByte(offset, _) => offset,
            _ => text.len() / 4 * 4,
        };
        invalid(format!(": illegal base64 data at input byte {offset}"))
    })?;
    let token: Token = serde_json::from_slice(&bytes).map_err(|_| {
        let first = String::from_utf8_lossy(&bytes).chars().next().unwrap_or_default();
        let first = match bytes.first() {
            Some(&byte) if byte >= 0x80 => format!("\\u{byte:04x}"),
            _ => first.to_string(),
        };
        invalid(format!(": invalid character '{first}' looking for beginning of value"))
    })?;
    match &token {
        Token { v, .. } if v != "meta.k8s.io/v1" => {
            Err(invalid(format!(": server does not recognize this encoded version {v}")))
        }
        Token { rv: 0, .. } => {
            Err(invalid(": incorrect encoded start resourceVersion (version meta.k8s.io/v1)".to_owned()))
        }
        Token { start, .. } if start.is_empty() => {
            Err(invalid(": encoded start key empty (version meta.k8s.io/v1)".to_owned()))
        }
        // A token must not escape the collection's key prefix.
        Token { start, .. } if start.split('/').any(|part| matches!(part, "." | "..")) => {
            Err(invalid(format!(": {start}")))
        }
        _ => Ok(Token { start: token.start.trim_end_matches('\0').to_owned(), ..token }),
    }
}

/// The 410 error for a compacted list revision. For a continued list, it has a token that resumes at the newest
/// revision.
pub(super) fn expired(after: &Option<String>, scope: &Scope) -> Error {
    let Some(after) = after else {
        return Error::Expired("The resourceVersion for the provided list is too old.".to_owned());
    };
    let text = "The provided continue parameter is too old to display a consistent list result. You can start a new list without \
                the continue parameter, or use the continue token in this response to retrieve the remainder of the results. \
                Continuing with the provided token results in an inconsistent list - objects that were created, modified, or \
                deleted between the time the first chunk was returned and now may show up in the list.";
    let mut status = Error::Expired(text.to_owned()).status();
    status["metadata"]["continue"] = write_token(after, scope, -1).into();
    Error::Status(Box::new(status))
}
