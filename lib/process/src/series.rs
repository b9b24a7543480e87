//! Registers metric families with the process's `/metrics`. A name that is registered twice is a bug, and panics.

use prometheus::{
    HistogramVec, IntCounterVec, IntGaugeVec, register_histogram_vec, register_int_counter_vec,
    register_int_gauge_vec,
};

const UNIQUE: &str = "the name is valid and registered once";

/// A family of counters.
pub fn counters(name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    register_int_counter_vec!(name, help, labels).expect(UNIQUE)
}

/// A family of gauges.
pub fn gauges(name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
    register_int_gauge_vec!(name, help, labels).expect(UNIQUE)
}

/// A family of histograms with these upper bounds, ascending.
pub fn histograms(name: &str, help: &str, labels: &[&str], bounds: &[f64]) -> HistogramVec {
    register_histogram_vec!(name, help, labels, bounds.to_vec()).expect(UNIQUE)
}

/// `count` upper bounds from `first` on, each `factor` times the one before.
pub fn exponential(first: f64, factor: f64, count: usize) -> Vec<f64> {
    std::iter::successors(Some(first), |bound| Some(bound * factor)).take(count).collect()
}
