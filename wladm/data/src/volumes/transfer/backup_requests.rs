//! The requests with which a backup has an agent run hooks or make staging copies.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::volumes::model::Volume;

/// The hooks of one pod, which has at least one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PodHooks {
    /// `NAMESPACE/NAME`, for messages.
    pub pod: String,
    pub uid: String,
    pub pre: Option<Hook>,
    pub post: Option<Hook>,
}

/// A command, which runs without a shell.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Hook {
    pub container: String,
    pub command: Vec<String>,
    pub timeout: Duration,
}

/// Asks the agent to run the hooks of pods around a copy of their volumes.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HoldRequest {
    pub volumes: Vec<Volume>,
    pub pods: Vec<PodHooks>,
    pub pre_limit: Duration,
    pub copy_limit: Duration,
    pub post_limit: Duration,
}

/// Asks the agent for staging copies of volumes.
#[derive(Serialize, Deserialize)]
pub(crate) struct StageRequest {
    pub id: u64,
    pub volumes: Vec<Volume>,
}
