//! The tables of both families as a function of the cluster: each change is turned into the elements
//! it means, and the difference goes to the kernel in one transaction.

use std::net::{IpAddr, SocketAddr};

use client::Key;
use ipnet::IpNet;

use crate::cluster::{Cluster, Pending};
use crate::nft::{Family, Table, Transaction};
use crate::pods::attachments::Attachment;
use crate::pods::topology::Topology;
use crate::pods::{Nodes, rules as pods};
use crate::policy;
use crate::policy::gate::{self, Gate, OpenLinks};
use crate::services::{Place, Services};

/// Everything wanted of nftables.
#[derive(Debug)]
pub struct Rules {
    services: [Services; 2],
    pods: [Table; 2],
    policy: [Table; 2],
    /// The pods and policy tables are not wanted.
    services_only: bool,
    /// Until this node's pods and the policies are known, the kernel keeps the rules of the run before.
    pods_known: bool,
    policies_known: bool,
    /// Some policy exists.
    gated: bool,
    attachments: Option<Vec<Attachment>>,
    open_links: OpenLinks,
    dns: Vec<IpAddr>,
    cluster_ranges: Vec<IpNet>,
    place: Place,
}

/// The owner of elements that belong to no object; no object has such a name.
fn special(name: &str) -> Key {
    Key::new("", name)
}

impl Rules {
    /// Tables without elements. `reserved` are addresses that this node answers itself.
    pub fn new(cluster_ranges: Vec<IpNet>, reserved: &[SocketAddr]) -> Self {
        Self {
            services: Family::ALL.map(|family| Services::new(family, reserved.to_vec())),
            pods: Family::ALL.map(pods::table),
            policy: Family::ALL.map(policy::table),
            services_only: false,
            pods_known: false,
            policies_known: false,
            gated: false,
            attachments: None,
            open_links: OpenLinks::new(),
            dns: reserved.iter().map(SocketAddr::ip).collect(),
            cluster_ranges,
            place: Place::default(),
        }
    }

    /// The services tables alone, beside another CNI plugin.
    pub(crate) fn services_only(cluster_ranges: Vec<IpNet>, reserved: &[SocketAddr]) -> Self {
        let services = Family::ALL.map(|family| Services::beside_another_cni(family, reserved.to_vec()));
        Self { services, services_only: true, ..Self::new(cluster_ranges, reserved) }
    }

    pub(crate) fn set_topology(&mut self, topology: &Topology) {
        for table in &mut self.pods {
            table.set(&special("(tunnels)"), pods::tunnels(topology, table.family()));
        }
    }

    /// Takes changes in. Returns whether every service had to be looked at.
    pub fn update(&mut self, cluster: &Cluster, pending: &Pending, nodes: &Nodes) -> bool {
        let (ranges, addresses) = (special("(pod ranges)"), special("(nodes)"));
        let place = nodes.place();
        let everything = place != self.place;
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
                table.set(&special("(dns)"), pods::cluster_dns(&self.dns, table.family()));
            }
        }
        if everything {
            self.place = place;
            for service in cluster.services.list() {
                self.update_service(cluster, &client::Object::key(&*service));
            }
        }
        for key in &pending.services {
            self.update_service(cluster, key);
        }
        if self.services_only {
            return everything;
        }
        for key in &pending.pods {
            let pod = cluster.pods.get(key);
            for table in &mut self.pods {
                let family = table.family();
                table.set(key, pod.as_ref().map(|pod| pods::host_ports(pod, family)).unwrap_or_default());
            }
        }
        if pending.policies || !self.policies_known {
            self.update_policies(cluster, &special("(policies)"));
        }
        for table in &mut self.policy {
            let gated = if self.gated { gate::arm(nodes.own_ranges(), table.family()) } else { Vec::new() };
            table.set(&special("(gate)"), gated);
        }
        everything
    }

    fn update_policies(&mut self, cluster: &Cluster, owner: &Key) {
        let observed = cluster.policies();
        // The first policy closes new links already while the cluster's pods are being listed.
        self.gated = observed.as_ref().is_none_or(|observed| !observed.policies.is_empty());
        let Some(observed) = observed else { return };
        self.policies_known = true;
        let gate = Gate::new(observed, &self.place.node, self.attachments.as_deref());
        self.open_links = gate.open_links();
        for table in &mut self.policy {
            table.set(owner, gate.render(table.family(), &self.dns));
        }
    }

    /// Takes the runtime's attachments for the next update of policies. Returns whether they changed.
    pub(crate) fn set_attachments(&mut self, attachments: Option<Vec<Attachment>>) -> bool {
        std::mem::replace(&mut self.attachments, attachments) != self.attachments
    }

    /// The links that should be open; `None` until the policies are known.
    pub(crate) fn open_links(&self) -> Option<&OpenLinks> {
        self.policies_known.then_some(&self.open_links)
    }

    /// From now on the pods table is the kernel's, with the host ports of the pods known so far.
    pub fn show_pods(&mut self) {
        self.pods_known = !self.services_only;
    }

    fn update_service(&mut self, cluster: &Cluster, key: &Key) {
        let (service, slices) = (cluster.services.get(key), cluster.slices_of(key));
        for services in &mut self.services {
            services.update(key, service.as_deref(), &slices, &self.place);
        }
    }

    fn tables(&mut self) -> impl Iterator<Item = &mut Table> {
        let pods = self.pods.iter_mut().filter(|_| self.pods_known);
        let policy = self.policy.iter_mut().filter(|_| self.policies_known);
        self.services.iter_mut().map(Services::table).chain(pods).chain(policy)
    }

    /// Full names of all tables.
    pub fn names(&mut self) -> Vec<String> {
        self.tables().map(|table| table.full_name()).collect()
    }

    /// What brings the kernel up to date, as one transaction.
    pub fn take_changes(&mut self) -> Transaction {
        let mut transaction = Transaction::default();
        self.tables().for_each(|table| table.take_changes(&mut transaction));
        transaction
    }

    /// The kernel's tables are unknown: the next commands replace them.
    pub fn distrust(&mut self) {
        self.tables().for_each(Table::distrust);
    }

    /// The whole wanted state, as `nft -f` takes it.
    pub fn text(&mut self) -> String {
        self.tables().map(|table| table.to_string()).collect()
    }
}
