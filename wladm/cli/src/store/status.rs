//! `wladm store status`, in place of `etcdctl endpoint status`.

use anyhow::{Result, ensure};
use proto::etcd::{AlarmType, StatusResponse};
use wladm_host::node::host::Host;
use wladm_host::store::{Problem, all_problems, bytes, has_alarm, statuses};

pub(crate) async fn show(host: &Host) -> Result<()> {
    let all = statuses(host).await;
    let row = |[name, role, size, quota, index, alarms]: [&str; 6]| {
        println!("{name:<24}{role:<13}{size:<12}{quota:<12}{index:<12}{alarms}");
    };
    row(["MEMBER", "ROLE", "SIZE", "QUOTA", "RAFT INDEX", "ALARMS"]);
    let mut problems: Vec<_> = all_problems(host, &all).iter().map(Problem::to_string).collect();
    for (machine, status) in &all {
        match status {
            Ok(status) => {
                let quota = if status.db_size_quota > 0 { bytes(status.db_size_quota) } else { "-".into() };
                let raised = [AlarmType::Nospace, AlarmType::Corrupt].into_iter();
                let raised = raised.filter(|kind| has_alarm(status, *kind)).map(|kind| kind.as_str_name());
                let alarms = Some(wladm_host::text::comma_separated(raised)).filter(|all| !all.is_empty());
                let (size, index) = (bytes(status.db_size), status.raft_index.to_string());
                row([
                    &machine.name,
                    role(status),
                    &size,
                    &quota,
                    &index,
                    alarms.as_deref().unwrap_or("none"),
                ]);
                if status.leader == 0 {
                    problems.push(format!("{} has no leader: a majority must be running", machine.name));
                }
            }
            Err(error) => {
                row([&machine.name, "unavailable", "-", "-", "-", "-"]);
                problems.push(format!("{error:#}: run `wladm status` there"));
            }
        }
    }
    ensure!(problems.is_empty(), "unhealthy:\n- {}", problems.join("\n- "));
    Ok(())
}

fn role(status: &StatusResponse) -> &'static str {
    match status.header.as_ref() {
        _ if status.is_learner => "learner",
        Some(header) if header.member_id == status.leader => "leader",
        _ => "follower",
    }
}
