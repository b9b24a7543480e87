//! The program of docs/develop/client.md.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use windlass_client::kubeconfig::Kubeconfig;
use windlass_client::{Cached, Client, Informer, Key, Next, WorkQueue};
use windlass_process::Drain;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = std::env::args().nth(1).ok_or("give the path of a kubeconfig")?;
    let client = Client::new(&Kubeconfig::read(path.as_ref())?.config(None)?)?;
    let drain = Drain::new();

    let queue = WorkQueue::new();
    let changed = queue.clone();
    let pods = Informer::<Pod>::new(&client)
        .on_change(move |change| changed.add(change.object().identity().key()))
        .start(&drain);
    pods.synced().await;

    queue.run("phases", 1, &drain, move |key: Key| {
        let pod = pods.get(&key);
        async move {
            let phase = pod.and_then(|pod| pod.status.as_ref()?.phase.clone());
            println!("{key}: {}", phase.as_deref().unwrap_or("deleted"));
            Ok(Next::Wait)
        }
    });
    Ok(drain.until_signal(Duration::from_secs(5)).await?)
}
