//! The tables and verdicts of one run of the cluster benchmark. Every row also goes to stderr as soon as it is known.

use super::latency::{Latencies, Samples};
use super::usage::Usage;

/// Upstream's SLOs, for the 99th percentile.
const WRITE_SLO_MS: f64 = 1_000.0;
const POD_START_SLO_MS: f64 = 5_000.0;
/// A write that fails at once would otherwise count as fast.
const MAX_FAILED_PERCENT: f64 = 1.0;

/// What a phase has cost.
pub(super) struct Cost {
    pub(super) seconds: f64,
    /// In the order of [`super::plane::Component::ALL`].
    pub(super) components: Vec<Usage>,
    /// The simulated nodes and the benchmark's own process.
    pub(super) generator: Usage,
    pub(super) writes: Latencies,
}

impl Cost {
    pub(super) fn control_plane(&self) -> Usage {
        self.components.iter().copied().sum()
    }

    /// The p99 of the slowest kind of write, in milliseconds.
    fn write_p99(&self) -> f64 {
        self.writes.values().map(|samples| samples.percentile(99)).fold(0.0, f64::max)
    }

    pub(super) fn failed_writes(&self) -> usize {
        self.writes.values().map(|samples| samples.failed).sum()
    }
}

#[derive(Default)]
pub(super) struct Report {
    phases: Vec<String>,
    latencies: Vec<String>,
    verdicts: Vec<String>,
    /// The largest sum of peaks in any phase: of the control plane, and with the load generator.
    peak_mib: (f64, f64),
    /// The measurements that are compared across rounds and sides.
    pub(super) values: Vec<(String, f64)>,
}

impl Report {
    pub(super) fn phase(&mut self, name: &str, cost: &Cost) {
        let cell = |usage: &Usage| format!("{:.1} s, {:.0} MiB", usage.cpu_seconds, usage.peak_mib);
        let cells = cost.components.iter().chain([&cost.generator]).map(cell).collect::<Vec<_>>().join(" | ");
        let (memory, slowest, failed) =
            (cost.control_plane().peak_mib, cost.write_p99(), cost.failed_writes());
        self.peak_mib = (self.peak_mib.0.max(memory), self.peak_mib.1.max(memory + cost.generator.peak_mib));
        let kinds = cost.writes.iter().filter(|(_, samples)| samples.failed > 0);
        let kinds = String::from_iter(kinds.map(|(kind, samples)| format!(" ({kind}: {})", samples.failed)));
        let row = format!(
            "| {name} | {:.1} | {cells} | {memory:.0} | {slowest:.0} | {failed}{kinds} |",
            cost.seconds
        );
        push(&mut self.phases, row);
    }

    pub(super) fn value(&mut self, phase: &str, unit: &str, value: f64) {
        eprintln!("{phase}, {unit}: {value:.2}");
        self.values.push((format!("{phase}, {unit}"), value));
    }

    /// Records the cores and memory that a phase has used.
    pub(super) fn resources(&mut self, phase: &str, cost: &Cost) {
        for (name, usage) in [("control plane", cost.control_plane()), ("load generator", cost.generator)] {
            self.value(phase, &format!("{name} cores"), usage.cpu_seconds / cost.seconds);
            self.value(phase, &format!("{name} peak MiB"), usage.peak_mib);
        }
    }

    /// Records the latencies of a phase under steady load, and whether they meet the SLOs.
    pub(super) fn latencies(&mut self, phase: &str, cost: &Cost, starts: &Samples) {
        let writes = cost.writes.iter().map(|(name, samples)| (name.as_str(), samples));
        for (name, samples) in writes.chain([("pod start", starts)]) {
            let times =
                [50, 99, 100].map(|percent| format!("{:.1}", samples.percentile(percent))).join(" | ");
            let row = format!("| {phase}: {name} | {} | {times} | {} |", samples.count(), samples.failed);
            push(&mut self.latencies, row);
        }
        let failed =
            cost.failed_writes() as f64 / cost.writes.values().map(Samples::count).sum::<usize>() as f64;
        self.verdict(phase, "p99 ms of the slowest kind of write", cost.write_p99(), WRITE_SLO_MS);
        self.verdict(phase, "percent of writes that failed", failed * 100.0, MAX_FAILED_PERCENT);
        self.verdict(phase, "p99 ms of pod start", starts.percentile(99), POD_START_SLO_MS);
    }

    /// Records whether all phases so far have stayed within the limit.
    pub(super) fn memory(&mut self, limit_mib: f64) {
        self.verdict("all phases", "control plane peak MiB", self.peak_mib.0, limit_mib);
        self.verdict("all phases", "peak MiB with the load generator", self.peak_mib.1, limit_mib);
    }

    fn verdict(&mut self, phase: &str, unit: &str, value: f64, limit: f64) {
        self.values.push((format!("{phase}, {unit}"), value));
        let verdict = if value < limit { "met" } else { "MISSED" };
        push(&mut self.verdicts, format!("| {phase}, {unit} | {value:.1} | {limit} | {verdict} |"));
    }

    pub(super) fn print(&self) {
        println!("Each component has the CPU time and the sum of the peak memory of its processes.\n");
        let phases = "| phase | s | store | API server | scheduler | controller manager | load generator \
                      | control plane MiB | p99 ms of the slowest kind of write | failed writes |";
        for (header, rows) in [
            (phases, &self.phases),
            ("| at the steady rate | count | median ms | p99 ms | longest ms | failed |", &self.latencies),
            ("| objective | measured | limit | verdict |", &self.verdicts),
        ] {
            if !rows.is_empty() {
                println!(
                    "{header}\n|{}\n{}\n",
                    "---|".repeat(header.matches('|').count() - 1),
                    rows.join("\n")
                );
            }
        }
    }
}

fn push(rows: &mut Vec<String>, row: String) {
    eprintln!("{row}");
    rows.push(row);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_objective_can_be_missed_alone() {
        let samples = |millis, count| Samples::from_iter(vec![Duration::from_millis(millis); count]);
        for (rare_write, failed, start, peak_mib, missed) in [
            (999, 9, 4_990, 20.0, &[][..]),
            (1_000, 9, 4_990, 20.0, &[0]),
            (999, 10, 4_990, 20.0, &[1]),
            (999, 9, 5_000, 20.0, &[2]),
            (999, 9, 4_990, 24.0, &[4]),
            (999, 9, 4_990, 26.0, &[3, 4]),
        ] {
            let (mut common, usage) = (samples(1, 999), Usage { peak_mib, ..Usage::default() });
            common.failed = failed;
            let writes = [("common".to_owned(), common), ("rare".to_owned(), samples(rare_write, 1))].into();
            let cost = Cost { seconds: 1.0, components: vec![usage; 4], generator: usage, writes };
            let mut report = Report::default();
            report.phase("steady", &cost);
            report.latencies("steady", &cost, &samples(start, 1));
            report.memory(101.0);
            let found: Vec<usize> = (0..5).filter(|row| report.verdicts[*row].contains("MISSED")).collect();
            assert_eq!(found, missed);
            assert!(report.phases[0].ends_with(&format!("| {failed} (common: {failed}) |")));
        }
    }
}
