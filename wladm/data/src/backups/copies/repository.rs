//! A control plane's work on the restic repository after each of its backups: it checks, and then forgets.

use anyhow::Result;
use client::Client;
use tracing::{error, info, warn};
use wladm_host::node::host::Host;

use super::snapshots::{Check, Expiry};
use super::{Directory, Retention, local};
use crate::backups::catalog::Name;
use crate::backups::restic::{Listed, Repository, Secrets};
use crate::backups::s3::Bucket;
use crate::blocking::detached;

/// A repository that has just passed its check.
pub(crate) struct Intact {
    host: Host,
    repository: Repository,
    snapshots: Vec<Listed>,
}

/// Checks the configured repository. `None` if no check is due.
pub(crate) async fn check(
    host: &Host,
    client: &Client,
    directory: Directory,
    last: Option<Check>,
) -> Result<Option<(Check, Option<Intact>)>> {
    let Some(config) = host.cluster.config.backup.restic.clone() else { return Ok(None) };
    let Some(newest) = directory.due_check(host, last.as_ref()).cloned() else { return Ok(None) };

    let secrets = Secrets::read(client, &config.repository.0, None).await;
    let host = host.clone();
    detached(move || {
        let repository = secrets.and_then(|secrets| Repository::new(&host, &config.repository.0, &secrets));
        let opened = repository.as_ref().map_err(|error| format!("{error:#}"));
        let (check, snapshots) = directory.check(&host, opened, &newest, last.as_ref())?;

        match &check.failure {
            Some(why) => error!("the check of the restic repository failed: {why}"),
            None => info!(part = check.part.0, parts = check.part.1, "checked the restic repository"),
        }
        let intact = repository.ok().zip(snapshots);
        Ok(Some((check, intact.map(|(repository, snapshots)| Intact { host, repository, snapshots }))))
    })
    .await
}

impl Intact {
    /// Forgets the snapshots whose archives have expired everywhere. A failure is noted in `check`.
    pub(crate) async fn forget_expired(
        self,
        client: &Client,
        directory: Directory,
        retention: Retention,
        check: &mut Check,
    ) {
        let forget = async {
            let in_bucket = archives_in_bucket(&self.host, client).await?;
            detached(move || self.forget(&directory, &retention, in_bucket)).await
        };

        if let Err(error) = forget.await {
            let why = format!("cannot forget the expired snapshots: {error:#}");
            error!("{why}");
            check.failure = Some(why);
        }
    }

    fn forget(&self, directory: &Directory, retention: &Retention, mut others: Vec<Name>) -> Result<()> {
        let host = &self.host;
        others.extend(local::names(host)?);
        let expired = Expiry { host, directory, retention, others }.expired(&self.snapshots)?;

        match self.repository.forget(&expired)? {
            true if expired.is_empty() => {}
            true => info!(count = expired.len(), "forgot expired snapshots"),
            false => {
                warn!("the restic repository is locked, so expired snapshots stay until the next backup")
            }
        }
        Ok(())
    }
}

async fn archives_in_bucket(host: &Host, client: &Client) -> Result<Vec<Name>> {
    let Some(s3) = &host.cluster.config.backup.s3 else { return Ok(Vec::new()) };
    let listing = Bucket::of_cluster(host, client, s3).await?.list().await?;
    Ok(listing.keys().filter_map(|name| Name::parse(name)).collect())
}
