//! The metric `windlass_async_tasks`, the counterpart of upstream's `go_goroutines`.

use std::collections::BTreeMap;
use std::sync::Once;

use parking_lot::Mutex;
use prometheus::PullingGauge;
use tokio::runtime::Handle;

static RUNTIMES: Mutex<BTreeMap<&str, Handle>> = Mutex::new(BTreeMap::new());

/// Adds the tasks of a runtime to `windlass_async_tasks`, unless one with this `name` is counted already.
/// [`Drain::until_signal`](crate::Drain::until_signal) adds the runtime that it runs on as `main`.
pub fn count_tasks(name: &'static str, runtime: &Handle) {
    static REGISTER: Once = Once::new();
    RUNTIMES.lock().entry(name).or_insert_with(|| runtime.clone());
    REGISTER.call_once(|| {
        PullingGauge::new("windlass_async_tasks", "Async tasks that have not ended.", Box::new(alive))
            .and_then(|gauge| prometheus::register(Box::new(gauge)))
            .expect("the name is valid and registered once");
    });
}

fn alive() -> f64 {
    RUNTIMES.lock().values().map(|runtime| runtime.metrics().num_alive_tasks() as f64).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tasks_of_all_runtimes_are_counted_once() {
        let _runtimes = ["one", "other"].map(|name| {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            for _ in 0..1_000 {
                runtime.spawn(std::future::pending::<()>());
                count_tasks(name, runtime.handle());
            }
            runtime
        });
        let text = prometheus::TextEncoder.encode_to_string(&prometheus::gather()).unwrap();
        let count = text.lines().find_map(|line| line.strip_prefix("windlass_async_tasks ")).unwrap();
        // Another test's runtime may be counted too.
        assert_eq!(count.parse::<u32>().unwrap() / 1_000, 2);
    }
}
