//! Sends copies of requests to mirrors, which never delay or change the response.

use futures_util::FutureExt;
use http::request::Parts;
use tokio::sync::Semaphore;

use super::backend::BackendRequest;
use super::policy::RequestContext;
use super::upload::Upload;
use crate::table::Mirror;

/// Bounds the copies in flight; further ones are dropped.
static IN_FLIGHT: Semaphore = Semaphore::const_new(512);

/// Starts a task for each mirror that samples the request. It sends once the body is complete.
pub(super) fn start(context: RequestContext<'_>, mirrors: &[Mirror], request: &Parts, upload: &Upload) {
    let mut copy = None;
    for mirror in mirrors.iter().filter(|mirror| rand::random_ratio(mirror.numerator, mirror.denominator)) {
        let (worker, hops) = (context.client.worker.clone(), context.hops);
        let errors = worker.shared.metrics.errors.with_label_values(&["mirror failed"]);
        let permits @ (Ok(_), Ok(_)) =
            (mirror.permits.mirrored_requests.clone().try_acquire_owned(), IN_FLIGHT.try_acquire())
        else {
            errors.inc();
            continue;
        };
        let body = copy.get_or_insert_with(|| upload.copy().shared()).clone();
        let (upstream, mut request) = (mirror.upstream.clone(), request.clone());
        request.extensions.clear();
        // Ends with the client's upload and `--backend-timeout`, or with its worker.
        tokio::spawn(process::contained(async move {
            let _permits = permits;
            let Ok(body) = body.await else { return errors.inc() };
            let call = BackendRequest::new(&worker, &upstream, &request, Upload::complete(body), hops);
            if call.send_for_headers().await.is_err() {
                errors.inc();
            }
        }));
    }
}
