//! The driver of `cargo xtask soak`, which creates the lab and sets the environment: see docs/develop/testing.md.

mod api;
mod churn;
mod cluster;
mod failback;
mod faults;
mod run;
mod sampler;
mod site;
mod writer;

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::eventually;
use windlass_tests::soak::{growth, leftovers};

use crate::cluster::Cluster;
use crate::run::Run;
use crate::site::Site;

struct Options {
    seed: u64,
    duration: Duration,
    is_light: bool,
    output: PathBuf,
}

fn main() -> Result<()> {
    let options = Options {
        seed: variable("WINDLASS_SOAK_SEED")?,
        duration: Duration::from_secs(variable("WINDLASS_SOAK_SECONDS")?),
        is_light: variable("WINDLASS_SOAK_LIGHT")?,
        output: variable("WINDLASS_SOAK_OUTPUT")?,
    };
    let cluster = Cluster::open()?;
    let result = soak(&cluster, &options);
    if options.duration < growth::MIN_DURATION {
        println!(
            "Growth was NOT judged: that needs --duration {}m or more.",
            growth::MIN_DURATION.as_secs() / 60
        );
    }
    if result.is_err() {
        return result.and(cluster.dump(&options.output.join("objects-at-end")));
    }
    Ok(())
}

fn soak(cluster: &Cluster, options: &Options) -> Result<()> {
    // The first site creates what is meant to stay, such as the pod bridge and the ingress's Service.
    site::install_gateway(&cluster.api)?;
    Site::create(&cluster.api, "warm-up")?.delete()?;
    let before = cluster.baseline()?;
    std::fs::write(options.output.join("inventory.txt"), before.join("\n"))?;
    let steady = Site::create(&cluster.api, "steady")?;
    let resource_version = writer::create_registers(cluster)?;
    sampler::preflight(cluster)?;

    let run = Run::start(&options.output.join("soak.log"))?;
    let is_complete = run_threads(cluster, &run, options, &steady, &resource_version);
    run.print_requests();
    if is_complete {
        match check_leftovers(cluster, &steady, &before) {
            Ok(()) => run.print("nothing is left behind"),
            Err(error) => run.fail(error),
        }
    }
    let failures = run.failures();
    ensure!(failures.is_empty(), "checks failed:\n{}", failures.join("\n"));
    Ok(())
}

/// Runs the load beside the faults. Returns `false` if it ended early, because a writer failed or the cluster did not
/// converge. After any other failure the remaining checks still mean something.
fn run_threads(
    cluster: &Cluster,
    run: &Run,
    options: &Options,
    steady: &Site<'_>,
    resource_version: &str,
) -> bool {
    let (tenants, interval) =
        if options.is_light { (1, Duration::from_secs(1)) } else { (3, Duration::from_millis(250)) };
    let (dumped, is_complete) = (Once::new(), AtomicBool::new(true));
    let check = &|result: Result<()>| {
        let Err(error) = result else { return };
        run.fail(error);
        dumped.call_once(|| {
            cluster.dump(&options.output.join("objects")).unwrap_or_else(|error| run.fail(error))
        });
    };
    let require = &|result: Result<()>| {
        if result.is_err() {
            is_complete.store(false, Ordering::Relaxed);
            run.stop();
        }
        check(result);
    };
    std::thread::scope(|scope| {
        let hosts = || cluster.servers.keys().copied();
        for pair in hosts().zip(hosts().cycle().skip(1)) {
            scope.spawn(move || require(writer::write(cluster, run, pair.into(), interval)));
        }
        for route in &steady.routes {
            scope.spawn(move || steady.probe(run, *route, interval));
        }
        for tenant in 0..tenants {
            scope.spawn(move || churn::tenant(&cluster.api, run, tenant, interval * 10, check));
        }
        scope.spawn(move || check(writer::watch(cluster, run, resource_version)));
        scope.spawn(move || check(sampler::run(cluster, run, options.duration, &options.output)));
        require(faults::run(cluster, run, steady, options.seed, options.duration));
        run.stop();
    });
    is_complete.into_inner()
}

fn check_leftovers(cluster: &Cluster, steady: &Site<'_>, before: &[String]) -> Result<()> {
    steady.ensure_stored()?;
    steady.delete()?;
    eventually("the churn to leave nothing", || {
        let left = leftovers::added(before, cluster.inventory()?);
        ensure!(left.is_empty(), "left behind:\n{}", left.join("\n"));
        Ok(())
    })
}

fn variable<T: FromStr>(name: &str) -> Result<T> {
    let value = std::env::var(name).ok().and_then(|text| text.parse().ok());
    value.with_context(|| format!("{name} is missing or invalid: run `cargo xtask soak`"))
}
