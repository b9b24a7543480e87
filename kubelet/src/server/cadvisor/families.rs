//! cAdvisor's families, and the control files of cgroup v1 and v2 that they come from.

use crate::node::cgroups::Group;
use crate::node::usage::working_set_in;
use crate::server::accounting::{Swap, cpu_nanoseconds, memory_limit, memory_stat, memory_usage};
use crate::server::exposition::{Exposition, Family, labels};
use crate::server::network::Interface;
use crate::server::psi::{self, Pressure};

pub(super) const CPU: Family = ("container_cpu_usage_seconds_total", "Cumulative CPU time in seconds.");
pub(super) const WORKING_SET: Family =
    ("container_memory_working_set_bytes", "Memory in use, without inactive page cache.");

/// The units in a second.
const TICKS: f64 = 1e2;
const MICROS: f64 = 1e6;
const NANOS: f64 = 1e9;

type Row = (&'static str, &'static str, fn(&Group<'_>) -> Option<f64>);

#[rustfmt::skip]
const CGROUP_FAMILIES: [Row; 19] = [
    ("container_cpu_user_seconds_total", "CPU time in user mode.", |group| {
        seconds(group.field("cpuacct.stat", "user"), TICKS).or_else(|| seconds(group.field("cpu.stat", "user_usec"), MICROS))
    }),
    ("container_cpu_system_seconds_total", "CPU time in the kernel.", |group| {
        seconds(group.field("cpuacct.stat", "system"), TICKS).or_else(|| seconds(group.field("cpu.stat", "system_usec"), MICROS))
    }),
    ("container_cpu_cfs_periods_total", "Periods in which the CPU limit was enforced.", |group| {
        quota(group).and(count(group.field("cpu.stat", "nr_periods")))
    }),
    ("container_cpu_cfs_throttled_periods_total", "Periods in which the CPU limit was reached.", |group| {
        quota(group).and(count(group.field("cpu.stat", "nr_throttled")))
    }),
    ("container_cpu_cfs_throttled_seconds_total", "Time spent throttled.", |group| {
        let of_v1 = seconds(group.field("cpu.stat", "throttled_time"), NANOS);
        quota(group).and(of_v1.or_else(|| seconds(group.field("cpu.stat", "throttled_usec"), MICROS)))
    }),
    ("container_spec_cpu_quota", "Microseconds of CPU allowed in a period.", quota),
    ("container_spec_cpu_period", "Length of the CFS period in microseconds.", |group| {
        count(group.number("cpu.cfs_period_us").or_else(|| group.word("cpu.max", 1)))
    }),
    ("container_spec_memory_limit_bytes", "The memory limit; 0 for none.", |group| {
        count(memory_limit(group).or(memory_usage(group).map(|_| 0)))
    }),
    (WORKING_SET.0, WORKING_SET.1, |group| count(working_set_in(&group.directory("memory")?))),
    ("container_memory_usage_bytes", "Memory in use, with all page cache.", |group| count(memory_usage(group))),
    ("container_memory_max_usage_bytes", "Peak memory usage in bytes.", |group| {
        count(group.number("memory.max_usage_in_bytes").or_else(|| group.number("memory.peak")))
    }),
    ("container_memory_rss", "Anonymous memory in bytes.", |group| memory(group, "total_rss", "anon")),
    ("container_memory_cache", "Page cache in bytes.", |group| memory(group, "total_cache", "file")),
    ("container_memory_mapped_file", "Mapped files in bytes.", |group| memory(group, "total_mapped_file", "file_mapped")),
    ("container_memory_swap", "Swap in use in bytes.", |group| {
        count(Swap::of_cgroup(group).map(|swap| swap.usage))
    }),
    ("container_memory_failcnt", "Times that memory reached its limit.", |group| {
        count(group.number("memory.failcnt").or_else(|| group.field("memory.events", "max")))
    }),
    ("container_oom_events_total", "Processes killed for lack of memory.", |group| {
        count(group.field("memory.oom_control", "oom_kill").or_else(|| group.field("memory.events", "oom_kill")))
    }),
    ("container_threads", "Number of threads in the cgroup.", |group| count(group.number("pids.current"))),
    ("container_threads_max", "Threads allowed; 0 for no limit.", |group| {
        count(group.number("pids.max").or(group.number("pids.current").map(|_| 0)))
    }),
];

/// In the order of [`Group::disk_io`].
const DISK_FAMILIES: [Family; 4] = [
    ("container_fs_reads_bytes_total", "Bytes read from a block device."),
    ("container_fs_writes_bytes_total", "Bytes written to a block device."),
    ("container_fs_reads_total", "Reads from a block device."),
    ("container_fs_writes_total", "Writes to a block device."),
];

/// In the order of [`Interface::counters`].
const INTERFACE_FAMILIES: [Family; 8] = [
    ("container_network_receive_bytes_total", "Bytes received."),
    ("container_network_receive_packets_total", "Packets received."),
    ("container_network_receive_errors_total", "Network receive errors."),
    ("container_network_receive_packets_dropped_total", "Received packets that were dropped."),
    ("container_network_transmit_bytes_total", "Bytes transmitted."),
    ("container_network_transmit_packets_total", "Packets transmitted."),
    ("container_network_transmit_errors_total", "Network transmit errors."),
    ("container_network_transmit_packets_dropped_total", "Packets dropped before they were transmitted."),
];

/// `some` and `full` of each of [`psi::RESOURCES`].
const PRESSURE_FAMILIES: [[Family; 2]; 3] = [
    [
        ("container_pressure_cpu_waiting_seconds_total", "Time in which some tasks waited for a CPU."),
        ("container_pressure_cpu_stalled_seconds_total", "Time in which all tasks waited for a CPU."),
    ],
    [
        ("container_pressure_memory_waiting_seconds_total", "Time in which some tasks waited for memory."),
        ("container_pressure_memory_stalled_seconds_total", "Time in which all tasks waited for memory."),
    ],
    [
        ("container_pressure_io_waiting_seconds_total", "Time in which some tasks waited for I/O."),
        ("container_pressure_io_stalled_seconds_total", "Time in which all tasks waited for I/O."),
    ],
];

/// Adds the samples of a cgroup under the labels `own`. What the kernel does not account is left out.
pub(super) fn add_cgroup(out: &mut Exposition, own: &str, group: &Group<'_>) {
    add_pressure(out, own, psi::of_cgroup(group));
    if let Some(cpu) = seconds(cpu_nanoseconds(group), NANOS) {
        add_cpu(out, own, cpu);
    }
    for (name, help, read) in CGROUP_FAMILIES {
        if let Some(value) = read(group) {
            out.add((name, help), own.to_owned(), value);
        }
    }
    for (device, values) in group.disk_io() {
        let link = std::fs::read_link(format!("/sys/dev/block/{device}")).ok();
        let name = link.and_then(|link| Some(format!("/dev/{}", link.file_name()?.to_str()?)));
        let device = labels(&[("device", &name.unwrap_or(device))]);
        for (family, value) in DISK_FAMILIES.into_iter().zip(values) {
            out.add(family, format!("{own},{device}"), value);
        }
    }
}

pub(super) fn add_cpu(out: &mut Exposition, own: &str, seconds: f64) {
    out.add(CPU, format!("{own},cpu=\"total\""), seconds);
}

pub(super) fn add_pressure(out: &mut Exposition, own: &str, pressure: Pressure) {
    for ([waiting, stalled], stats) in PRESSURE_FAMILIES.into_iter().zip(pressure) {
        let Some(stats) = stats else { continue };
        out.add(waiting, own.to_owned(), stats.some.total as f64 / MICROS);
        out.add(stalled, own.to_owned(), stats.full.total as f64 / MICROS);
    }
}

pub(super) fn add_interfaces(out: &mut Exposition, own: &str, interfaces: &[Interface]) {
    for Interface { name, counters } in interfaces {
        for (family, value) in INTERFACE_FAMILIES.into_iter().zip(counters) {
            out.add(family, format!("{own},{}", labels(&[("interface", name)])), value);
        }
    }
}

fn count(value: Option<u64>) -> Option<f64> {
    value.map(|value| value as f64)
}

fn seconds(value: Option<u64>, units: f64) -> Option<f64> {
    count(value).map(|value| value / units)
}

fn quota(group: &Group<'_>) -> Option<f64> {
    count(group.number("cpu.cfs_quota_us").or_else(|| group.number("cpu.max")))
}

fn memory(group: &Group<'_>, of_v1: &str, of_v2: &str) -> Option<f64> {
    count(memory_stat(group, of_v1, of_v2))
}
