//! Checks each rule of validation and admission against the tables in `tests/tables`.

use anyhow::{Result, ensure};
use windlass_tests::server::{ApiServer, Store};

const DIRECTORIES: [&str; 2] = ["tables/validation", "tables/admission"];

#[test]
fn validation_rejects_what_kubernetes_rejects() -> Result<()> {
    run(DIRECTORIES[0])
}

#[test]
fn admission_rejects_and_mutates_as_kubernetes_does() -> Result<()> {
    run(DIRECTORIES[1])
}

#[test]
fn an_api_server_of_a_test_has_no_route_to_a_service() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let routes = std::fs::read_to_string(format!("/proc/{}/net/route", server.pid()?))?;
    ensure!(routes.lines().count() <= 1, "{routes}");
    Ok(())
}

/// Runs the tables whose path contains `WINDLASS_TEST_CASE`, or all.
fn run(directory: &str) -> Result<()> {
    let filter = std::env::var("WINDLASS_TEST_CASE").unwrap_or_default();
    let (mut tables, mut failures) = (0, Vec::new());
    for entry in std::fs::read_dir(directory)? {
        let file = entry?.path();
        if file.to_string_lossy().contains(&filter) {
            tables += 1;
            match windlass_tests::tables::run(&file) {
                Ok(rows) => println!("{}: {rows} rows", file.display()),
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
    }
    ensure!(tables > 0 || !filter.is_empty(), "{directory} has no tables");
    // A filter may select only the other test's tables, but not nothing.
    let all = DIRECTORIES.iter().flat_map(std::fs::read_dir).flatten().flatten();
    let mut paths = all.map(|entry| entry.path());
    ensure!(paths.any(|path| path.to_string_lossy().contains(&filter)), "no table matches {filter:?}");
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
