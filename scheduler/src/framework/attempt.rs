//! One scheduling attempt: runs the PreFilter plugins for a pod, and then their filters on single nodes.

use defaults::key::PLACEHOLDER_FOR;
use std::time::{Duration, Instant};

use super::{Diagnosis, Filter, Framework, Scorer, Status};
use crate::cache::Cluster;
use crate::node::{NodeInfo, PodInfo, digest};

/// After this time an attempt looks at no further node, so that no pod holds up the others.
const MAX_TIME: Duration = Duration::from_secs(3);

/// The plugin that rejected a node, and its status.
pub(crate) type Rejection = (&'static str, Status);

/// Which filters are called; see [`super::Plugin::is_local`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filters {
    All,
    Local,
    Others,
}

/// The plugins' state for one pod. It is valid until the cluster changes, also for trial copies of its nodes.
pub(crate) struct Attempt<'a> {
    pub(super) pod: &'a PodInfo,
    /// Whether the pod stands for any replica, so that its own nomination counts as occupying the node.
    is_for_any_replica: bool,
    /// The filters by plugin name. Here and in `scorers`, those of local plugins come first.
    filters: Vec<(&'static str, Filter<'a>)>,
    local_filters: usize,
    pub(super) scorers: Vec<(i64, Scorer<'a>)>,
    pub(super) local_scorers: usize,
    pub(super) stamp: u64,
    /// When the attempt times out; set by [`Self::pre_filter`].
    pub(super) deadline: Option<Instant>,
}

impl<'a> Attempt<'a> {
    /// Runs every PreFilter. Fails if one rejects the pod for all nodes.
    pub(crate) fn pre_filter(
        framework: &'a Framework,
        pod: &'a PodInfo,
        cluster: &'a Cluster,
    ) -> Result<Self, Box<Diagnosis>> {
        if let Err(error) = &pod.signature().size {
            return Err(Diagnosis::failed(error.clone()));
        }
        let mut attempt = Self::local(framework, pod, cluster);
        attempt.deadline = Some(Instant::now() + MAX_TIME);
        attempt.is_for_any_replica = false;
        attempt.run_pre_filters(framework, cluster, false)?;
        Ok(attempt)
    }

    /// Runs the PreFilter of the local plugins only, for any pod with this one's signature.
    pub(crate) fn local(framework: &'a Framework, pod: &'a PodInfo, cluster: &'a Cluster) -> Self {
        let (filters, scorers) = (Vec::with_capacity(framework.plugins.len()), Vec::new());
        let mut attempt = Self {
            pod,
            is_for_any_replica: true,
            filters,
            local_filters: 0,
            scorers,
            local_scorers: 0,
            stamp: 0,
            deadline: None,
        };
        attempt
            .run_pre_filters(framework, cluster, true)
            .expect("the PreFilter of a local plugin never fails");
        (attempt.local_filters, attempt.local_scorers) = (attempt.filters.len(), attempt.scorers.len());
        attempt
    }

    /// Makes the attempt one for this very pod, whose own nomination does not count against it.
    pub(crate) fn for_itself(self) -> Self {
        Self { is_for_any_replica: false, ..self }
    }

    fn run_pre_filters(
        &mut self,
        framework: &'a Framework,
        cluster: &'a Cluster,
        local: bool,
    ) -> Result<(), Box<Diagnosis>> {
        for one in framework.plugins.iter().filter(|one| one.plugin.is_local() == local) {
            let name = one.plugin.name();
            let cycle = match one.plugin.pre_filter(self.pod, cluster) {
                Ok(cycle) => cycle,
                Err(_) if !one.filters => continue,
                Err(pre_filter_message) => {
                    let (nodes, pre_filter_message, plugins) =
                        (cluster.nodes.len(), Some(pre_filter_message), [name].into());
                    return Err(Box::new(Diagnosis {
                        nodes,
                        pre_filter_message,
                        plugins,
                        ..Diagnosis::default()
                    }));
                }
            };
            self.filters.extend(cycle.filter.filter(|_| one.filters).map(|filter| (name, filter)));
            self.scorers.extend(cycle.scorer.filter(|_| one.weight != 0).map(|scorer| (one.weight, scorer)));
            if cycle.stamp != 0 {
                self.stamp = digest(&(self.stamp, name, cycle.stamp));
            }
        }
        Ok(())
    }

    /// Fails once the attempt has used up its time.
    pub(crate) fn check_time(&self) -> Result<(), String> {
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(format!("gave up: the attempt took more than {} s", MAX_TIME.as_secs()));
        }
        Ok(())
    }

    pub(crate) fn has_only_local_filters(&self) -> bool {
        self.filters.len() == self.local_filters
    }

    /// Upstream's `RunFilterPluginsWithNominatedPods`: the first rejection of the node. The pod must fit both with
    /// and without the nominated pods of at least its priority, which take capacity but satisfy no affinity.
    pub(crate) fn run_filters(&self, node: &NodeInfo, filters: Filters) -> Option<Rejection> {
        let mut trial = None;
        for nominee in node.nominees() {
            if nominee.priority >= self.pod.priority
                && (self.is_for_any_replica || nominee.key != self.pod.key)
                && !is_counted_already(nominee, node)
            {
                trial.get_or_insert_with(|| node.clone()).try_change(nominee, 1);
            }
        }
        trial
            .and_then(|trial| self.run_filters_once(&trial, filters))
            .or_else(|| self.run_filters_once(node, filters))
    }

    fn run_filters_once(&self, node: &NodeInfo, filters: Filters) -> Option<Rejection> {
        let filters = match filters {
            Filters::All => &self.filters[..],
            Filters::Local => &self.filters[..self.local_filters],
            Filters::Others => &self.filters[self.local_filters..],
        };
        filters.iter().find_map(|(name, filter)| match filter(node) {
            Status::Success => None,
            status => Some((*name, status)),
        })
    }
}

/// The first node from index `first` on that the pod fits, or why it does not fit the last one.
pub(crate) fn first_fit(
    framework: &Framework,
    pod: &PodInfo,
    cluster: &Cluster,
    first: usize,
) -> Result<usize, String> {
    process::contain(|| find_fit(framework, pod, cluster, first)).map_err(|panicked| panicked.to_string())?
}

/// Whether the nominee is a placeholder whose pod is still on the node. The two need only one place.
fn is_counted_already(nominee: &PodInfo, node: &NodeInfo) -> bool {
    let original = nominee.labels.get(PLACEHOLDER_FOR);
    original.is_some_and(|uid| node.pods.iter().any(|pod| *pod.uid == **uid))
}

fn find_fit(framework: &Framework, pod: &PodInfo, cluster: &Cluster, first: usize) -> Result<usize, String> {
    let attempt = Attempt::pre_filter(framework, pod, cluster)
        .map_err(|diagnosis| diagnosis.pre_filter_message.or(diagnosis.error).unwrap_or_default())?;
    let mut last = Status::Success;
    for node in cluster.nodes.iter().skip(first) {
        attempt.check_time()?;
        match attempt.run_filters(node, Filters::All) {
            None => return Ok(node.index),
            Some((_, Status::Error(why))) => return Err(why),
            Some((_, status)) => last = status,
        }
    }
    Err(last.reasons().join(", "))
}
