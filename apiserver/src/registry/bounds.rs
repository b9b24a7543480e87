//! The size and depth of an object after defaults, patches and admission, which its request body does not bound.

use api::json::JsonExt;
use api::limits::{checked_length, length};
use serde_json::Value;

use crate::error::Error;
use crate::offload;

/// Twice the largest body. The store has its own limit, which is lower unless it was raised.
pub(crate) const MAX_OBJECT_BYTES: usize = 6 << 20;

/// Rejects an object past a limit, unless the stored one is as far past it.
pub(crate) fn check(object: &Value, old: Option<&Value>) -> Result<(), Error> {
    let bytes = checked_length(object, old).map_err(|error| {
        let group = api::group_version(object["apiVersion"].str()).group;
        Error::invalid_kind(&group, object["kind"].str(), object["metadata"]["name"].str(), vec![error])
    })?;
    if bytes > MAX_OBJECT_BYTES && bytes > old.map_or(0, length) {
        return Err(too_large());
    }
    offload::account(bytes)
}

/// The rejection of an object that passes [`MAX_OBJECT_BYTES`].
pub(crate) fn too_large() -> Error {
    Error::TooLarge(format!(
        "the object with its defaults, patches and mutations: limit is {MAX_OBJECT_BYTES}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_growth_past_a_limit_is_rejected() {
        let deep =
            |depth: usize| json!({"a": 1, "spec": (1..depth).fold(json!(0), |inner, _| json!([inner]))});
        let large = |bytes: usize| json!({"data": "x".repeat(bytes)});
        let code = |new: &Value, old: Option<&Value>| check(new, old).map_err(|error| error.code());
        assert_eq!((code(&deep(120), None), code(&deep(121), None)), (Ok(()), Err(422)));
        assert_eq!(
            (code(&deep(124), Some(&deep(124))), code(&deep(125), Some(&deep(124)))),
            (Ok(()), Err(422))
        );

        let over = large(MAX_OBJECT_BYTES);
        assert_eq!((code(&large(5 << 20), None), code(&over, None)), (Ok(()), Err(413)));
        assert_eq!(code(&over, Some(&over)), Ok(()));
    }
}
