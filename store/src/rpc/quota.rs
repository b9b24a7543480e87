//! What a write does that finds the quota exceeded. etcd always raises NOSPACE, also for history that nobody needs.

use proto::etcd::alarm_request::AlarmAction;
use proto::etcd::{AlarmRequest, AlarmType, CompactionRequest};
use tracing::warn;

use super::Api;
use crate::command::Command;
use crate::input::RequestError;
use crate::shared::REQUEST_TIMEOUT;

impl Api {
    /// Compacts the history, or activates the NOSPACE alarm if live data takes over three quarters of the quota:
    /// compactions would then follow each other too closely for watchers to keep up.
    pub(super) async fn enforce_quota(&self) -> Result<(), RequestError> {
        let shared = &self.shared;
        let turn = tokio::time::timeout(REQUEST_TIMEOUT, self.reclaiming.lock()).await;
        let _turn = turn.map_err(|_| RequestError::TimedOut)?;
        let member_id = shared.identity.member;
        let alarm = AlarmType::Nospace as i32;
        if !shared.is_full() || shared.state.read().alarms.contains(&(member_id, alarm)) {
            return Ok(());
        }
        let quota = shared.quota;
        let spare = quota.saturating_sub(shared.state.read().kv.live_size());
        if spare < quota / 4 {
            warn!(quota, "keys and values exceed --quota-backend-bytes; activating the NOSPACE alarm");
            let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm };
            return shared.propose(Command::Alarm(request).encode()).await.map(drop);
        }
        let revision = shared.state.read().kv.revision_retaining(spare / 2);
        warn!(quota, revision, "history exceeds --quota-backend-bytes; compacting");
        // The reply is an error if another member was first, which serves as well.
        shared.propose(Command::Compact(CompactionRequest { revision, physical: false }).encode()).await?;
        shared.housekeeping.sweep_now().await.map_err(|_| RequestError::Stopped)
    }
}
