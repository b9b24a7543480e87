//! Puts FlowSchemas and PriorityLevelConfigurations into effect.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration};

use super::FlowController;
use super::classify::Schema;
use super::seats::{LevelConfig, Limits};
use crate::metrics::{self, NOMINAL_SEATS};
use crate::storage::Object;

/// Validation allows ten million, and every request looks at each queue of its level.
const MAX_QUEUES: usize = 4096;

/// The uids of the priority levels by their names.
pub(crate) type LevelUids = HashMap<Arc<str>, Arc<str>>;

/// Puts the configuration into effect. `schemas` are in the order of names.
pub(crate) fn configure(
    flows: &FlowController,
    schemas: &[Arc<Object>],
    levels: &[Arc<Object>],
) -> LevelUids {
    let mut uids = LevelUids::with_capacity(levels.len());
    let mut configs = Vec::new();
    for level in levels.iter().filter_map(|object| object.typed::<PriorityLevelConfiguration>()) {
        let name = Arc::<str>::from(level.metadata.name.as_deref().unwrap_or_default());
        configs.push((name.clone(), config(&level)));
        uids.insert(name, level.metadata.uid.as_deref().unwrap_or_default().into());
    }

    let schemas = schemas.iter().filter_map(|object| Schema::new(object.typed::<FlowSchema>()?, &uids));
    let mut all = Vec::from_iter(schemas.map(Arc::new));
    metrics::retain_flows(|name, level| {
        all.binary_search_by(|schema| schema.name().cmp(name)).is_ok_and(|at| *all[at].level == *level)
    });
    // The sort is stable, so names break ties.
    all.sort_by_key(|schema| schema.precedence);

    let mut seats = flows.seats.lock();
    for deleted in seats.nominal().keys().filter(|name| !uids.contains_key(*name)) {
        let _ = NOMINAL_SEATS.remove_label_values(&[&**deleted]);
    }
    seats.configure(BTreeMap::from_iter(configs));
    for (name, nominal) in seats.nominal().into_iter().filter(|(name, _)| uids.contains_key(name)) {
        NOMINAL_SEATS.with_label_values(&[&*name]).set(nominal.into());
    }
    flows.schemas.store(Arc::new(all));
    uids
}

fn config(level: &PriorityLevelConfiguration) -> LevelConfig {
    let number = |number: Option<i32>, otherwise: u32| {
        number.and_then(|number| u32::try_from(number).ok()).unwrap_or(otherwise)
    };
    let limited =
        level.spec.as_ref().filter(|spec| spec.type_ == "Limited").and_then(|spec| spec.limited.as_ref());
    let limits = limited.map(|limited| {
        let response = limited.limit_response.as_ref().filter(|response| response.type_ == "Queue");
        let queuing = response.map(|response| response.queuing.clone().unwrap_or_default());
        let part = |part: Option<i32>, otherwise: u32| number(part, otherwise) as usize;
        Limits {
            shares: number(limited.nominal_concurrency_shares, 30),
            lendable_percent: number(limited.lendable_percent, 0),
            borrowing_percent: limited.borrowing_limit_percent.map(|percent| number(Some(percent), 0)),
            queues: queuing.as_ref().map_or(0, |queuing| part(queuing.queues, 64).min(MAX_QUEUES)),
            hand_size: queuing.as_ref().map_or(0, |queuing| part(queuing.hand_size, 8).min(MAX_QUEUES)),
            queue_length: queuing.as_ref().map_or(0, |queuing| part(queuing.queue_length_limit, 50)),
        }
    });
    LevelConfig { limits }
}
