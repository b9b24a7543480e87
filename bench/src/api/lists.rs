//! Lists of pods: the first one in an encoding, and repeated ones.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::task::JoinSet;

use super::connection::{Accept, Connection};
use super::encoding::Encoding;
use super::{Values, values};
use crate::servers::Servers;

/// Lets the work that earlier requests left behind, such as garbage collection, end before a single list is measured.
const SETTLE: Duration = Duration::from_secs(1);

/// Measures the same list in each encoding: whole, as metadata, and compressed.
pub(super) async fn in_every_encoding(servers: &Servers, path: &str, seconds: u64) -> anyhow::Result<Values> {
    let metadata = ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
    let mut all = Values::new();
    for (form, parameters, gzip) in
        [("", "", false), (" metadata", metadata, false), (" with gzip", "", true)]
    {
        for encoding in Encoding::ALL {
            let accept = Accept { encoding, parameters, gzip };
            let (cpu, bytes) = single(servers, path, accept).await?;
            let mut measured = values([("KiB", bytes as f64 / 1_024.0)]);
            // The uncompressed list came first.
            if !gzip {
                measured.extend(values([("CPU ms of the first list", cpu)]));
            }
            measured.extend(repeated(servers, path, accept, seconds).await?);
            let name = encoding.name();
            all.extend(measured.into_iter().map(|(unit, value)| (format!("{name}{form}, {unit}"), value)));
        }
    }
    Ok(all)
}

/// Measures four clients that list in a loop.
pub(super) async fn repeated(
    servers: &Servers,
    path: &str,
    accept: Accept,
    seconds: u64,
) -> anyhow::Result<Values> {
    let (started_at, before) = (Instant::now(), servers.cpu_seconds()?);
    let mut clients = JoinSet::new();
    for _ in 0..4 {
        let (mut connection, path) = (Connection::open(servers).await?.accepting(accept), path.to_owned());
        clients.spawn(async move {
            let mut lists = 0_u64;
            // At least one list, however long it takes.
            while lists == 0 || started_at.elapsed().as_secs() < seconds {
                connection.get(&path).await?;
                lists += 1;
            }
            anyhow::Ok(lists)
        });
    }
    let work = async {
        let mut lists = 0;
        while let Some(done) = clients.join_next().await {
            lists += done??;
        }
        Ok(lists)
    };
    let (lists, extra) = servers.with_peak_growth(work).await?;
    let cpu = (servers.cpu_seconds()? - before) * 1e3 / lists as f64;
    let rate = lists as f64 / started_at.elapsed().as_secs_f64();
    Ok(values([("lists/s", rate), ("CPU ms per list", cpu), ("extra MiB", extra)]))
}

/// The CPU milliseconds and the bytes of one list.
async fn single(servers: &Servers, path: &str, accept: Accept) -> anyhow::Result<(f64, usize)> {
    let mut connection = Connection::open(servers).await?.accepting(accept);
    tokio::time::sleep(SETTLE).await;
    let before = thread_times(servers)?;
    let bytes = connection.get(path).await?;
    let after = thread_times(servers)?;
    let spent = after.iter().map(|(thread, time)| time - before.get(thread).unwrap_or(&0.0));
    Ok((spent.sum::<f64>() / 1e6, bytes))
}

/// The CPU nanoseconds of each thread of both servers. A process's total counts in ticks of 10 ms, too coarse for one
/// list.
fn thread_times(servers: &Servers) -> anyhow::Result<BTreeMap<PathBuf, f64>> {
    let mut times = BTreeMap::new();
    for pid in [servers.server.pid(), servers.store.pid()] {
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let path = thread?.path().join("schedstat");
            // The thread may have ended.
            let Ok(text) = std::fs::read_to_string(&path) else { continue };
            times.insert(path, text.split(' ').next().context("schedstat is empty")?.parse()?);
        }
    }
    anyhow::ensure!(!times.is_empty(), "the kernel has no /proc/PID/task/TID/schedstat");
    Ok(times)
}
