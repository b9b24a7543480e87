//! Services on a host without a default route.

use std::io::ErrorKind;

use super::OBJECTS;
use super::process::Daemon;
use crate::{service, with_servers};

const RANGES: &str =
    "kind: ServiceCIDR\nmetadata: {name: kubernetes}\nspec: {cidrs: [10.96.0.0/16, 'fd96::/112']}";

#[test]
fn a_service_range_has_a_route_only_while_the_host_has_no_other() {
    let lab = with_servers("no-default");
    lab.ip("node", "addr add fd00::1/64 dev eth0 nodad");
    lab.ip("out", "addr add fd00::9/64 dev eth0 nodad");
    lab.serve("out", "[::]:8081", "six");
    let six = service("six", "clusterIP: 'fd96::20', ports: [{port: 80}]", "far");
    let objects = [
        OBJECTS.replace("10.0.0.1}", "10.0.0.1}, {type: InternalIP, address: 'fd00::1'}"),
        service("web", "clusterIP: 10.96.0.20, ports: [{port: 80}]", "a"),
        service("none", "clusterIP: 10.96.0.21, ports: [{port: 80}]", ""),
        six.replace("IPv4", "IPv6").replace("10.244.2.7", "'fd00::9'").replace("8080", "8081"),
    ]
    .concat();
    let routed = || {
        ["ip route show 10.96.0.0/16", "ip -6 route show fd96::/112"].map(|show| !lab.output(show).is_empty())
    };

    let daemon = Daemon::start(&lab, &format!("{objects}{RANGES}"), "", "");
    daemon.wait_until("the IPv6 Service responds", || lab.call("node", "[fd96::20]:80").is_ok());
    assert_eq!(routed(), [false, true]);

    lab.ip("node", "route replace unreachable default");
    lab.ip("node", "route add default via fd00::9");
    daemon.wait_until("the routes follow the default routes", || routed() == [true, false]);
    assert_eq!(lab.call("node", "10.96.0.20:80").unwrap().1.to_string(), "10.0.0.1");
    for from in ["node", "b"] {
        assert_eq!(lab.call(from, "10.96.0.21:80").unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }
    drop(daemon);

    // This run never learns the ranges.
    drop(Daemon::start(&lab, &objects, "", ""));
    assert_eq!(routed(), [true, false]);
    lab.within("node", || windlass_proxy::cleanup::cleanup(&lab.directory().join("net.d"))).unwrap();
    assert_eq!(routed(), [false, false]);
}
