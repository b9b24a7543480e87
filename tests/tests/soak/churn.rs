//! A tenant that creates, checks and deletes one site after another. No name is used twice, so whatever a daemon
//! keeps by name accumulates.

use std::time::Duration;

use anyhow::{Result, ensure};
use windlass_tests::crd::schemaless_crd;
use windlass_tests::lab::eventually;

use crate::api::{Api, metadata};
use crate::run::Run;
use crate::site::Site;

const STORAGE_CLASSES: [&str; 2] = ["windlass-local", "windlass-sized"];

/// Passes the result of each site to `check`. A site that failed stays for inspection.
pub(crate) fn tenant(api: &Api, run: &Run, tenant: usize, interval: Duration, check: impl Fn(Result<()>)) {
    let mut cycles = 0;
    while run.pause(interval) {
        let name = format!("churn-{tenant}-{cycles}");
        run.log(format!("creating {name}"));
        check(cycle(api, &name, cycles));
        cycles += 1;
    }
    run.print(format!("tenant {tenant} went through {cycles} sites"));
}

fn cycle(api: &Api, name: &str, number: usize) -> Result<()> {
    let crd =
        api.apply(&schemaless_crd(&format!("{name}.example.com"), "Widget", "widgets", "Namespaced"))?;
    let mut site = Site::create(api, name)?;
    site.add(
        &include_str!("stateful.yaml").replace("CLASS", STORAGE_CLASSES[number % STORAGE_CLASSES.len()]),
    )?;
    let address = site.load_balancer("data")?;
    let read_volume = || {
        eventually(&format!("a response from {name}/data-0"), || {
            let pod = api.get(&format!("/api/v1/namespaces/{name}/pods/data-0"))?;
            let content = site.get(address)?;
            ensure!(content.contains(metadata(&pod, "uid")), "another pod responded with {content:?}");
            Ok((pod, content))
        })
    };
    let (pod, before) = read_volume()?;
    api.delete(&pod)?;
    let (_, after) = read_volume()?;
    ensure!(after.starts_with(&before), "the volume of {name} had {before:?}, and then {after:?}");
    site.ensure_stored()?;
    // The CRD's finalizer or the namespace controller deletes the custom resource.
    if number.is_multiple_of(3) {
        api.delete(&crd)?;
        site.delete()
    } else {
        site.delete()?;
        api.delete(&crd)
    }
}
