//! Plays the scenarios of `tests/golden`, each on an API server of its own, on our store and on etcd.

use std::path::Path;

use anyhow::{Result, ensure};
use windlass_tests::golden::{replay, scenarios};
use windlass_tests::server::{ApiServer, Store};

#[test]
fn scenarios_pass_on_our_store() -> Result<()> {
    play(Store::Windlass)
}

#[test]
fn scenarios_pass_on_etcd() -> Result<()> {
    play(Store::Etcd)
}

fn play(store: Store) -> Result<()> {
    let mut failures = Vec::new();
    for file in scenarios(Path::new("golden"))? {
        failures.extend(replay(&ApiServer::start(store)?, &file).err().map(|error| format!("{error:#}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
