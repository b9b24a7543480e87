//! The first read of pods in an encoding beside later ones, for which Windlass has cached their protobuf.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use api::json::JsonExt;
use http_body_util::BodyExt;
use serde_json::Value;

use super::connection::{Accept, Multiplexed, drain};
use super::encoding::Encoding;
use super::{Values, values};
use crate::servers::Servers;

/// Lets the work that earlier requests left behind, such as garbage collection, end before a read is measured.
const SETTLE: Duration = Duration::from_secs(1);
const STREAMING_LIST: &str =
    "?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";

/// A way to read all pods. Each needs servers of its own, as they share cached encodings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Read {
    /// Uncompressed, as kube-scheduler and kube-controller-manager ask for it.
    List,
    /// As client-go asks for it by default.
    GzipList,
    MetadataList,
    /// The initial events of a watch (KEP-3157), the default of informers since client-go 1.35.
    StreamingList,
    /// One request for each pod, in turn.
    Gets,
}

/// Measures one HTTP/2 client that reads the collection at `path`, in each encoding.
pub(super) async fn measure(
    servers: &Servers,
    path: &str,
    read: Read,
    seconds: u64,
) -> anyhow::Result<Values> {
    let mut connection = Multiplexed::open(servers).await?;
    let list = connection.get(path, Accept::plain(Encoding::Json)).await?.collect().await?;
    let list: Value = serde_json::from_slice(&list.to_bytes())?;
    let names: Vec<_> = list["items"].items().iter().map(|pod| pod["metadata"]["name"].str()).collect();
    let mut all = Values::new();
    for encoding in Encoding::ALL {
        tokio::time::sleep(SETTLE).await;
        let before = thread_times(servers)?;
        let bytes = read.run(&mut connection, encoding, path, &names).await?;
        let after = thread_times(servers)?;
        let first: f64 = after.iter().map(|(thread, time)| time - before.get(thread).unwrap_or(&0.0)).sum();
        let (started_at, before, mut repeats) = (Instant::now(), servers.cpu_seconds()?, 0);
        while repeats == 0 || started_at.elapsed().as_secs() < seconds {
            read.run(&mut connection, encoding, path, &names).await?;
            repeats += 1;
        }
        let measured = values([
            ("KiB", bytes as f64 / 1_024.0),
            ("CPU ms the first time", first / 1e6),
            ("CPU ms when repeated", (servers.cpu_seconds()? - before) * 1e3 / f64::from(repeats)),
        ]);
        all.extend(measured.into_iter().map(|(unit, value)| (format!("{}, {unit}", encoding.name()), value)));
    }
    Ok(all)
}

impl Read {
    /// Reads every pod, and returns the bytes received.
    async fn run(
        self,
        connection: &mut Multiplexed,
        encoding: Encoding,
        path: &str,
        names: &[&str],
    ) -> anyhow::Result<usize> {
        let metadata = ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        let parameters = if self == Self::MetadataList { metadata } else { "" };
        let (accept, mut bytes) = (Accept { encoding, parameters, gzip: self == Self::GzipList }, 0);
        match self {
            Self::List | Self::GzipList | Self::MetadataList => {
                bytes = drain(connection.get(path, accept).await?).await?
            }
            Self::StreamingList => {
                let mut body = connection.get(&format!("{path}{STREAMING_LIST}"), accept).await?;
                let (mut partial, mut events) = (Vec::new(), 0);
                // A bookmark follows the last pod.
                while events <= names.len() {
                    let frame = body.frame().await.context("the watch ended within its initial events")??;
                    let data = frame.into_data().unwrap_or_default();
                    events += encoding.count_events(&mut partial, &data);
                    bytes += data.len();
                }
            }
            Self::Gets => {
                for name in names {
                    bytes += drain(connection.get(&format!("{path}/{name}"), accept).await?).await?;
                }
            }
        }
        Ok(bytes)
    }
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
