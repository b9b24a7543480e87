//! Puts FlowSchemas and PriorityLevelConfigurations into effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration};

use super::FlowController;
use super::classify::Schema;
use super::seats::{LevelConfig, Limits};
use crate::metrics::{self, NOMINAL_SEATS};
use crate::storage::Object;

/// Validation allows ten million, and every request looks at each queue of its level.
const MAX_QUEUES: usize = 4096;

/// Puts the configuration into effect; returns the uids of the levels by their names.
pub(crate) fn configure(
    flows: &FlowController,
    schemas: &[Arc<Object>],
    levels: &[Arc<Object>],
) -> BTreeMap<String, String> {
    let (mut uids, mut configs) = (BTreeMap::new(), BTreeMap::new());
    for level in levels.iter().filter_map(|object| object.typed::<PriorityLevelConfiguration>()) {
        let name = level.metadata.name.clone().unwrap_or_default();
        configs.insert(Arc::from(name.as_str()), config(&level));
        uids.insert(name, level.metadata.uid.clone().unwrap_or_default());
    }
    let mut all: Vec<Arc<Schema>> = schemas
        .iter()
        .filter_map(|object| object.typed::<FlowSchema>())
        .filter_map(|schema| {
            let uid = uids.get(&schema.spec.as_ref()?.priority_level_configuration.name)?;
            Schema::new(&schema, uid).map(Arc::new)
        })
        .collect();
    all.sort_by(|one, other| (one.precedence, &one.name).cmp(&(other.precedence, &other.name)));
    let level_of: BTreeMap<_, _> = all.iter().map(|schema| (&*schema.name, &*schema.level)).collect();
    metrics::retain_flows(|schema, level| level_of.get(schema).is_some_and(|own| *own == level));
    let mut seats = flows.seats.lock();
    for deleted in seats.nominal().keys().filter(|name| !configs.contains_key(*name)) {
        let _ = NOMINAL_SEATS.remove_label_values(&[&**deleted]);
    }
    seats.configure(configs);
    for (name, nominal) in seats.nominal().into_iter().filter(|(name, _)| uids.contains_key(&**name)) {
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
