//! The store's membership, status and alarms, through its etcd API.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures_util::future::select_ok;
use proto::etcd::alarm_request::AlarmAction;
use proto::etcd::cluster_client::ClusterClient;
use proto::etcd::maintenance_client::MaintenanceClient;
use proto::etcd::{
    AlarmMember, AlarmRequest, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, StatusRequest, StatusResponse,
};
use serde::{Deserialize, Serialize};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::cluster::record::ClusterRecord;
use crate::files;
use crate::machine::{Machine, STORE_PEER_PORT, STORE_PORT};
use crate::node::host::Host;
use crate::node::{StoreStart, leaves};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A client of a store member that reaches a quorum, and the membership as that listed it.
pub struct Store {
    pub channel: Channel,
    cluster: ClusterClient<Channel>,
    pub members: Vec<Member>,
}

/// A member of the store that the cluster's record lacks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StrayMember {
    pub id: u64,
    /// Its ID in hexadecimal, if it has never started.
    pub name: String,
    pub url: String,
    pub is_learner: bool,
}

/// What a client of the store needs, as PEM.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoreCredentials {
    pub ca: String,
    certificate: String,
    key: String,
}

impl StoreCredentials {
    pub(crate) fn of(host: &Host) -> Result<Self> {
        let (certificate, key) = leaves::identity(host, leaves::STORE_CLIENT)?;
        let ca = files::read(&host.pki("store-ca.crt"))?;
        Ok(Self { ca, certificate: certificate.try_into()?, key: key.try_into()? })
    }

    /// A channel to the store member of `machine`. It connects with the first call.
    pub(crate) fn channel(&self, machine: &Machine) -> Result<Channel> {
        process::tls::install_provider();
        let tls = ClientTlsConfig::new()
            .domain_name(machine.address.to_string())
            .ca_certificate(Certificate::from_pem(&self.ca))
            .identity(Identity::from_pem(&self.certificate, &self.key));
        Ok(Endpoint::from_shared(machine.url(STORE_PORT))?
            .tls_config(tls)?
            .connect_timeout(CALL_TIMEOUT)
            .connect_lazy())
    }
}

/// A channel from a control plane to the store member of `machine`. It connects with the first call.
pub fn channel(host: &Host, machine: &Machine) -> Result<Channel> {
    StoreCredentials::of(host)?.channel(machine)
}

/// Runs a call to the store with a timeout, and reduces its error to the message.
pub async fn call<T>(call: impl Future<Output = tonic::Result<tonic::Response<T>>>) -> Result<T> {
    let response = tokio::time::timeout(CALL_TIMEOUT, call).await.context("the store does not respond")?;
    Ok(response.map_err(|status| anyhow!("{}", status.message()))?.into_inner())
}

/// The status of the member of `machine`, which needs no quorum.
pub async fn status(host: &Host, machine: &Machine) -> Result<StatusResponse> {
    let mut client = MaintenanceClient::new(channel(host, machine)?);
    call(client.status(StatusRequest {}))
        .await
        .with_context(|| format!("the store member on {}", machine.name))
}

impl Store {
    /// Connects to the first control plane, other than `except`, that serves a linearizable read.
    pub async fn connect(host: &Host, except: Option<&str>) -> Result<Self> {
        let others = host.cluster.store_members().filter(|one| Some(&*one.name) != except);
        let attempts: Vec<_> = others.map(|machine| Box::pin(Self::through(host, machine))).collect();
        ensure!(!attempts.is_empty(), "the cluster has no other control plane");
        Ok(select_ok(attempts).await.context("no store member reaches a quorum")?.0)
    }

    /// Connects to one member.
    pub async fn through(host: &Host, machine: &Machine) -> Result<Self> {
        let channel = channel(host, machine)?;
        let mut cluster = ClusterClient::new(channel.clone());
        let listed = call(cluster.member_list(MemberListRequest { linearizable: true })).await;
        Ok(Self { members: listed.with_context(|| machine.name.clone())?.members, cluster, channel })
    }

    /// The member at the address of `machine`.
    pub fn member(&self, machine: &Machine) -> Option<&Member> {
        self.members.iter().find(|member| member.peer_ur_ls.contains(&machine.url(STORE_PEER_PORT)))
    }

    /// The members that have neither the name nor the address of a host in the record.
    pub fn strays(&self, cluster: &ClusterRecord) -> Vec<StrayMember> {
        let is_recorded = |member: &Member| {
            let mut machines = cluster.store_members();
            machines.any(|machine| {
                machine.name == member.name || member.peer_ur_ls.contains(&machine.url(STORE_PEER_PORT))
            })
        };
        let stray = |member: &Member| StrayMember {
            id: member.id,
            name: if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() },
            url: member.peer_ur_ls.join(","),
            is_learner: member.is_learner,
        };
        self.members.iter().filter(|member| !is_recorded(member)).map(stray).collect()
    }

    /// Adds `machine` as a learner unless it is a member, and returns how its member must start.
    pub async fn add_learner(mut self, machine: &Machine) -> Result<StoreStart> {
        let own = machine.url(STORE_PEER_PORT);
        if self.member(machine).is_none() {
            let request = MemberAddRequest { peer_ur_ls: vec![own.clone()], is_learner: true };
            let added = call(self.cluster.member_add(request)).await;
            self.members = added.context("if a control plane is lost, `wladm node remove` it first")?.members;
        }
        let mut members = Vec::new();
        for member in &self.members {
            for url in &member.peer_ur_ls {
                // A member that has not started yet has no name.
                let other =
                    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() };
                members.push(format!("{}={url}", if *url == own { &machine.name } else { &other }));
            }
        }
        Ok(StoreStart { members, existing: true })
    }

    /// Promotes the learner of `machine` to a voter. Fails while it has not caught up.
    pub(crate) async fn promote(mut self, machine: &Machine) -> Result<()> {
        let member = self
            .member(machine)
            .context("the store has no member at this address: run `wladm store rebuild`")?;
        if member.is_learner {
            let id = member.id;
            call(self.cluster.member_promote(MemberPromoteRequest { id })).await?;
        }
        Ok(())
    }

    /// Gives the member `id` the peer URL of `machine`.
    pub async fn set_url(mut self, id: u64, machine: &Machine) -> Result<()> {
        if self.member(machine).is_none_or(|member| member.id != id) {
            let request = MemberUpdateRequest { id, peer_ur_ls: vec![machine.url(STORE_PEER_PORT)] };
            call(self.cluster.member_update(request)).await?;
        }
        Ok(())
    }

    /// The store's current revision.
    pub async fn revision(&self) -> Result<i64> {
        let status = call(MaintenanceClient::new(self.channel.clone()).status(StatusRequest {})).await?;
        Ok(status.header.context("the store's status has no header")?.revision)
    }

    /// Disarms the alarms for which `is_resolved` holds.
    pub async fn disarm(&self, is_resolved: impl Fn(&AlarmMember) -> bool) -> Result<()> {
        let mut client = MaintenanceClient::new(self.channel.clone());
        let alarms = call(client.alarm(AlarmRequest::default())).await?.alarms;
        for AlarmMember { member_id, alarm } in alarms.into_iter().filter(is_resolved) {
            let request = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
            call(client.alarm(request)).await.context("cannot disarm the store's alarm")?;
        }
        Ok(())
    }

    /// Removes the member of `machine`, if there is one. The store rejects the request if that would cost it its quorum.
    pub async fn remove(self, machine: &Machine) -> Result<()> {
        let Some(id) = self.member(machine).map(|member| member.id) else { return Ok(()) };
        self.remove_by_id(id, &machine.name).await
    }

    pub async fn remove_by_id(mut self, id: u64, name: &str) -> Result<()> {
        let removed = call(self.cluster.member_remove(MemberRemoveRequest { id })).await;
        removed.map(drop).with_context(|| format!("cannot remove the store member of {name}"))
    }
}
