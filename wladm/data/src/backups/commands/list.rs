//! `wladm backup list`: the archives on this host and in a bucket.

use std::path::PathBuf;

use anyhow::Result;
use jiff::Timestamp;
use wladm_host::config::{BuiltIn, S3Url};
use wladm_host::node::host::Host;
use wladm_host::terminal::excerpt;

use super::source::S3Args;
use crate::backups::archive;
use crate::backups::catalog::{self, Name};
use crate::backups::copies::{self, Index};
use crate::backups::s3::Bucket;
use crate::backups::status::Series;
use crate::space;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    /// The date and the reason; unknown for an encrypted archive that was renamed.
    origin: Option<(Timestamp, String)>,
    location: String,
    size: u64,
    /// What its index says of its volumes, in a line for each fact.
    volumes: Vec<String>,
}

/// Lists the archives at `url`, or else those of this control plane and of the configured bucket.
pub(super) async fn run(url: Option<S3Url>, s3: &S3Args) -> Result<()> {
    if let Some(url) = url {
        print(in_bucket(&s3.bucket(url.clone()).await?).await?, &url.to_string());
        return Ok(());
    }
    s3.ensure_unset()?;
    let host = Host::open_store_member()?;
    let mut rows = on_disk(&host)?;
    let remote = async {
        if let Some(config) = &host.cluster.config.backup.s3 {
            rows.extend(in_bucket(&s3.bucket(config.url.0.clone()).await?).await?);
        }
        Ok(())
    };
    // The local archives are shown even if the bucket cannot be reached.
    let remote = remote.await;
    print(rows, &catalog::directory(&host).to_string_lossy());
    print_schedule(&host)?;
    remote
}

fn on_disk(host: &Host) -> Result<Vec<Row>> {
    let row = |(name, path): (String, PathBuf)| {
        let manifest = (!name.ends_with(".age")).then(|| archive::manifest(&path)).transpose()?;
        let origin = origin(&name).or(manifest.map(|manifest| (manifest.created, manifest.reason)));
        let volumes = describe_volumes(&name, Index::read(&path).ok().flatten());
        anyhow::Ok(Row {
            origin,
            location: path.display().to_string(),
            size: path.metadata()?.len(),
            volumes,
        })
    };

    let mut files = Vec::new();
    for directory in copies::local::directories(host) {
        files.extend(
            catalog::archives(&directory)?.into_iter().map(|name| (name.clone(), directory.join(name))),
        );
    }
    let rows = files.into_iter().map(row);
    Ok(rows.filter_map(|row| row.inspect_err(|error| eprintln!("warning: {error:#}")).ok()).collect())
}

async fn in_bucket(bucket: &Bucket) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (name, size) in bucket.list().await? {
        let index = match Name::parse(&name).filter(Name::has_volumes) {
            Some(name) => copies::bucket::read_index(bucket, &name).await?,
            None => None,
        };
        let volumes = describe_volumes(&name, index);
        rows.push(Row { origin: origin(&name), location: format!("{}{name}", bucket.url), size, volumes });
    }
    Ok(rows)
}

/// Where the volumes are and which copies may be inconsistent, or that this is unknown.
fn describe_volumes(name: &str, index: Option<Index>) -> Vec<String> {
    let Some(index) = index else {
        let unknown = "its volumes are unknown: `wladm backup verify` lists them";
        return Vec::from_iter(Name::parse(name).filter(Name::has_volumes).map(|_| unknown.to_owned()));
    };

    let doubts = index.copies.iter().filter_map(|copy| Some((copy.label(), copy.doubt()?)));
    let doubts = doubts.map(|(label, why)| format!("the copy of {label} may be inconsistent: {why}"));
    let snapshot = index.copies.iter().find_map(|copy| copy.snapshot.as_ref());
    let place = snapshot
        .map(|snapshot| format!("its volumes are in the restic repository {}", snapshot.repository.0));
    place.into_iter().chain(doubts).collect()
}

fn origin(name: &str) -> Option<(Timestamp, String)> {
    Name::parse(name).map(|name| (name.created, name.reason))
}

fn print(mut rows: Vec<Row>, place: &str) {
    if rows.is_empty() {
        return eprintln!("There are no archives in {place}.");
    }
    rows.sort();
    println!("{:<22}{:<21}{:>10}  FILE", "CREATED", "REASON", "SIZE");
    for Row { origin, location, size, volumes } in rows {
        let (created, reason) =
            origin.map_or(("-".into(), "-".into()), |(time, reason)| (format!("{time:.0}"), reason));
        println!("{created:<22}{:<21}{:>10}  {}", excerpt(&reason), space::display(size), excerpt(&location));
        // Standard output keeps one line for each archive, for scripts.
        volumes.iter().for_each(|line| eprintln!("  {}", excerpt(line)));
    }
}

fn print_schedule(host: &Host) -> Result<()> {
    if !host.cluster.config.has(BuiltIn::Backups) {
        eprintln!("Scheduled backups are disabled.");
    }
    for series in Series::ALL {
        let Some(policy) = series.policy(host, &host.machine.name) else { continue };
        let (name, now) = (series.name(), Timestamp::now());
        if let Some(first) = series.predecessors(&host.cluster, &host.machine.name).first() {
            eprintln!("For the scheduled {name}, this host is a standby of {first}.");
            continue;
        }
        match policy.due(host, now)? {
            due if due < now => eprintln!("A scheduled {name} is due since {due:.0}: see the agent's log."),
            due => eprintln!("The next scheduled {name} is due at {due:.0}."),
        }
    }
    Ok(())
}
