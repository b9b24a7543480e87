//! The replica count that one metric asks for: `ceil(pods × value / target)`, with the most cautious assumption
//! about pods that are starting or have no sample. Upstream: `ReplicaCalculator`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::pod::Side;
use jiff::Timestamp;

use super::metric::{Metric, MetricError, Reading, Sample, Source, TargetValue, milli};
use crate::flags::HorizontalAutoscalerArgs;
use crate::pods::{self, Pod};

/// The scale target as one sync sees it.
pub(super) struct Workload<'a> {
    /// The pods that the target's selector selects.
    pub(super) pods: &'a [Arc<Pod>],
    pub(super) spec_replicas: i32,
    pub(super) status_replicas: i32,
    /// How far below and above 1 the ratio of value to target may be without a change.
    pub(super) tolerance: (f64, f64),
    pub(super) flags: &'a HorizontalAutoscalerArgs,
    pub(super) now: Timestamp,
}

/// What a metric asks for, and the measurement that the status shows.
#[derive(Debug, PartialEq)]
pub(super) struct Proposal {
    pub(super) replicas: i32,
    pub(super) value: i64,
    pub(super) utilization: Option<i32>,
}

/// The pods that count, by what is known of them.
#[derive(Default)]
struct PodGroups<'a> {
    measured: Vec<(&'a Pod, i64)>,
    starting: Vec<&'a Pod>,
    missing: Vec<&'a Pod>,
}

/// Sums over some pods.
#[derive(Clone, Copy, Default)]
struct Totals {
    pods: usize,
    usage: i128,
    requests: i128,
}

impl Totals {
    fn add(&mut self, usage: i128, request: i128) {
        *self = Self { pods: self.pods + 1, usage: self.usage + usage, requests: self.requests + request };
    }

    fn average(&self) -> i64 {
        i64::try_from(self.usage / self.pods as i128).expect("a mean of i64 values is one")
    }

    fn percent(&self) -> i32 {
        (self.usage * 100 / self.requests).clamp(0, i32::MAX.into()) as i32
    }
}

impl Workload<'_> {
    pub(super) fn propose(&self, metric: &Metric<'_>, reading: &Reading) -> Result<Proposal, MetricError> {
        match (reading, metric.goal, metric.source) {
            (
                Reading::PerPod(samples),
                Some(TargetValue::Utilization(goal)),
                Source::Resource { name, container },
            ) => {
                let groups = self.group(samples, name == "cpu")?;
                self.by_utilization(&groups, goal, &|pod| request(pod, name, container))
            }
            (Reading::PerPod(samples), Some(TargetValue::AverageValue(goal)), source) => {
                let groups = self.group(samples, matches!(source, Source::Resource { name: "cpu", .. }))?;
                Ok(self.by_average(&groups, goal))
            }
            (&Reading::Total(value), Some(TargetValue::Value(goal)), _) => {
                let replicas = if self.spec_replicas == 0 {
                    scaled(1, value, goal)
                } else if self.tolerates(value, goal as f64) {
                    self.spec_replicas
                } else if self.pods.is_empty() {
                    return Err(MetricError::NoPods);
                } else {
                    let is_ready = |pod: &&Arc<Pod>| pods::phase(pod) == "Running" && pods::is_ready(pod);
                    // Unlike upstream, keeps a pod while there is load: one that starts slowly would never get ready.
                    scaled(self.pods.iter().filter(is_ready).count(), value, goal).max(i32::from(value > 0))
                };
                Ok(Proposal { replicas, value, utilization: None })
            }
            (&Reading::Total(value), Some(TargetValue::AverageValue(goal)), _) => {
                let pods = f64::from(self.status_replicas);
                let is_tolerated = self.tolerates(value, goal as f64 * pods);
                let replicas = if is_tolerated { self.status_replicas } else { scaled(1, value, goal) };
                let value = (value as f64 / pods.max(1.0)).ceil() as i64;
                Ok(Proposal { replicas, value, utilization: None })
            }
            _ => Err(MetricError::NoTarget),
        }
    }

    fn by_utilization(
        &self,
        groups: &PodGroups<'_>,
        goal: i64,
        request: &dyn Fn(&Pod) -> Result<i128, MetricError>,
    ) -> Result<Proposal, MetricError> {
        let mut measured = Totals::default();
        for (pod, usage) in &groups.measured {
            measured.add((*usage).into(), request(pod)?);
        }
        if measured.requests == 0 {
            return Err(MetricError::NothingRequested);
        }
        let requests = |pods: &[&Pod]| pods.iter().map(|pod| request(pod)).collect::<Result<Vec<_>, _>>();
        let (starting, missing) = (requests(&groups.starting)?, requests(&groups.missing)?);
        let (value, mut assumed) = (i64::from(measured.percent()), measured);
        if value > goal {
            starting.iter().chain(&missing).for_each(|request| assumed.add(0, *request));
        } else if value < goal {
            missing
                .iter()
                .for_each(|request| assumed.add(request * i128::from(goal.max(100)) / 100, *request));
        }
        let replicas = self.replicas(goal, (value, measured.pods), (assumed.percent().into(), assumed.pods));
        Ok(Proposal { replicas, value: measured.average(), utilization: Some(measured.percent()) })
    }

    fn by_average(&self, groups: &PodGroups<'_>, goal: i64) -> Proposal {
        let mut measured = Totals::default();
        groups.measured.iter().for_each(|(_, usage)| measured.add((*usage).into(), 0));
        let (value, mut assumed) = (measured.average(), measured);
        if value > goal {
            groups.starting.iter().chain(&groups.missing).for_each(|_| assumed.add(0, 0));
        } else if value < goal {
            groups.missing.iter().for_each(|_| assumed.add(goal.into(), 0));
        }
        let replicas = self.replicas(goal, (value, measured.pods), (assumed.average(), assumed.pods));
        Proposal { replicas, value, utilization: None }
    }

    /// `measured` and `assumed` are a value per pod and a number of pods. Assumptions may dampen a change, but
    /// never reverse it.
    fn replicas(&self, goal: i64, measured: (i64, usize), assumed: (i64, usize)) -> i32 {
        let (value, pods) = assumed;
        let (replicas, direction) = (scaled(pods, value, goal), measured.0.cmp(&goal));
        let is_reversed = value.cmp(&goal) != direction || replicas.cmp(&self.spec_replicas) != direction;
        let stays = self.tolerates(value, goal as f64) || (assumed != measured && is_reversed);
        if stays { self.spec_replicas } else { replicas }
    }

    fn tolerates(&self, value: i64, goal: f64) -> bool {
        (1.0 - self.tolerance.0..=1.0 + self.tolerance.1).contains(&(value as f64 / goal))
    }

    /// Groups the pods by the state of their sample. Fails unless at least one is measured. Upstream: `groupPods`.
    fn group(&self, samples: &BTreeMap<String, Sample>, is_cpu: bool) -> Result<PodGroups<'_>, MetricError> {
        if self.pods.is_empty() {
            return Err(MetricError::NoPods);
        }
        let mut groups = PodGroups::default();
        for pod in self.pods.iter().map(|pod| &**pod) {
            match (pods::phase(pod), samples.get(pod.name())) {
                (phase, _) if phase == "Failed" || pod.is_terminating() => {}
                ("Pending", _) => groups.starting.push(pod),
                (_, None) => groups.missing.push(pod),
                (_, Some(sample)) if is_cpu && self.is_warming_up(pod, sample) => groups.starting.push(pod),
                (_, Some(sample)) => groups.measured.push((pod, sample.value)),
            }
        }
        if groups.measured.is_empty() { Err(MetricError::NoSamples) } else { Ok(groups) }
    }

    /// Whether a CPU sample may show the pod's start-up instead of its load.
    fn is_warming_up(&self, pod: &Pod, sample: &Sample) -> bool {
        let (Some(ready), Some(started)) = (pods::condition(pod, "Ready"), pod.times.started) else {
            return true;
        };
        let changed = pod.times.ready.unwrap_or_default();
        let after = |time: Timestamp, span: Duration| time.checked_add(span).unwrap_or(Timestamp::MAX);
        if self.now < after(started, self.flags.cpu_initialization_period) {
            ready.status == "False" || sample.taken < after(changed, sample.window)
        } else {
            ready.status == "False" && changed < after(started, self.flags.initial_readiness_delay)
        }
    }
}

/// `ceil(pods × value / goal)`, within what a replica count can be.
fn scaled(pods: usize, value: i64, goal: i64) -> i32 {
    let total = pods as u128 * u128::try_from(value).unwrap_or(0);
    i32::try_from(total.div_ceil(goal.unsigned_abs().into())).unwrap_or(i32::MAX)
}

/// What a pod, or one container of it, requests. Sidecars count, and pod-level requests (KEP-2837) come first.
fn request(pod: &Pod, resource: &str, container: Option<&str>) -> Result<i128, MetricError> {
    let spec = &*pod.spec;
    let own = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    if container.is_none() && own.is_some_and(|requests| !requests.is_empty()) {
        let amount = api::pod::total(spec, Side::Requests).get(resource).map(|amount| amount.milli().into());
        return amount
            .ok_or_else(|| MetricError::NoPodRequest { resource: resource.into(), pod: pod.name().into() });
    }
    let mut counted: Vec<_> = spec.containers.iter().chain(pods::sidecars(pod)).collect();
    if let Some(name) = container {
        counted.retain(|one| one.name == name);
        if counted.is_empty() {
            return Err(MetricError::NoContainer { container: name.into(), pod: pod.name().into() });
        }
    }
    let amounts = counted.into_iter().map(|one| {
        let requests = one.resources.as_ref().and_then(|resources| resources.requests.as_ref());
        let amount = requests.and_then(|requests| milli(requests.get(resource)?));
        amount.map(i128::from).ok_or_else(|| MetricError::NoRequest {
            resource: resource.into(),
            container: one.name.clone(),
            pod: pod.name().into(),
        })
    });
    amounts.sum()
}
