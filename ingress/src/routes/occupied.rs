//! The ports that Services and pods have on a replica's node, which the replica leaves to them if they came first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use client::{Key, ListOptions, Target};
use serde::Deserialize;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::objects::{Store, Text};
use super::publish::exposure::{self, Replica};
use super::reservations::{Reservations, Users};

/// How long a port stays free after its pod has gone, so that the pod's successor can bind it.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(15);

// The messages name no object, because every tenant's Ingresses get them as events.
const SERVICE: &str = "a LoadBalancer Service has the port";
const POD: &str = "a pod has the port as its hostPort";

#[derive(Default)]
pub(super) struct Occupancy {
    pub node: String,
    pub addresses: Vec<IpAddr>,
    /// Clients then reach the replica even if the node's own address leads elsewhere.
    pub has_load_balancer: bool,
    /// The Gateways' target ports, which no workload can have.
    pub target_ports: Option<RangeInclusive<u16>>,
    /// The value of `--reserve-ports`.
    pub reserves_ports: bool,
    pub reservations: Reservations,
    /// The pods of the node.
    pub pods: Store<Pod>,
    pub has_listed_pods: bool,
    /// The host ports of pods, each with its expiry once the pod has gone.
    pub held: BTreeMap<u16, Option<Instant>>,
    /// Whether `held` and `reservations` have what the previous run published.
    pub is_restored: bool,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(super) struct Pod {
    spec: PodSpec,
    status: PodStatus,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    host_network: bool,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct PodStatus {
    phase: Text,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
struct Container {
    ports: Vec<ContainerPort>,
    restart_policy: Text,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
struct ContainerPort {
    host_port: u16,
    #[serde(rename = "hostIP")]
    host_ip: Text,
    protocol: Text,
}

impl Occupancy {
    /// The node's pods in the API server's reduced view, which has no environment or arguments.
    pub(super) fn pod_collection(&self) -> (Target, ListOptions) {
        let target = Target {
            group: "networking.windlass.dev".into(),
            version: "v1".into(),
            resource: "peerpods".into(),
            ..Target::default()
        };
        (target, ListOptions { fields: format!("spec.nodeName={}", self.node), ..ListOptions::default() })
    }

    /// The ports that the replica must not bind, each with the reason.
    pub(super) fn ports(&mut self, cluster: &Cluster, now: Instant) -> BTreeMap<u16, &'static str> {
        self.update_held(cluster, now);
        let mut all = BTreeMap::from_iter(self.held.keys().map(|port| (*port, POD)));
        if !self.has_load_balancer {
            // The node translates these before any listener sees them, so the replica would publish a dead address.
            for (_, service) in cluster.exposed_services() {
                all.extend(service.status.ports_at(&self.addresses).map(|port| (port, SERVICE)));
            }
        }
        all.retain(|port, _| !self.is_target_port(*port));
        all
    }

    /// Reserves the ports that the replica has bound or left to a workload, and records them in `replica`.
    pub(super) fn reserve(&mut self, cluster: &Cluster, replica: &mut Replica) {
        if !self.reserves_ports {
            return;
        }
        self.restore(cluster);
        self.reservations.retain(|port| replica.bound.contains(&port) || replica.errors.contains_key(&port));

        // Without the pods, a workload that has the port would be locked out.
        let mut users = self.users(cluster);
        if self.has_listed_pods {
            let left = replica.errors.keys().filter(|port| users.contains_key(*port));
            for port in replica.bound.iter().chain(left) {
                if !self.is_target_port(*port) {
                    self.reservations.add(*port, users.get(port).into_iter().flatten().cloned());
                }
            }
        }
        self.reservations.lend(exposure::port_users_beside(cluster, &self.node));

        users.retain(|port, namespaces| {
            namespaces.retain(|namespace| self.reservations.admits(*port, namespace) == Some(true));
            !namespaces.is_empty()
        });
        replica.port_users = users;
        replica.reservations = self.reservations.to_annotation();
    }

    /// Whether neither the pods nor an earlier run say yet which ports are free.
    pub(super) fn is_unknown(&self, cluster: &Cluster) -> bool {
        !self.has_listed_pods && exposure::slice_of(cluster, &self.node).is_none()
    }

    /// When the result of [`Self::ports`] next changes with time alone.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.held.values().flatten().copied().chain(self.reservations.next_expiry()).min()
    }

    fn is_target_port(&self, port: u16) -> bool {
        self.target_ports.as_ref().is_some_and(|range| range.contains(&port))
    }

    /// Reads once what the previous run published. After a reboot, the first table may precede the list of pods.
    fn restore(&mut self, cluster: &Cluster) {
        let Some(slice) = exposure::slice_of(cluster, &self.node).filter(|_| !self.is_restored) else {
            return;
        };

        let errors = slice.bind_errors().into_iter().filter(|(_, error)| error == POD);
        self.held = errors.map(|(port, _)| (port, None)).collect();
        for (port, namespaces) in slice.reservations().into_iter().filter(|_| self.reserves_ports) {
            self.reservations.add(port, namespaces);
        }
        self.is_restored = true;
    }

    fn update_held(&mut self, cluster: &Cluster, now: Instant) {
        self.restore(cluster);
        self.reservations.expire(&self.users(cluster), now);
        self.reservations.lend(exposure::port_users_beside(cluster, &self.node));

        let is_translated = |port: &ContainerPort| {
            let is_own = |address: IpAddr| address.is_unspecified() || self.addresses.contains(&address);
            !self.has_load_balancer && (port.host_ip.is_empty() || port.host_ip.parse().is_ok_and(is_own))
        };
        let competing =
            self.host_ports(cluster).filter(|(_, spec, port)| spec.host_network || is_translated(port));
        let declared = BTreeSet::from_iter(competing.map(|(.., port)| port.host_port));
        self.held.retain(|_, expiry| now < *expiry.get_or_insert(now + SUCCESSOR_TIMEOUT));
        self.held.extend(declared.into_iter().map(|port| (port, None)));
    }

    fn users(&self, cluster: &Cluster) -> Users {
        let mut users = Users::new();
        let mut add = |key: &Key, port| _ = users.entry(port).or_default().insert(key.namespace.clone());
        self.host_ports(cluster).for_each(|(key, _, port)| add(key, port.host_port));

        let mut addresses = self.addresses.clone();
        addresses.extend(
            cluster.nodes.get(&Key::new("", &*self.node)).iter().flat_map(|node| node.body.addresses()),
        );
        for (key, service) in cluster.exposed_services() {
            service.status.ports_at(&addresses).for_each(|port| add(key, port));
            let spec = &service.body.spec;
            if spec.external_ips().any(|address| addresses.contains(&address)) {
                spec.ports.iter().filter(|port| port.is_tcp()).for_each(|port| add(key, port.port));
            }
        }
        users
    }

    /// The TCP host ports of the node's live pods, except those that the replica had first.
    fn host_ports(&self, cluster: &Cluster) -> impl Iterator<Item = (&Key, &PodSpec, &ContainerPort)> {
        let live =
            self.pods.iter().filter(|(_, pod)| !matches!(&*pod.body.status.phase, "Succeeded" | "Failed"));
        let declared = live.flat_map(|(key, pod)| {
            let spec = &pod.body.spec;
            let sidecars = spec.init_containers.iter().filter(|init| &*init.restart_policy == "Always");
            let ports = spec.containers.iter().chain(sidecars).flat_map(|container| &container.ports);
            ports
                .filter(|port| port.host_port != 0 && &*port.protocol == "TCP")
                .map(move |port| (key, spec, port))
        });

        // A port that is not reserved, as by earlier releases, is translated before the listener sees it. Only a pod
        // in the host's network cannot take it.
        let bound = exposure::slice_of(cluster, &self.node).map(|slice| slice.ports()).unwrap_or_default();
        declared.filter(move |(key, spec, port)| {
            let can_take = || !spec.host_network || bound.iter().all(|bound| bound.port != port.host_port);
            self.reservations.admits(port.host_port, &key.namespace).unwrap_or_else(can_take)
        })
    }
}

#[cfg(test)]
mod tests {
    use client::ReflectorEvent;
    use serde_json::{Value, json};

    use super::*;
    use crate::routes::cluster::Kind;
    use crate::routes::reservations::RETURN_TIMEOUT;

    fn list(mut object: Value, namespace: &str) -> ReflectorEvent {
        object["metadata"]["namespace"] = namespace.into();
        object["metadata"]["name"] = "x".into();
        ReflectorEvent::Replaced(vec![object.to_string().into()], String::new())
    }

    fn with_pod(host_network: bool, phase: &str, host_ip: &str) -> Occupancy {
        let ports = json!([{"hostPort": 80, "hostIP": host_ip, "protocol": "TCP"}, {"hostPort": 443, "protocol": "UDP"}]);
        let spec = json!({"hostNetwork": host_network, "containers": [{"ports": ports}]});
        let mut occupancy =
            Occupancy { node: "n".into(), addresses: vec![[10, 0, 0, 1].into()], ..Occupancy::default() };
        occupancy.pods.apply(&list(json!({"spec": spec, "status": {"phase": phase}}), "app"));
        occupancy
    }

    /// One pass of a replica whose table has port 80. Returns whether it binds the port, and what it reserves.
    fn announce(occupancy: &mut Occupancy, cluster: &mut Cluster, now: Instant) -> (bool, String) {
        let mut replica =
            Replica { node: "n".into(), addresses: occupancy.addresses.clone(), ..Replica::default() };
        match occupancy.ports(cluster, now).remove(&80) {
            Some(reason) => _ = replica.errors.insert(80, reason.to_owned()),
            None => replica.bound.push(80),
        }

        occupancy.reserve(cluster, &mut replica);
        for write in exposure::own_slices(cluster, &replica) {
            cluster.apply(Kind::EndpointSlice, &ReflectorEvent::Replaced(vec![write.body], String::new()));
        }
        (replica.errors.is_empty(), replica.reservations)
    }

    #[test]
    fn a_port_stays_with_whoever_had_it_first() {
        const OWN: &str = r#"{"80":[]}"#;
        const LENT: &str = r#"{"80":["app"]}"#;

        // `app` and `other` replace the pod by one of that namespace. `old` is a release that reserves nothing.
        for (history, has_load_balancer, expected) in [
            ("none app", false, (true, OWN)),
            ("none app restart", false, (true, OWN)),
            ("none app restart", true, (true, OWN)),
            ("app none app restart", false, (false, LENT)),
            ("app none minute other", false, (true, LENT)),
            ("app none minute restart app", false, (false, LENT)),
            ("app day day", false, (false, LENT)),
            ("app none day app", false, (true, OWN)),
            ("old app restart", false, (false, LENT)),
            ("old app restart", true, (true, LENT)),
            ("old restart app", false, (true, OWN)),
            ("external", false, (true, LENT)),
            ("none external", false, (true, OWN)),
        ] {
            let start = |pods| Occupancy {
                pods,
                has_load_balancer,
                has_listed_pods: true,
                reserves_ports: true,
                ..with_pod(false, "", "")
            };
            let mut occupancy = start(Store::default());
            let mut cluster = Cluster::default();
            let mut now = Instant::now();
            let mut last = (false, String::new());

            for step in history.split(' ') {
                let pod = json!({"spec": {"containers": [{"ports": [{"hostPort": 80, "protocol": "TCP"}]}]}});
                let service = json!({"spec": {"externalIPs": ["10.0.0.1"], "ports": [{"port": 80}]}});
                match step {
                    "none" => occupancy.pods = Store::default(),
                    "minute" => now += Duration::from_secs(60),
                    "day" => now += RETURN_TIMEOUT,
                    "old" => (occupancy.reserves_ports, occupancy.has_load_balancer) = (false, true),
                    "external" => _ = cluster.apply(Kind::Service, &list(service, "app")),
                    "restart" => {
                        occupancy = start(occupancy.pods);
                        // The pods may be listed before the slices.
                        occupancy.ports(&Cluster::default(), now);
                    }
                    namespace => _ = occupancy.pods.apply(&list(pod, namespace)),
                }
                last = announce(&mut occupancy, &mut cluster, now);
            }

            assert_eq!((last.0, &*last.1), expected, "{history}");
            let is_shared = expected == (true, LENT) && !history.ends_with("other");
            assert_eq!(exposure::shared_port(&cluster, 80).is_some(), is_shared, "{history}");

            let mut idle = Replica::default();
            occupancy.reserve(&cluster, &mut idle);
            assert_eq!(idle.reservations, "", "without a route");
        }
    }

    #[test]
    fn a_workload_can_move_its_port_except_from_a_replica_that_was_added_later() {
        let slices = |users: Value, added: &str| {
            let all = [("n", json!({}), "2020-01-01T00:00:00Z"), ("x", users, added)].map(
                |(node, users, created)| {
                    let metadata = json!({
                        "namespace": exposure::NAME, "name": node, "creationTimestamp": created,
                        "labels": {"kubernetes.io/service-name": exposure::NAME},
                        "annotations": {"windlass.dev/port-users": users.to_string()},
                    });
                    json!({"metadata": metadata, "endpoints": [{"nodeName": node}]}).to_string().into()
                },
            );
            ReflectorEvent::Replaced(all.into(), String::new())
        };

        for (added, is_admitted) in [("2020-01-01T00:00:02Z", true), ("2020-01-01T01:00:00Z", false)] {
            let mut cluster = Cluster::default();
            cluster.apply(Kind::EndpointSlice, &slices(json!({"80": ["app"]}), added));
            let mut occupancy =
                Occupancy { has_listed_pods: true, reserves_ports: true, ..with_pod(false, "Failed", "") };
            let mut replica = Replica { bound: vec![80], ..Replica::default() };

            occupancy.reserve(&cluster, &mut replica);
            assert_eq!(replica.reservations.contains("app"), is_admitted, "{added}");
            assert!(replica.port_users.is_empty(), "the nodes would renew each other's reservations");

            cluster.apply(Kind::EndpointSlice, &slices(json!({}), added));
            occupancy.ports(&cluster, Instant::now());
            occupancy.ports(&cluster, Instant::now() + RETURN_TIMEOUT);
            assert_eq!(occupancy.reservations.admits(80, "app"), Some(false));
        }
    }

    #[test]
    fn ports_that_the_node_translates_are_left_alone() {
        for (phase, host_ip, balancer, expected) in [
            ("Running", "", "10.0.0.1", &[(80, POD), (81, SERVICE)][..]),
            ("Running", "127.0.0.1", "10.0.0.2", &[]),
            ("Failed", "", "10.0.0.2", &[]),
        ] {
            let mut cluster = Cluster::default();
            // The load balancer has not granted port 82.
            let status = json!({"loadBalancer": {"ingress": [{"ip": balancer, "ports": [{"port": 81}]}]}});
            cluster.apply(
                Kind::Service,
                &list(json!({"spec": {"ports": [{"port": 82}]}, "status": status}), "app"),
            );
            let mut occupancy = with_pod(false, phase, host_ip);
            assert_eq!(Vec::from_iter(occupancy.ports(&cluster, Instant::now())), expected);
            occupancy = Occupancy { has_load_balancer: true, ..with_pod(false, phase, host_ip) };
            assert!(occupancy.ports(&cluster, Instant::now()).is_empty());
        }
    }

    #[test]
    fn a_host_network_port_stays_with_its_first_user_across_restarts() {
        let published = |ports: Value, errors: Value| {
            let metadata = json!({
                "labels": {"kubernetes.io/service-name": exposure::NAME},
                "annotations": {"windlass.dev/bind-errors": errors.to_string()},
            });
            let slice = json!({"metadata": metadata, "ports": ports, "endpoints": [{"nodeName": "n"}]});
            let mut cluster = Cluster::default();
            cluster.apply(Kind::EndpointSlice, &list(slice, exposure::NAME));
            cluster
        };
        let now = Instant::now();
        assert!(
            with_pod(true, "Running", "").ports(&published(json!([{"port": 80}]), json!({})), now).is_empty()
        );

        let mut running = with_pod(true, "Pending", "");
        let cluster = published(json!([]), json!(running.ports(&Cluster::default(), now)));
        running.pods = Store::default();
        let restarted = Occupancy { node: "n".into(), ..Occupancy::default() };
        for (mut occupancy, cluster) in [(running, Cluster::default()), (restarted, cluster)] {
            assert_eq!(occupancy.ports(&cluster, now), [(80, POD)].into());
            assert!(occupancy.ports(&cluster, occupancy.next_expiry().unwrap()).is_empty());
        }
    }
}
