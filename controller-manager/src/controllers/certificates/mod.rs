//! CertificateSigningRequests: auto-approves kubelet client requests, signs approved requests and deletes old ones.
//! Upstream: `CertificateController` (`syncFunc`) with `sarApprover` and `CSRSigningController`, and
//! `CSRCleanerController`.
//!
//! Reads certificate signing requests.

mod authority;
mod der;
mod request;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::{Error, Next, Object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestStatus,
};
use tracing::warn;

use self::authority::{CertificateAuthority, expiry};
use self::request::{Request, approvals};
use crate::context::Context;
use crate::live;
use crate::setup::Setup;

const APPROVER: &str = "certificatesigningrequest-approving-controller";
const SIGNER: &str = "certificatesigningrequest-signing-controller";
const CLEANER: &str = "certificatesigningrequest-cleaner-controller";

const WORKERS: usize = 2;
const CLEANUP_PERIOD: Duration = Duration::from_secs(3600);
/// How long a request is kept after it was issued, denied or failed. Pending ones are kept for a day.
const RETENTION: SignedDuration = SignedDuration::from_hours(1);
const PENDING_RETENTION: SignedDuration = SignedDuration::from_hours(24);
/// Bounds of the retry delay after a denied SubjectAccessReview or unusable CA files.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_SIGNING_DELAY: Duration = Duration::from_secs(60);
/// A request that may not be approved stays for a day. Upstream's back-off ends at the same delay.
const MAX_APPROVAL_DELAY: Duration = Duration::from_secs(1000);

/// What to do about a request for a certificate.
enum SigningAction {
    Skip,
    /// Add a Failed condition with this message.
    Reject(String),
    Sign(Box<Request>),
}

fn plan(object: &CertificateSigningRequest) -> SigningAction {
    if is_issued(object) || !has_condition(object, "Approved") || has_condition(object, "Failed") {
        return SigningAction::Skip;
    }
    let request = match Request::read(&object.spec.request.0) {
        Ok(request) => request,
        // A third-party signer may understand what we cannot parse.
        Err(_) if !object.spec.signer_name.starts_with("kubernetes.io/") => return SigningAction::Skip,
        Err(problem) => return SigningAction::Reject(problem),
    };
    match request.check(&object.spec.signer_name, object.spec.usages.as_deref().unwrap_or_default()) {
        None => SigningAction::Skip,
        Some(Err(problem)) => SigningAction::Reject(problem),
        Some(Ok(())) => SigningAction::Sign(Box::new(request)),
    }
}

/// Whether the request has been kept long enough to be deleted.
fn is_collectable(object: &CertificateSigningRequest, now: Timestamp) -> bool {
    let is_past = |time: Option<Timestamp>, kept| time.is_some_and(|time| now.duration_since(time) > kept);
    let status = object.status.as_ref();
    let conditions = status.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    if conditions.is_empty() {
        let created = object.metadata.creation_timestamp.as_ref().map(|time| time.0);
        return is_past(created, PENDING_RETENTION);
    }
    let issued = status.and_then(|status| status.certificate.as_ref()).filter(|issued| !issued.0.is_empty());
    conditions.iter().any(|condition| {
        let updated = condition.last_update_time.as_ref().map(|time| time.0);
        match (condition.type_.as_str(), issued) {
            ("Denied" | "Failed", _) => is_past(updated, RETENTION),
            ("Approved", None) => is_past(updated, PENDING_RETENTION),
            ("Approved", Some(issued)) => {
                is_past(updated, RETENTION) || expiry(&issued.0).is_some_and(|end| now.as_second() > end)
            }
            _ => false,
        }
    })
}

/// A retry delay equal to the request's age: a role binding or a renewed key may arrive just after it.
fn retry(object: &CertificateSigningRequest, max_delay: Duration) -> Next {
    let age = object.metadata.creation_timestamp.as_ref().map(|time| Timestamp::now().duration_since(time.0));
    Next::After(
        age.and_then(|age| Duration::try_from(age).ok())
            .unwrap_or_default()
            .clamp(MIN_RETRY_DELAY, max_delay),
    )
}

fn is_issued(object: &CertificateSigningRequest) -> bool {
    let issued = object.status.as_ref().and_then(|status| status.certificate.as_ref());
    issued.is_some_and(|issued| !issued.0.is_empty())
}

fn has_condition(object: &CertificateSigningRequest, kind: &str) -> bool {
    let conditions = object.status.as_ref().and_then(|status| status.conditions.as_deref());
    conditions
        .unwrap_or_default()
        .iter()
        .any(|condition| condition.type_ == kind && condition.status == "True")
}

/// The request with one more condition.
fn with_condition(
    object: &CertificateSigningRequest,
    kind: &str,
    reason: &str,
    message: String,
) -> CertificateSigningRequest {
    let mut object = object.clone();
    let status = object.status.get_or_insert_default();
    status.conditions.get_or_insert_default().push(CertificateSigningRequestCondition {
        type_: kind.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_update_time: Some(Timestamp::now().into()),
        last_transition_time: Some(Timestamp::now().into()),
    });
    object
}

/// Registers the controller that approves kubelet client requests which a SubjectAccessReview allows.
pub(super) fn register_approver(setup: &mut Setup) {
    let queue = super::queue_of(&mut setup.informers.certificate_requests);
    let ctx = setup.context(APPROVER);
    setup.workers(APPROVER, WORKERS, &queue).sync_objects(ctx, approve);
}

async fn approve(ctx: Arc<Context>, object: Arc<CertificateSigningRequest>) -> Result<Next, Error> {
    if is_issued(&object) || has_condition(&object, "Approved") || has_condition(&object, "Denied") {
        return Ok(Next::Wait);
    }
    let Ok(request) = Request::read(&object.spec.request.0) else { return Ok(Next::Wait) };
    let approvals = approvals(&object, &request);
    for (permission, message) in &approvals {
        if is_allowed(&ctx, &object, permission).await? {
            let approved = with_condition(&object, "Approved", "AutoApproved", (*message).to_owned());
            ctx.caches.certificate_requests.observe(&ctx.api().update_part("approval", &approved).await?);
            return Ok(Next::Wait);
        }
    }
    Ok(if approvals.is_empty() { Next::Wait } else { retry(&object, MAX_APPROVAL_DELAY) })
}

async fn is_allowed(
    ctx: &Context,
    object: &CertificateSigningRequest,
    permission: &str,
) -> Result<bool, Error> {
    let text = |text: &str| Some(text.to_owned());
    let review = SubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            user: object.spec.username.clone(),
            uid: object.spec.uid.clone(),
            groups: object.spec.groups.clone(),
            extra: object.spec.extra.clone(),
            resource_attributes: Some(ResourceAttributes {
                group: text("certificates.k8s.io"),
                resource: text("certificatesigningrequests"),
                subresource: text(permission),
                verb: text("create"),
                version: text("*"),
                ..Default::default()
            }),
            ..Default::default()
        },
        ..Default::default()
    };
    Ok(ctx.api().create(&review).await?.status.is_some_and(|status| status.allowed))
}

struct Signer {
    ctx: Context,
    /// The CA's certificate and key.
    files: (PathBuf, PathBuf),
    max_validity: Duration,
}

/// Registers the controller that signs approved requests, if a CA is configured.
pub(super) fn register_signer(setup: &mut Setup) {
    let Some(files) = setup.flags.signing_files() else { return };
    let queue = super::queue_of(&mut setup.informers.certificate_requests);
    let signer =
        Signer { ctx: setup.context(SIGNER), files, max_validity: setup.flags.cluster_signing_duration };
    setup.workers(SIGNER, WORKERS, &queue).sync_objects(signer, issue);
}

async fn issue(signer: Arc<Signer>, object: Arc<CertificateSigningRequest>) -> Result<Next, Error> {
    let decided = match plan(&object) {
        SigningAction::Skip => return Ok(Next::Wait),
        SigningAction::Reject(why) => with_condition(&object, "Failed", "SignerValidationFailure", why),
        SigningAction::Sign(request) => match sign(&object, *request, &signer).await {
            Ok(signed) => signed,
            Err(error) => {
                warn!(request = %object.key(), error = format!("{error:#}"), "cannot sign a certificate");
                return Ok(retry(&object, MAX_SIGNING_DELAY));
            }
        },
    };
    signer.ctx.update_status(&decided).await?;
    Ok(Next::Wait)
}

/// Signs a request. The CA's files are read each time, since they may have been rotated.
async fn sign(
    object: &CertificateSigningRequest,
    request: Request,
    &Signer { files: (ref certificate, ref key), max_validity, .. }: &Signer,
) -> anyhow::Result<CertificateSigningRequest> {
    let certificate = tokio::fs::read_to_string(certificate).await?;
    let authority =
        CertificateAuthority { certificate, key: tokio::fs::read_to_string(key).await?, max_validity };
    let usages = object.spec.usages.as_deref().unwrap_or_default();
    let signed = authority.sign(request, usages, object.spec.expiration_seconds, Timestamp::now())?;
    let status = object.status.clone().unwrap_or_default();
    let status =
        CertificateSigningRequestStatus { certificate: Some(ByteString(signed.into_bytes())), ..status };
    Ok(CertificateSigningRequest { status: Some(status), ..object.clone() })
}

pub(super) fn register_cleaner(setup: &mut Setup) {
    setup.repeat(CLEANER, CLEANUP_PERIOD, setup.context(CLEANER), clean);
}

async fn clean(ctx: Arc<Context>) -> Result<(), Error> {
    let (api, now, mut result) = (ctx.api::<CertificateSigningRequest>(), Timestamp::now(), Ok(()));
    for object in ctx.caches.certificate_requests.list().iter().filter(|object| is_collectable(object, now)) {
        match api.delete_with(&object.key(), live::if_unchanged(&**object)).await {
            Err(error) if !error.is_conflict() => result = Err(error),
            _ => {}
        }
    }
    result
}

#[cfg(test)]
mod tests;
