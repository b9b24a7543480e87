//! The desired nftables state of both families as a function of the cluster: each change becomes set elements, and the
//! difference is applied in one transaction. The counterpart of kube-proxy's syncProxyRules.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use client::{Key, Object};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;

use crate::bisect::{Culprit, Suspects};
use crate::cluster::{self, Batch, Cluster, Pending, ServiceSnapshot};
use crate::firewall::Accepted;
use crate::nft::{Family, Table, Transaction};
use crate::pods::attachments::Attachment;
use crate::pods::topology::Topology;
use crate::pods::{Nodes, rules as pods};
use crate::policy::gate::{self, Gate, OpenLinks};
use crate::policy::{self, BuiltIns, PolicyCache, ingress};
use crate::problems::{Kind, Problem, Problems};
use crate::reserved::{Reserved, ReservedArgs};
use crate::services::{Claims, Draw, Exposure, LocalNode, Services};

/// The desired state of all the proxy's tables.
#[derive(Debug)]
pub struct Rules {
    services: [Services; 2],
    pods: [Table; 2],
    policy: [Table; 2],
    policy_cache: PolicyCache,
    /// Only the services tables are managed.
    services_only: bool,
    has_wireguard: bool,
    /// Until this node's pods and the policies are known, the kernel keeps the previous run's tables.
    pods_known: bool,
    policies_known: bool,
    /// Some policy exists.
    gated: bool,
    attachments: Option<Vec<Attachment>>,
    open_links: OpenLinks,
    built_ins: BuiltIns,
    cluster_ranges: Vec<IpNet>,
    local_node: LocalNode,
    reserved: Reserved,
    claims: Claims,
    pub(crate) problems: Problems,
}

/// The owner of elements that belong to no object; no object has such a name.
fn internal_owner(name: &str) -> Key {
    Key::new("", name)
}

impl Rules {
    /// Creates empty tables. `reserved` are addresses that this node serves itself.
    pub fn new(cluster_ranges: Vec<IpNet>, reserved: &[SocketAddr]) -> Self {
        Self {
            services: Family::ALL.map(|family| Services::new(family, reserved.to_vec())),
            pods: Family::ALL.map(pods::table),
            policy: Family::ALL.map(policy::table),
            policy_cache: PolicyCache::default(),
            services_only: false,
            has_wireguard: false,
            pods_known: false,
            policies_known: false,
            gated: false,
            attachments: None,
            open_links: OpenLinks::new(),
            built_ins: BuiltIns { dns: reserved.iter().map(SocketAddr::ip).collect(), ..BuiltIns::default() },
            cluster_ranges,
            local_node: LocalNode::default(),
            reserved: Reserved::default(),
            claims: Claims::default(),
            problems: Problems::default(),
        }
    }

    /// The services tables alone, beside another CNI plugin.
    pub(crate) fn services_only(cluster_ranges: Vec<IpNet>, reserved: &[SocketAddr]) -> Self {
        let services = Family::ALL.map(|family| Services::beside_another_cni(family, reserved.to_vec()));
        Self { services, services_only: true, ..Self::new(cluster_ranges, reserved) }
    }

    /// The tables of `--pod-network=wireguard`.
    pub(crate) fn wireguard(cluster_ranges: Vec<IpNet>, reserved: &[SocketAddr]) -> Self {
        let pods = Family::ALL.map(pods::wireguard_table);
        Self { pods, has_wireguard: true, ..Self::new(cluster_ranges, reserved) }
    }

    /// Sets the reserved addresses and ports. Call it before the first update.
    pub(crate) fn reserve(&mut self, flags: ReservedArgs) {
        self.reserved.flags = flags;
    }

    /// Chooses the form of the services tables, and translates cluster DNS. Call it before the first update.
    pub(crate) fn configure(&mut self, draw: Draw) {
        self.services = self.services.each_ref().map(|services| services.configured(draw));
    }

    /// The traffic that the host's firewall must accept, as of the last update.
    pub(crate) fn accepted(&self) -> Accepted {
        let Reserved { pod_ranges, api_servers, .. } = &self.reserved;
        Accepted {
            pods: pod_ranges.clone(),
            dns: self.built_ins.dns.clone(),
            api_servers: api_servers.clone(),
            has_wireguard: self.has_wireguard,
        }
    }

    pub(crate) fn set_topology(&mut self, topology: &Topology) {
        for table in &mut self.pods {
            table.set(&internal_owner("(tunnels)"), pods::tunnels(topology, table.family()));
        }
    }

    /// Renders the pending changes. Returns whether that was a full sync of all Services.
    pub fn update(&mut self, cluster: &Cluster, pending: &Pending, nodes: &Nodes) -> bool {
        self.render(cluster, pending, nodes, &mut Batch::default())
    }

    /// Renders the pending changes as [`Self::update`] does, and leaves each rendered Service and pod in `batch`.
    pub(crate) fn render(
        &mut self,
        cluster: &Cluster,
        pending: &Pending,
        nodes: &Nodes,
        batch: &mut Batch,
    ) -> bool {
        let (ranges, addresses) = (internal_owner("(pod ranges)"), internal_owner("(nodes)"));
        let local_node = nodes.local_node();
        let is_full_sync = local_node != self.local_node;
        if pending.nodes {
            for (services, table) in self.services.iter_mut().zip(&mut self.pods) {
                if self.services_only {
                    services.set_pods(
                        &ranges,
                        pods::unassigned_ranges(nodes, &self.cluster_ranges, table.family()),
                    );
                    continue;
                }
                let pods = pods::ranges(nodes, &self.cluster_ranges, table.family());
                services.set_pods(&ranges, pods.clone());
                table.set(&ranges, pods);
                table.set(&addresses, pods::nodes(nodes, table.family()));
                table.set(&internal_owner("(dns)"), pods::cluster_dns(&self.built_ins.dns, table.family()));
                if let Some(user) = self.reserved.flags.ingress_user {
                    ingress::translate_source(table, user, nodes.own_ranges());
                }
            }
        }
        let is_reserved_changed = (pending.nodes || pending.services.contains(&cluster::api_service()))
            && self.update_reserved(cluster, nodes);

        let mut services = pending.services.clone();
        if is_full_sync {
            self.local_node = local_node;
            services.extend(cluster.services.list().iter().map(|service| service.key()));
        }
        self.update_claims(cluster, services, batch);
        batch.services.iter().for_each(|(key, snapshot)| self.update_service(key, snapshot));
        if self.services_only {
            return is_full_sync;
        }

        let mut pods = pending.pods.clone();
        if is_reserved_changed {
            pods.extend(cluster.pods.list().iter().map(|pod| pod.key()));
        }
        pods.iter().for_each(|key| self.update_pod(key, batch.read_pod(cluster, key)));

        let mut has_ingress_moved = false;
        if pending.nodes || pending.services.contains(&ingress::service()) {
            let replicas = ingress::Replicas::of(&cluster.slices_of(&ingress::service()), nodes);
            has_ingress_moved = replicas != self.built_ins.ingress;
            self.built_ins.ingress = replicas;
        }
        if pending.policies || has_ingress_moved || !self.policies_known {
            self.update_policies(cluster);
        }
        for table in &mut self.policy {
            let gated = if self.gated { gate::arm(nodes.own_ranges(), table.family()) } else { Vec::new() };
            table.set(&internal_owner("(gate)"), gated);
        }
        is_full_sync
    }

    /// Recomputes the reserved addresses, and returns whether they changed.
    fn update_reserved(&mut self, cluster: &Cluster, nodes: &Nodes) -> bool {
        let api_servers = cluster.api_servers();
        let dns = self.built_ins.dns.iter().copied().map(IpNet::from);
        let pod_ranges = self.cluster_ranges.iter().chain(nodes.ranges()).copied().collect();
        let api_addresses = || api_servers.iter().map(SocketAddr::ip);
        let reserved = Reserved {
            flags: self.reserved.flags.clone(),
            service_ranges: dns.chain(cluster.service_ranges()).collect(),
            pod_ranges: IpNet::aggregate(&pod_ranges),
            control_planes: nodes
                .control_plane_addresses(&self.reserved.flags.ingress_nodes)
                .chain(api_addresses())
                .collect(),
            hosts: nodes.all_addresses().chain(api_addresses()).collect(),
            ingress: nodes.ingress_ports(&self.reserved.flags.ingress_nodes).collect(),
            local_ingress: nodes.own_ingress_ports(),
            api_servers,
        };
        let is_changed = reserved != self.reserved;
        if is_changed {
            self.reserved = reserved;
            self.claims.reconsider();
        }
        is_changed
    }

    /// Reads Services into `batch` and decides their claims, and then those of the Services whose share this changes.
    /// It ends because no Service is read twice.
    fn update_claims(&mut self, cluster: &Cluster, mut services: BTreeSet<Key>, batch: &mut Batch) {
        loop {
            for key in &services {
                self.claims.update(key, batch.read_service(cluster, key).service());
            }

            services = self.claims.decide(&self.reserved, !self.services_only);
            services.retain(|key| !batch.services.contains_key(key));
            if services.is_empty() {
                return;
            }
        }
    }

    /// The load-balancer and external addresses at which a Service is served.
    pub(crate) fn exposure(&self, service: &Key) -> Exposure {
        self.claims.exposure(service)
    }

    /// Whether a node may hold this load-balancer address without taking it from another machine of the cluster.
    pub(crate) fn may_hold(&self, address: IpAddr) -> bool {
        self.claims.is_balanced(address) && !self.reserved.hosts.contains(&address)
    }

    fn update_pod(&mut self, key: &Key, pod: Option<&Pod>) {
        let mut found = BTreeSet::new();
        let render = |pod| Family::ALL.map(|family| pods::permitted_host_ports(pod, family, &self.reserved));
        let rendered = pod.and_then(|pod| self.problems.contain(Kind::Pod, key, || render(pod)));
        found.extend(rendered.is_none().then(Problem::panicked));
        for (table, (elements, problem)) in self.pods.iter_mut().zip(rendered.unwrap_or_default()) {
            table.set(key, elements);
            found.extend(problem);
        }
        self.problems.set(Kind::Pod, key, pod, found);
    }

    fn update_policies(&mut self, cluster: &Cluster) {
        let observed = cluster.policies();
        // The first policy closes new links already while the cluster's pods are being listed.
        self.gated = observed.as_ref().is_none_or(|observed| !observed.policies.is_empty());
        let Some(observed) = observed else { return };
        self.policies_known = true;

        let gate = Gate::new(observed, &self.local_node.node, self.attachments.as_deref());
        let mut set = policy::set_in(&mut self.policy);
        if let Some(found) =
            gate.render(&self.built_ins, &mut self.policy_cache, &mut self.problems, &mut set)
        {
            self.problems.replace(Kind::NetworkPolicy, found);
        }
        self.open_links = gate.open_links(&self.policy_cache);
    }

    /// Sets the runtime's attachments for the next update of policies. Returns whether they changed.
    pub(crate) fn set_attachments(&mut self, attachments: Option<Vec<Attachment>>) -> bool {
        std::mem::replace(&mut self.attachments, attachments) != self.attachments
    }

    /// The links that should be open; `None` until the policies are known.
    pub(crate) fn open_links(&self) -> Option<&OpenLinks> {
        self.policies_known.then_some(&self.open_links)
    }

    /// Includes the pods table in transactions from now on, with the host ports of the pods known so far.
    pub fn enable_pods_table(&mut self) {
        self.pods_known = !self.services_only;
    }

    fn update_service(&mut self, key: &Key, snapshot: &ServiceSnapshot) {
        let service = snapshot.service();
        let slices = snapshot.slices();
        let exposure = self.claims.exposure(key);
        let render = |service| {
            self.services.each_ref().map(|table| table.render(service, &exposure, &slices, &self.local_node))
        };
        let cause = self.problems.quarantine_cause(Kind::Service, key);
        let rendered = service
            .filter(|_| cause.is_none())
            .and_then(|service| self.problems.contain(Kind::Service, key, || render(service)));
        let mut found = exposure.problems;
        found.extend(rendered.is_none().then(|| cause.unwrap_or_else(Problem::panicked)));
        for (services, rendered) in self.services.iter_mut().zip(rendered.unwrap_or_default()) {
            found.extend(services.install(key, rendered));
        }
        self.problems.set(Kind::Service, key, service, found);
    }

    /// A snapshot of the Services and NetworkPolicies that the tables are rendered from.
    pub(crate) fn suspects(&self, cluster: &Cluster) -> Suspects {
        let is_included = |kind, key: &Key| self.problems.quarantine_cause(kind, key).is_none();
        let mut services = cluster.services.list();
        services.sort_by_key(|service| service.metadata.creation_timestamp.clone());
        let services = services.iter().filter_map(|service| {
            let key = Some(service.key()).filter(|key| is_included(Kind::Service, key))?;
            let (exposure, slices) = (self.claims.exposure(&key), cluster.slices_of(&key));
            let render = || {
                self.services
                    .each_ref()
                    .map(|table| table.render(service, &exposure, &slices, &self.local_node))
            };
            let rendered = process::contain_object(&(Kind::Service, &key), render).ok()?;
            Some((key, rendered))
        });
        let mut observed = cluster.policies().filter(|_| self.policies_known).unwrap_or_default();
        observed.policies.retain(|policy| is_included(Kind::NetworkPolicy, &policy.key()));
        observed.policies.sort_by_key(|policy| policy.metadata.creation_timestamp.clone());
        Suspects {
            empty_tables: self.services.each_ref().map(Services::emptied),
            services: services.collect(),
            observed,
            node: self.local_node.node.clone(),
            built_ins: self.built_ins.clone(),
            attachments: self.attachments.clone(),
        }
    }

    /// Renders all tables again without the culprits. The next transaction replaces the kernel's tables.
    pub(crate) fn quarantine(
        &mut self,
        culprits: Vec<Culprit>,
        cluster: &Cluster,
        nodes: &Nodes,
        batch: &mut Batch,
    ) {
        for (kind, key, error) in culprits {
            self.problems.quarantine(kind, key, &error);
        }
        // A table never drops a chain, and the rejected rule may be in one that only a culprit needs.
        self.services = self.services.each_ref().map(Services::emptied);
        self.policy_cache.invalidate();
        let services = cluster.services.list().iter().map(|service| service.key()).collect();
        let everything = Pending { services, nodes: true, policies: true, ..Pending::default() };
        self.render(cluster, &everything, nodes, batch);
        self.invalidate();
    }

    fn tables(&mut self) -> impl Iterator<Item = &mut Table> {
        let pods = self.pods.iter_mut().filter(|_| self.pods_known);
        let policy = self.policy.iter_mut().filter(|_| self.policies_known);
        self.services.iter_mut().map(Services::table).chain(pods).chain(policy)
    }

    /// Full names of all tables.
    pub(crate) fn names(&mut self) -> Vec<String> {
        self.tables().map(|table| table.full_name()).collect()
    }

    /// Takes the pending changes as one transaction.
    pub(crate) fn take_changes(&mut self) -> Transaction {
        let mut transaction = Transaction::default();
        self.tables().for_each(|table| table.take_changes(&mut transaction));
        transaction
    }

    /// Marks the kernel's tables as unknown, so that the next transaction replaces them.
    pub(crate) fn invalidate(&mut self) {
        self.tables().for_each(Table::invalidate);
    }

    /// The whole desired ruleset, as input for `nft -f`.
    pub fn text(&mut self) -> String {
        self.tables().map(|table| table.to_string()).collect()
    }
}
