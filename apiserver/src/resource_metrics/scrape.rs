//! Parses a kubelet's `/metrics/resource`.

use std::collections::BTreeMap;

/// Namespace, pod and container; all empty for the node itself.
pub(super) type Key = (String, String, String);

/// What one scrape says of the node or of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Sample {
    /// When the CPU time was measured, in seconds since the epoch.
    pub(super) time: f64,
    /// CPU time so far, in seconds.
    pub(super) cpu: Option<f64>,
    /// The working set, in bytes.
    pub(super) memory: Option<f64>,
    /// When the container started, in seconds since the epoch.
    pub(super) started: Option<f64>,
}

/// `now` is the time of samples that have none. Lines that are malformed or of other families are skipped.
pub(super) fn parse(text: &str, now: f64) -> BTreeMap<Key, Sample> {
    let mut samples = BTreeMap::<Key, Sample>::new();
    for (name, labels, value, time) in text.lines().filter_map(line) {
        let label = |name| label(labels, name).map(str::to_owned);
        let container = || Some((label("namespace")?, label("pod")?, label("container")?));
        let (key, field) = match name.split_once('_') {
            Some(("node", field)) => (Some(Key::default()), field),
            Some(("container", field)) => (container(), field),
            _ => continue,
        };
        let Some(key) = key else { continue };
        // Runtimes report zero for what they have not measured yet.
        let value = Some(value).filter(|value| value.is_finite() && *value > 0.0);
        match field {
            "cpu_usage_seconds_total" => {
                let sample = samples.entry(key).or_default();
                (sample.cpu, sample.time) = (value, time.unwrap_or(now));
            }
            "memory_working_set_bytes" => samples.entry(key).or_default().memory = value,
            "start_time_seconds" => samples.entry(key).or_default().started = value,
            _ => {}
        }
    }
    samples
}

/// Name, labels, value, and timestamp in seconds.
fn line(text: &str) -> Option<(&str, &str, f64, Option<f64>)> {
    let (name, rest) = text.split_at(text.find(['{', ' '])?);
    let (labels, rest) = match rest.strip_prefix('{') {
        Some(rest) => rest.rsplit_once('}')?,
        None => ("", rest),
    };
    let mut words = rest.split_whitespace();
    let value = words.next()?.parse().ok()?;
    let time = words.next().map(str::parse::<i64>).transpose().ok()?;
    Some((name, labels, value, time.map(|milliseconds| milliseconds as f64 / 1e3)))
}

/// The values are names of objects and containers, which have no commas and need no escapes.
fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let value = labels.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix("=\""))?;
    value.strip_suffix('"').filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_upstreams_format_and_skips_what_is_no_measurement() {
        let text = r#"# HELP node_cpu_usage_seconds_total [STABLE] 1 2
node_cpu_usage_seconds_total 357.5
node_memory_working_set_bytes 1.6e+09 1000
container_cpu_usage_seconds_total{container="c",namespace="n",pod="p"} 4.5 7500
container_memory_working_set_bytes{container="c",namespace="n",pod="p"} 0 7500
container_start_time_seconds{pod="p",namespace="n",container="c"} 2.25
container_swap_usage_bytes{container="other",namespace="n",pod="p"} 1
container_cpu_usage_seconds_total{container="nan",namespace="n",pod="p"} NaN
container_cpu_usage_seconds_total{container="",namespace="",pod=""} 1
container_cpu_usage_seconds_total{container="cut",names
pod_cpu_usage_seconds_total{namespace="n",pod="p"} 9 7500
"#;
        let key = |container: &str| ("n".to_owned(), "p".to_owned(), container.to_owned());
        let expected = BTreeMap::from([
            (Key::default(), Sample { time: 9.0, cpu: Some(357.5), memory: Some(1.6e9), started: None }),
            (key("c"), Sample { time: 7.5, cpu: Some(4.5), memory: None, started: Some(2.25) }),
            (key("nan"), Sample { time: 9.0, ..Sample::default() }),
        ]);
        assert_eq!(parse(text, 9.0), expected);
    }
}
