//! The scenarios: which steps run on which hosts.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::guest::Guest;
use super::hosts::{self, Host};
use super::steps::{
    clock, cluster, cluster_file, data_disk, example, host_software, lab, lab_container, numa, power,
    recovery, selinux, upgrade, workloads,
};

type Step = (&'static str, fn(&[Guest]) -> Result<()>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Debian 12 with Docker, and Debian 13 with firewalld and NetworkManager: the example, the ingress, swap, reboots
    /// and reset.
    Hosts,
    /// The same hosts, from a cluster file with WireGuard: power cuts, upgrade --all, rotation and restore.
    Recovery,
    /// Debian 12 with Docker: NFS, resize and eviction.
    Workloads,
    /// Debian 12 with two NUMA nodes: the topology manager, limited swap, PSI and the node log query.
    Numa,
    /// Debian 13 with enforcing SELinux: the example, a confined pod, a power cut and reset.
    Selinux,
    /// Two Debian 12 hosts: an upgrade from the previous release.
    Upgrade,
    /// Debian 12 on arm64: the example.
    Arm64,
    /// Debian 13 with Docker and firewalld: a lab of an ordinary user with sudo.
    Lab,
    /// Debian 13 with Docker and firewalld: the lab's container.
    Container,
    /// Two Debian 13 hosts that boot with wrong clocks.
    Clock,
    /// Debian 13 with its data on a second disk: a shutdown, and a boot without that disk.
    Disk,
}

const BOOT: Step = ("boot", cluster::boot);
const PREPARE: Step = ("start a Docker container, and open firewalld's ports", host_software::prepare);
const INSTALL: Step = ("run the install script", cluster::install);
const CREATE: Step = ("create the cluster", cluster::create);
const LOAD: Step = ("load the example's image", example::load_image);
const START: Step = ("start the example", example::start);
const CHECK: Step = ("reach the example from hosts and pods", example::check);
const INGRESS: Step = ("reach the example through the ingress", example::ingress);
const NO_RESTARTS: Step = ("no service has restarted", cluster::expect_no_restarts);
const RESET: Step = ("reset and purge", cluster::reset);

impl Scenario {
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The control plane, then the worker if there is one.
    pub(super) fn hosts(self) -> &'static [&'static Host] {
        match self {
            Self::Hosts | Self::Recovery => &[&hosts::DOCKER, &hosts::FIREWALLD],
            Self::Workloads => &[&hosts::DOCKER],
            Self::Numa => &[&hosts::NUMA],
            Self::Selinux => &[&hosts::SELINUX],
            Self::Upgrade => &[&hosts::PLAIN, &hosts::PLAIN],
            Self::Arm64 => &[&hosts::ARM64],
            Self::Lab | Self::Container => &[&hosts::LAPTOP],
            Self::Clock => &[&hosts::SERVER, &hosts::SERVER],
            Self::Disk => &[&hosts::SERVER],
        }
    }

    /// Runs the steps that the file `progress` does not count as passed, and keeps that count.
    pub(super) fn run(self, guests: &[Guest], progress: &Path) -> Result<()> {
        let (start, scenario) = (Instant::now(), self.name());
        let passed = if progress.exists() { fs::read_to_string(progress)?.trim().parse()? } else { 0 };
        if passed > 0 {
            println!("== {scenario}: resuming after {passed} steps");
            cluster::wait_for_boot(guests)?;
        }
        for (index, (name, step)) in self.steps().iter().enumerate().skip(passed) {
            println!("== {scenario}: {name} (after {} s)", start.elapsed().as_secs());
            step(guests).with_context(|| format!("step \"{name}\""))?;
            fs::write(progress, (index + 1).to_string())?;
        }
        println!("== {scenario}: passed (after {} s)", start.elapsed().as_secs());
        Ok(())
    }

    fn steps(self) -> &'static [Step] {
        match self {
            Self::Hosts => &[
                BOOT,
                PREPARE,
                INSTALL,
                CREATE,
                LOAD,
                START,
                CHECK,
                INGRESS,
                ("restart Docker, firewalld and the network managers", host_software::restart),
                ("keep Secrets out of swap", host_software::swap),
                NO_RESTARTS,
                ("reinstall the package and restart the worker's services", cluster::restart_services),
                ("reboot", power::reboot),
                CHECK,
                RESET,
                ("reach Docker's container", host_software::reach_docker),
            ],
            Self::Recovery => &[
                BOOT,
                PREPARE,
                ("run the install script on one host", |guests| cluster::install(&guests[..1])),
                ("apply the cluster file", cluster_file::create),
                LOAD,
                ("cut the power of the new cluster", power::cut),
                START,
                ("send pod traffic through the kernel's WireGuard", cluster_file::wireguard),
                ("fill the sized volume of an add-on", cluster_file::fill_sized_volume),
                ("cut the control plane's power under writes", power::cut_under_writes),
                CHECK,
                ("read the sized volume", cluster_file::read_sized_volume),
                ("upgrade all hosts", cluster_file::upgrade_all),
                ("rotate the CAs and the service-account key", recovery::rotate),
                ("restore an earlier state", recovery::restore),
                ("restore onto a fresh host", recovery::restore_onto_fresh_host),
            ],
            Self::Workloads => &[BOOT, INSTALL, CREATE, LOAD, ("NFS, resize and eviction", workloads::run)],
            Self::Numa => &[
                BOOT,
                INSTALL,
                ("create the cluster with a kubelet drop-in", numa::create),
                LOAD,
                ("align one pod and reject another", numa::align),
                ("limit swap", numa::swap),
                ("read PSI and swap usage", numa::summary),
                ("query the journal", numa::query_journal),
            ],
            Self::Selinux => &[
                BOOT,
                INSTALL,
                CREATE,
                LOAD,
                START,
                CHECK,
                ("confine a pod", selinux::confine),
                ("cut the power", power::cut),
                CHECK,
                RESET,
                ("the SELinux module is gone", selinux::expect_no_module),
            ],
            Self::Upgrade => &[
                BOOT,
                ("create a cluster of the previous release", upgrade::create_previous),
                LOAD,
                START,
                ("upgrade the control plane, then the worker", upgrade::run),
                INGRESS,
                RESET,
            ],
            Self::Arm64 => &[BOOT, INSTALL, CREATE, LOAD, START, CHECK, INGRESS, NO_RESTARTS],
            Self::Lab => &[
                BOOT,
                ("give a user sudo and the binaries", lab::create_user),
                ("start a Docker container, and save an image", lab::prepare_docker),
                ("create the lab", lab::up),
                ("load Docker's archive, and reach the example", lab::start_example),
                ("reload and restart firewalld", lab::restart_firewalld),
                ("stop and start the lab", lab::stop_and_start),
                ("remove the lab", lab::down),
            ],
            Self::Container => &[
                BOOT,
                ("load the lab's image", lab_container::load),
                ("start the container", lab_container::start),
                ("push an image, and reach the example through the ingress", lab_container::start_example),
                ("replace the container", lab_container::replace),
            ],
            Self::Clock => &[
                BOOT,
                INSTALL,
                CREATE,
                LOAD,
                START,
                ("boot the worker ten hours behind", clock::worker_behind),
                ("boot the control plane ten hours ahead", clock::control_plane_ahead),
                ("boot both hosts ten hours behind", clock::all_behind),
                ("boot both hosts ten hours ahead", clock::all_ahead),
            ],
            Self::Disk => &[
                BOOT,
                INSTALL,
                CREATE,
                LOAD,
                ("write to a volume", data_disk::write_volume),
                ("move the data to a second disk", data_disk::move_data),
                ("reboot", data_disk::reboot),
                ("unmount the disk, and mount it again", data_disk::remount),
                ("boot without the disk, and mount it late", data_disk::boot_without_disk),
                RESET,
            ],
        }
    }
}
