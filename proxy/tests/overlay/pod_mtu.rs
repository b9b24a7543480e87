//! `--pod-mtu` on a network that silently drops large packets.

use std::net::UdpSocket;
use std::time::Duration;

use windlass_proxy::pods::PodNetwork;

use super::site::{Site, nodes};
use super::{ALL, DUAL};
use crate::daemon::process::Daemon;

#[test]
fn a_limit_reaches_new_pods_and_those_that_run_and_ends_with_the_flag() {
    let mut site = Site::new("podmtu", PodNetwork::Auto, 1500);
    site.sync(&nodes(ALL, DUAL));
    site.start("p1");
    // n2 has a direct route, and n3 a tunnel.
    for node in ["n2", "n3"] {
        site.lab.ip("router", &format!("link set to-{node} mtu 1400"));
    }

    let flags = "--cluster-cidr=10.244.0.0/16,fd44::/16 --pod-mtu=1350";
    let daemons =
        ["n1", "n2", "n3"].map(|node| Daemon::start_on(&site.lab, node, &nodes(ALL, DUAL), "", flags));
    for (daemon, node) in daemons.iter().zip(ALL) {
        daemon.wait_until("the tunnel has the limit", || site.mtu(node, "windlass-vx4") == Some(1350));
    }
    site.start("p2");
    site.start("p3");
    assert_eq!(["p1", "p2", "p3"].map(|pod| site.mtu(pod, "eth0").unwrap()), [1450, 1350, 1350]);

    // A datagram that fills the old MTU teaches the pod the new one, and the next is fragmented.
    let sender = site.lab.within("p1", || UdpSocket::bind("[::]:0").unwrap());
    for pod in [2, 3] {
        let receiver =
            site.lab.within(ALL[pod - 1].replace('n', "p").as_str(), || UdpSocket::bind("[::]:9").unwrap());
        receiver.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        for (to, length) in
            [(format!("[::ffff:10.244.{pod}.2]:9"), 1422), (format!("[fd44:{pod}::2]:9"), 1402)]
        {
            daemons[0].wait_until(&format!("{length} bytes reach {to}"), || {
                sender.send_to(&vec![0; length], &to).unwrap();
                receiver.recv(&mut [0; 2000]).ok() == Some(length)
            });
        }
    }

    drop(daemons);
    site.sync(&nodes(ALL, DUAL));
    assert_eq!(site.mtu("n1", "windlass-vx4"), Some(1450));
    let routes = site.lab.output_in("n1", "ip route show proto 87; ip -6 route show proto 87");
    assert!(routes.contains("10.244.2.0/24") && !routes.contains("mtu"), "{routes}");
}
