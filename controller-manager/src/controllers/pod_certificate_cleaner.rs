//! Deletes old PodCertificateRequests, whatever their state. Upstream: `PCRCleanerController`.
//!
//! Lists the requests in each period, which needs less memory than a cache of their certificates.

use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, Object, Target};
use jiff::{SignedDuration, Timestamp};

use crate::kinds::PodCertificateRequest;
use crate::setup::Setup;
use crate::{batch, live, pods};

const PERIOD: Duration = Duration::from_secs(5 * 60);
/// The kubelet has its certificate long before this, or makes another request.
const MAX_AGE: SignedDuration = SignedDuration::from_mins(15);

pub(super) fn register(setup: &mut Setup) {
    setup.repeat("podcertificaterequest-cleaner-controller", PERIOD, setup.client.clone(), clean);
}

async fn clean(client: Arc<Client>) -> Result<(), Error> {
    let now = Timestamp::now();
    let mut expired = Vec::new();
    let collect = |request: PodCertificateRequest| {
        if now.duration_since(pods::created(&request)) >= MAX_AGE {
            expired.push((request.key(), request.uid().to_owned()));
        }
    };
    live::scan(&client, &Target::of::<PodCertificateRequest>(), "", collect).await?;

    let api = client.api::<PodCertificateRequest>();
    batch::all(expired.iter().map(|(key, uid)| api.delete(key, uid))).await
}
