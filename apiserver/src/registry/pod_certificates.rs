//! The rules of a PodCertificateRequest's status that need the clock and the authorizer (KEP-4317).

use api::json::JsonExt;
use api::{Cause, FieldError, validation};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::auth::Authorizer;
use crate::error::Error;
use crate::request::Request;

const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// The field errors of an otherwise valid change of the status. Empty for other writes.
pub(crate) async fn check(
    authorizer: &Authorizer,
    request: &Request,
    new: &Value,
    old: &Value,
) -> Result<Vec<FieldError>, Error> {
    if request.resource.builtin_kind() != "PodCertificateRequest" || new["status"] == old["status"] {
        return Ok(Vec::new());
    }
    if is_skewed(&new["status"], Timestamp::now()) {
        let why = "must be set to within 5 minutes of kube-apiserver's current time";
        return Ok(validation::invalid(new, "status.notBefore", why));
    }

    let signer = old["spec"]["signerName"].str();
    if Box::pin(authorizer.may_use_signer(&request.user, "sign", signer)).await? {
        return Ok(Vec::new());
    }
    let why = format!("User {:?} is not permitted to \"sign\" for signer {signer:?}", request.user.name);
    Ok(vec![FieldError::new(Cause::Forbidden, "spec.signerName", None, &why)])
}

/// Whether the certificate's validity starts too far from `now`. A denied or failed request has none.
fn is_skewed(status: &Value, now: Timestamp) -> bool {
    !status["notBefore"].is_null()
        && api::time::parse(status["notBefore"].str())
            .is_none_or(|start| now.duration_since(start).abs() >= MAX_CLOCK_SKEW)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_certificate_starts_within_five_minutes_of_now() {
        let now = "2027-01-01T12:00:00Z".parse().unwrap();
        for (time, expected) in
            [("11:55:00", true), ("11:55:01", false), ("12:04:59", false), ("12:05:00", true)]
        {
            assert_eq!(
                is_skewed(&json!({"notBefore": format!("2027-01-01T{time}Z")}), now),
                expected,
                "{time}"
            );
        }
        assert!(!is_skewed(&json!({}), now));
    }
}
