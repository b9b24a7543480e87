//! Clients that list pods in a loop.

use std::time::Instant;

use tokio::task::JoinSet;

use super::connection::{Accept, Connection};
use super::{Values, values};
use crate::servers::Servers;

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
