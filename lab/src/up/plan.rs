//! Turns the flags of `lab up` into the state of a new or an existing lab. Nothing is created here.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use ipnet::Ipv4Net;
use wladm_host::config::{ClusterConfig, Component};
use wladm_host::node::{Binaries, release};

use super::args::UpArgs;
use super::reconfigure::sets_grace_period;
use crate::autoscaling::Autoscaling;
use crate::family::Family;
use crate::state::{Lab, LabOptions, Setup};
use crate::{forwarding, mounts, network, node_group, registry, subnet};

const DEFAULT_SCALE_DOWN_SECONDS: u64 = 60;
const DEFAULT_GRACE_SECONDS: u32 = 20;

/// What a real node has in the default directory of labs.
const HOST_DIRECTORIES: [&str; 8] =
    ["backups", "containerd", "images", "manifests", "releases", "store", "store-pki", "volumes"];

/// Plans a new lab, on addresses that neither this machine nor another lab uses.
pub(super) fn create(
    directory: &Path,
    name: &str,
    args: &UpArgs,
    config: Option<&ClusterConfig>,
) -> Result<Lab> {
    ensure!(
        !HOST_DIRECTORIES
            .map(|name| Path::new("/var/lib/windlass").join(name))
            .contains(&directory.to_owned()),
        "{} is where a real node keeps data, which `lab down` would delete: choose another --name",
        directory.display()
    );
    ensure!(
        directory.read_dir().into_iter().flatten().next().is_none(),
        "{} has files but no lab, and `lab down` would delete them: choose another --name",
        directory.display()
    );
    let in_both = |subnet| [Family::V4, Family::V6].map(|family| family.subnet(subnet));
    let mut taken = network::routed()?;
    // After a reboot, a lab has no routes until it starts.
    for other in Lab::all(&directory.with_file_name(""))?.into_iter().flatten() {
        taken.extend(
            other.subnets().flat_map(in_both).map(|subnet| (subnet, format!("the lab {}", other.name))),
        );
    }
    let families = args.ip_family.unwrap_or_default();
    let ensure_free = |candidate: Ipv4Net, taken: &[_]| {
        subnet::ensure_free(families.all().map(|family| family.subnet(candidate)), taken)
    };
    for given in args.subnet.into_iter().chain(args.worker_subnet) {
        ensure_free(given, &taken)?;
    }
    let ranges = config.iter().flat_map(|config| config.pod_ranges.iter().chain(&config.service_ranges));
    let own = ranges.map(|range| range.0).chain(args.worker_subnet.into_iter().flat_map(in_both));
    taken.extend(own.map(|range| (range, "this lab".to_owned())));
    let subnet = args.subnet.map_or_else(|| subnet::first_free(|subnet| ensure_free(subnet, &taken)), Ok)?;
    let options = LabOptions { config: config.cloned(), ..options(args, subnet)? };
    let lab = Lab::plan(directory.to_owned(), name, options)?;
    ensure!(
        !network::exists(&lab.bridge()),
        "the bridge {} exists, so another state directory has a lab of this name: choose another --name",
        lab.bridge()
    );
    Ok(Lab {
        forwarded_before: forwarding::is_on(Family::V4),
        forwarded_ipv6_before: families.has(Family::V6) && forwarding::is_on(Family::V6),
        ..lab
    })
}

/// Applies the flags that a lab takes at any time, except those that `reconfigure` rolls out.
pub(super) fn update(lab: &mut Lab, args: &UpArgs, config: Option<&ClusterConfig>) -> Result<()> {
    config.into_iter().try_for_each(|config| lab.ip_families.check_ranges(config))?;
    if args.workers.is_some_and(|wanted| usize::from(wanted) > lab.fixed_workers()) {
        let options = LabOptions {
            control_planes: u8::try_from(lab.cluster.members.len())?,
            ip_families: lab.ip_families,
            worker_subnet: lab.worker_subnet.map(|workers| workers.0),
            ..options(args, lab.subnet)?
        };
        lab.machines = Lab::plan(lab.directory.clone(), &lab.name, options)?.machines;
    }
    lab.autoscaling = autoscaling(lab, args, config)?;
    lab.peered |= args.peered;
    if let Some(ports) = &args.ports {
        lab.ports.clone_from(ports);
    }
    if let Some(volumes) = &args.volumes {
        lab.volumes.clone_from(volumes);
        // A directory is mounted before those below it.
        lab.volumes.sort_by(|a, b| a.target.cmp(&b.target));
        let others = lab.others();
        let is_new =
            |path: &Path| !path.exists() || others.iter().any(|other| other.mount_points.contains(path));
        let paths = volumes.iter().flat_map(|volume| volume.target.ancestors());
        lab.mount_points
            .extend(paths.filter(|path| mounts::is_shared(path) && is_new(path)).map(Path::to_owned));
    }
    if let Some(address) = args.registry.filter(|_| lab.has_whole_cluster()) {
        lab.registry = Some(address.or(lab.registry).map_or_else(|| registry::free_address(lab), Ok)?);
    }
    Ok(())
}

/// Describes each flag that the updated lab does not follow.
pub(super) fn unapplied(lab: &Lab, args: &UpArgs, config: Option<&ClusterConfig>) -> Result<Vec<String>> {
    let fixed = "it is fixed when a lab is created; another --name creates a second lab";
    let unmanaged = "the lab was created with --empty or --partial";
    let is_unmanaged = !lab.has_whole_cluster();
    let worker_subnet = lab.worker_subnet.map(|workers| workers.0);
    let grace = args.node_monitor_grace_period;
    let flags = [
        (
            "workers",
            differs(args.workers.map(usize::from), lab.fixed_workers()),
            "`lab up` never removes a node",
        ),
        ("control-planes", differs(args.control_planes.map(usize::from), lab.cluster.members.len()), fixed),
        ("subnet", differs(args.subnet.map(|given| given.trunc()), lab.subnet), fixed),
        ("worker-subnet", differs(args.worker_subnet.map(|given| Some(given.trunc())), worker_subnet), fixed),
        ("ip-family", differs(args.ip_family, lab.ip_families), fixed),
        ("isolated", args.isolated && !lab.isolated, fixed),
        ("empty", args.empty && lab.setup != Setup::Empty, fixed),
        ("partial", args.partial && !lab.partial, fixed),
        ("store", differs(args.store.as_ref(), &lab.binaries.store), fixed),
        ("config", is_unmanaged && differs(config.map(Some), lab.config.as_ref()), unmanaged),
        ("registry", is_unmanaged && args.registry.is_some(), unmanaged),
        ("kubeconfig", lab.setup == Setup::Empty && args.kubeconfig.is_some(), unmanaged),
        (
            "node-monitor-grace-period",
            is_unmanaged && differs(grace, lab.cluster.node_grace_seconds),
            unmanaged,
        ),
        (
            "node-monitor-grace-period",
            grace.is_some() && config.or(lab.config.as_ref()).is_some_and(sets_grace_period),
            "the lab's --config sets it",
        ),
    ];
    let ignored = flags.into_iter().filter(|(_, is_ignored, _)| *is_ignored);
    let mut warnings =
        Vec::from_iter(ignored.map(|(flag, _, why)| format!("--{flag} is not applied: {why}")));
    let directory = options(args, lab.subnet)?.binaries.directory;
    if directory != lab.binaries.directory {
        warnings.push(format!(
            "the lab keeps the binaries in {}; `{}` moves it to the others",
            lab.binaries.directory.display(),
            lab.suggest(&command!("upgrade --bin-dir {}", directory.display()))
        ));
    }
    Ok(warnings)
}

fn differs<T: PartialEq>(given: Option<T>, actual: T) -> bool {
    given.is_some_and(|given| given != actual)
}

/// Returns the lab's autoscaler settings, with what the flags change.
fn autoscaling(lab: &Lab, args: &UpArgs, config: Option<&ClusterConfig>) -> Result<Option<Autoscaling>> {
    let Some(max_workers) = args.max_workers.or(lab.autoscaling.map(|known| known.max_workers)) else {
        ensure!(args.scale_down_after.is_none(), "--scale-down-after needs --max-workers");
        return Ok(None);
    };
    let (min, max) = (lab.fixed_workers(), lab.fixed_workers() + usize::from(node_group::MAX_MACHINES));
    ensure!(
        (min..=max).contains(&max_workers.into()),
        "with {min} fixed workers, --max-workers goes from {min} to {max}"
    );
    ensure!(lab.has_whole_cluster(), "a lab made with --empty or --partial has no autoscaler");
    let names_provider = |config: &ClusterConfig| {
        config.cloud_provider.is_some()
            || Component::ALL.into_iter().any(|one| config.extra_flag(one, "cloud-provider").is_some())
    };
    ensure!(
        !config.or(lab.config.as_ref()).is_some_and(names_provider),
        "with --max-workers the lab is the cloud provider, but its --config names another"
    );
    let seconds =
        args.scale_down_after.map(|time| time.as_secs()).or(lab.autoscaling.map(|it| it.scale_down_seconds));
    Ok(Some(Autoscaling { max_workers, scale_down_seconds: seconds.unwrap_or(DEFAULT_SCALE_DOWN_SECONDS) }))
}

fn options(args: &UpArgs, subnet: Ipv4Net) -> Result<LabOptions> {
    let directory = match &args.bin_dir {
        Some(directory) => fs::canonicalize(directory)
            .with_context(|| format!("there is no directory {}", directory.display()))?,
        None => release::installed()?,
    };
    Ok(LabOptions {
        subnet,
        ip_families: args.ip_family.unwrap_or_default(),
        control_planes: args.control_planes.unwrap_or(1),
        workers: args.workers.unwrap_or(2),
        binaries: Binaries {
            directory,
            store: args.store.clone().unwrap_or_else(|| "windlass-store".into()),
        },
        isolated: args.isolated,
        partial: args.partial,
        node_grace_seconds: args.node_monitor_grace_period.unwrap_or(DEFAULT_GRACE_SECONDS),
        setup: match (args.empty, args.partial) {
            (true, _) => Setup::Empty,
            (_, true) => Setup::Direct,
            _ => Setup::Join,
        },
        worker_subnet: args.worker_subnet,
        config: None,
    })
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    fn up(lab: &mut Lab, flags: &str) -> Vec<String> {
        let command = UpArgs::augment_args(Command::new("up").no_binary_name(true));
        let args = UpArgs::from_arg_matches(&command.get_matches_from(flags.split(' '))).unwrap();
        lab.binaries.directory = release::installed().unwrap();
        update(lab, &args, None).unwrap();
        unapplied(lab, &args, None).unwrap()
    }

    #[test]
    fn each_flag_that_an_existing_lab_does_not_follow_gets_a_warning() {
        let flags = "--workers=0 --control-planes=3 --subnet=10.1.1.0/24 --worker-subnet=10.1.2.0/24 --isolated \
                     --ip-family=ipv6 --empty --partial --store=other --bin-dir=/";
        for flag in flags.split(' ') {
            let mut lab = Lab { isolated: false, ..Lab::example() };
            let warnings = up(&mut lab, flag);
            assert!(
                warnings.len() == 1 && warnings[0].contains(flag.split('=').next().unwrap()),
                "{warnings:?}"
            );
            assert_eq!(lab.machines, Lab::example().machines);
        }
        assert!(
            up(&mut Lab::example(), "--workers=3 --control-planes=1 --subnet=10.9.8.0/24 --isolated")
                .is_empty()
        );
    }

    #[test]
    fn ports_and_the_registry_stay_until_a_flag_replaces_them() {
        let mut lab = Lab::example();
        for (flags, expected) in [
            ("--port 1:80 --port 2:443 --registry 9", &[1, 2, 9][..]),
            ("--registry", &[1, 2, 9]),
            ("--port 3:80", &[3, 9]),
            ("--port", &[9]),
        ] {
            up(&mut lab, flags);
            assert_eq!(
                Vec::from_iter(lab.published().map(|(address, _)| address.port())),
                expected,
                "{flags}"
            );
        }
    }
}
