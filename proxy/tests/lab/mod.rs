//! A node in namespaces of its own: two pods wired as the CNI plugin wires them, and a neighbour that
//! plays both a client outside the cluster and the node "there". Needs root.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::socket::{Shutdown, shutdown};
use parking_lot::Mutex;
use process::{Drain, Health};
use windlass_proxy::cluster::Cluster;
use windlass_proxy::flags::Flags;
use windlass_proxy::metrics::Metrics;
use windlass_proxy::nft::NftError;
use windlass_proxy::sync::{Config, NodeNetwork};

const TIMEOUT: Duration = Duration::from_secs(2);

/// The network namespaces of one test, which are deleted when this is dropped.
pub(crate) struct Lab {
    prefix: String,
    namespaces: &'static [&'static str],
    state: tempfile::TempDir,
    listeners: Mutex<Vec<TcpListener>>,
}

fn ip(arguments: &str) {
    let output =
        Command::new("ip").args(arguments.split_whitespace()).output().expect("iproute2 is installed");
    let reason = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {arguments}: {reason} (this test needs root)");
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

impl Lab {
    /// Namespaces without links.
    pub(crate) fn unwired(name: &str, namespaces: &'static [&'static str]) -> Self {
        let prefix = format!("wlp{}{name}", std::process::id());
        let lab =
            Self { prefix, namespaces, state: tempfile::tempdir().unwrap(), listeners: Mutex::default() };
        for name in namespaces {
            ip(&format!("netns add {}", lab.name(name)));
            lab.ip(name, "link set lo up");
        }
        lab
    }

    /// Namespaces `node`, `a`, `b` (pods) and `out`.
    pub(crate) fn new(name: &str) -> Self {
        let lab = Self::unwired(name, &["node", "a", "b", "out"]);
        let (node, out) = (lab.name("node"), lab.name("out"));
        ip(&format!("-n {node} link add eth0 type veth peer name eth0 netns {out}"));
        ip(&format!("-n {node} addr add 10.0.0.1/24 dev eth0"));
        ip(&format!("-n {node} link set eth0 up"));
        ip(&format!("-n {out} addr add 10.0.0.9/24 dev eth0"));
        ip(&format!("-n {out} addr add 10.0.0.2/24 dev eth0"));
        ip(&format!("-n {out} addr add 10.244.2.7/32 dev lo"));
        ip(&format!("-n {out} link set eth0 up"));
        ip(&format!("-n {out} route add 10.244.1.0/24 via 10.0.0.1"));
        ip(&format!("-n {node} route add default via 10.0.0.9"));
        for (name, address) in [("a", "10.244.1.5"), ("b", "10.244.1.6")] {
            lab.wire(name, &format!("veth{name}"), address);
        }
        lab.within("node", windlass_proxy::sysctl::set);
        lab
    }

    /// Connects a pod's namespace to the node.
    pub(crate) fn wire(&self, pod: &str, link: &str, address: &str) {
        let (node, pod) = (self.name("node"), self.name(pod));
        ip(&format!("-n {node} link add {link} type veth peer name eth0 netns {pod}"));
        ip(&format!("-n {node} addr add 10.244.1.1/32 dev {link}"));
        ip(&format!("-n {node} link set {link} up"));
        ip(&format!("-n {node} route add {address}/32 dev {link}"));
        ip(&format!("-n {pod} addr add {address}/32 dev eth0"));
        ip(&format!("-n {pod} link set eth0 up"));
        ip(&format!("-n {pod} route add 10.244.1.1 dev eth0 scope link"));
        ip(&format!("-n {pod} route add default via 10.244.1.1"));
    }

    /// Runs `ip` in a namespace.
    pub(crate) fn ip(&self, namespace: &str, arguments: &str) {
        ip(&format!("-n {} {arguments}", self.name(namespace)));
    }

    /// Caches a CNI result as the runtime does. `pod` is `namespace/name`; the name is also its UID.
    pub(crate) fn record(&self, pod: &str, link: &str, address: &str) {
        let (namespace, name) = pod.split_once('/').unwrap();
        let entry = serde_json::json!({
            "kind": "cniCacheV1",
            "ifName": "eth0",
            "cniArgs": [["K8S_POD_NAMESPACE", namespace], ["K8S_POD_NAME", name], ["K8S_POD_UID", name]],
            "result": {"interfaces": [{"name": link}, {"name": "eth0"}], "ips": [{"address": format!("{address}/24")}]},
        });
        let results = self.state.path().join("results");
        std::fs::create_dir_all(&results).unwrap();
        std::fs::write(results.join(link), entry.to_string()).unwrap();
    }

    /// Deletes a link's cached CNI result.
    pub(crate) fn delete_record(&self, link: &str) {
        std::fs::remove_file(self.state.path().join("results").join(link)).unwrap();
    }

    /// Whether the runtime would find a CNI configuration.
    pub(crate) fn is_configured(&self) -> bool {
        self.state.path().join("net.d/10-windlass.conflist").exists()
    }

    /// Asserts that each call, from a namespace to an address, is dropped.
    #[track_caller]
    pub(crate) fn assert_dropped(&self, calls: &[(&str, &str)]) {
        let results: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> =
                calls.iter().map(|(from, to)| scope.spawn(|| self.call(from, to))).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        for (call, result) in calls.iter().zip(results) {
            assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::TimedOut), "{call:?}");
        }
    }

    /// A temporary directory that is removed with the lab.
    pub(crate) fn directory(&self) -> &Path {
        self.state.path()
    }

    /// A namespace's name on the machine.
    pub(crate) fn name(&self, namespace: &str) -> String {
        format!("{}-{namespace}", self.prefix)
    }

    /// Runs something in a namespace. What it opens stays there.
    pub(crate) fn within<R: Send>(&self, namespace: &str, work: impl FnOnce() -> R + Send) -> R {
        let path = Path::new("/run/netns").join(self.name(namespace));
        std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                let file = std::fs::File::open(path).unwrap();
                nix::sched::setns(file, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
                work()
            });
            thread.join().unwrap()
        })
    }

    /// Opens the proxy's `NodeNetwork` on the node.
    pub(crate) fn network(&self) -> NodeNetwork {
        let directory = self.directory().display();
        let flags = format!(
            "--cluster-cidr=10.244.0.0/16 --cluster-dns=10.96.0.10 --cni-conf-dir={directory}/net.d \
             --cni-state-dir={directory}/addresses --dns-state-dir={directory}"
        );
        self.network_on("node", "here", &flags)
    }

    /// Opens the `NodeNetwork` of the Node `node` in a namespace, as the daemon does with these flags.
    pub(crate) fn network_on(&self, namespace: &str, node: &str, flags: &str) -> NodeNetwork {
        // The size of the conntrack table is the whole machine's.
        let arguments = format!(
            "windlass-proxy --conntrack-max-per-core=0 --cni-cache-dir={} {flags}",
            self.directory().display()
        );
        let (flags, _) = Flags::load(arguments.split_whitespace()).unwrap();
        let config = Config::new(&flags, node.to_owned(), &Health::new(), None);
        self.within(namespace, || NodeNetwork::new(config, &Drain::new()).unwrap())
    }

    /// Runs one sync, which must succeed.
    pub(crate) fn sync(&self, network: &mut NodeNetwork, cluster: &Cluster, metrics: &Metrics) {
        self.try_sync(network, cluster, metrics).unwrap();
    }

    /// Runs one sync, which may fail.
    pub(crate) fn try_sync(
        &self,
        network: &mut NodeNetwork,
        cluster: &Cluster,
        metrics: &Metrics,
    ) -> Result<(), NftError> {
        self.within("node", || block_on(network.sync(cluster, metrics)))
    }

    /// Runs the periodic drift check once.
    pub(crate) fn verify(&self, network: &mut NodeNetwork, cluster: &Cluster, metrics: &Metrics) {
        self.within("node", || block_on(network.verify(cluster, metrics))).unwrap();
    }

    /// A listener whose `accept` fails once the lab is dropped. Servers that outlived their tests would use up the
    /// descriptors below 1024, which libnftables needs.
    pub(crate) fn listen(&self, namespace: &str, address: &str) -> TcpListener {
        let listener = self.within(namespace, || TcpListener::bind(address).unwrap());
        self.listeners.lock().push(listener.try_clone().unwrap());
        listener
    }

    /// Starts a TCP server that responds with its name and the client's address.
    pub(crate) fn serve(&self, namespace: &str, address: &str, name: &'static str) {
        let listener = self.listen(namespace, address);
        std::thread::spawn(move || {
            while let Ok((mut stream, peer)) = listener.accept() {
                let _ = write!(stream, "{name} {}", peer.ip());
            }
        });
    }

    /// Starts a UDP server that responds with its name.
    pub(crate) fn serve_udp(&self, namespace: &str, address: &str, name: &'static str) {
        let socket = self.within(namespace, || UdpSocket::bind(address).unwrap());
        std::thread::spawn(move || {
            let mut buffer = [0; 64];
            while let Ok((_, peer)) = socket.recv_from(&mut buffer) {
                let _ = socket.send_to(name.as_bytes(), peer);
            }
        });
    }

    /// A UDP client with one source port for all its datagrams.
    pub(crate) fn udp_client(&self, namespace: &str) -> UdpSocket {
        let socket = self.within(namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket
    }

    /// The name of the server that responds to a datagram.
    pub(crate) fn query_udp(&self, socket: &UdpSocket, to: &str) -> String {
        socket.send_to(b"who", to).unwrap();
        let mut buffer = [0; 64];
        let (length, _) = socket.recv_from(&mut buffer).expect(to);
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }

    /// Connects to a TCP address, and returns the server's name and the source address that it saw.
    pub(crate) fn call(&self, from: &str, to: &str) -> io::Result<(String, IpAddr)> {
        self.call_within(TIMEOUT, from, to)
    }

    /// Like [`Lab::call`], with a timeout of `limit`.
    pub(crate) fn call_within(&self, limit: Duration, from: &str, to: &str) -> io::Result<(String, IpAddr)> {
        let to: SocketAddr = to.parse().unwrap();
        self.within(from, || {
            let mut stream = TcpStream::connect_timeout(&to, limit)?;
            stream.set_read_timeout(Some(limit))?;
            let mut response = String::new();
            stream.read_to_string(&mut response)?;
            let (name, source) = response.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
            Ok((name.to_owned(), source.parse().unwrap()))
        })
    }

    /// The distinct names of the servers that respond to a number of connections, sorted.
    pub(crate) fn responders(&self, from: &str, to: &str, calls: usize) -> Vec<String> {
        let mut names: Vec<_> = (0..calls).map(|_| self.call(from, to).expect(to).0).collect();
        names.sort();
        names.dedup();
        names
    }

    /// What a shell command prints on the node.
    pub(crate) fn output(&self, command: &str) -> String {
        self.output_in("node", command)
    }

    /// What a shell command prints in a namespace.
    pub(crate) fn output_in(&self, namespace: &str, command: &str) -> String {
        self.within(namespace, || {
            let output = Command::new("sh").args(["-c", command]).output().unwrap();
            String::from_utf8_lossy(&output.stdout).into_owned()
        })
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for listener in self.listeners.get_mut() {
            let _ = shutdown(listener.as_raw_fd(), Shutdown::Both);
        }
        for name in self.namespaces {
            let _ = Command::new("ip").args(["netns", "delete", &self.name(name)]).status();
        }
    }
}
