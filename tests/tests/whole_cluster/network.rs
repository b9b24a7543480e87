//! The network between a test's hosts: its IP families, and remote sites behind routers.
//!
//! The lab's bridge is the main site, where the workstation is too. Each remote site has a router on that bridge, which
//! is a network namespace. All subnets are parts of the lab's own, so they collide with nothing on this machine.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::call;

/// The upper half of an IPv4 /24 has room for four subnets of 32 addresses.
const MAX_REMOTE_SITES: usize = 4;
/// A NAT router forwards this port, plus a host's number, to the host's sshd.
const FORWARDED_SSH: u16 = 2200;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum IpFamily {
    #[default]
    Ipv4,
    Ipv6,
    DualIpv4First,
    DualIpv6First,
}

/// Where the hosts are. One that no remote site lists is in the main site.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    pub family: IpFamily,
    pub remote_sites: Vec<RemoteSite>,
}

#[derive(Clone, Debug)]
pub(crate) struct RemoteSite {
    pub hosts: Vec<&'static str>,
    pub uplink: Uplink,
    /// The router drops larger packets without an ICMP error, and clamps the hosts' own TCP connections.
    pub mtu: Option<u16>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Uplink {
    /// Everybody has a route to the site.
    Routed,
    /// The router masquerades in each family, and lets in only SSH.
    Nat,
}

/// A [`Layout`] that exists. The routers end with it.
pub(crate) struct Network {
    lab: String,
    layout: Layout,
    bridge: String,
    /// The lab's subnet of each family, the cluster's primary family first.
    subnets: Vec<LabSubnet>,
    /// The last byte of each host's addresses in the lab.
    numbers: BTreeMap<String, Vec<u8>>,
    routers: Vec<Router>,
}

impl IpFamily {
    /// The flag of `wladm lab up`.
    pub(crate) fn lab_flag(self) -> &'static str {
        match self {
            Self::Ipv4 => "",
            Self::Ipv6 => "--ip-family ipv6",
            Self::DualIpv4First | Self::DualIpv6First => "--ip-family dual",
        }
    }

    /// A cluster configuration with ranges of these families.
    pub(crate) fn config(self) -> Value {
        let ipv4 = ("10.244.0.0/16", "10.96.0.0/16");
        let ipv6 = ("fd00:10:244::/56", "fd00:10:96::/112");
        let ranges = match self {
            Self::Ipv4 => vec![ipv4],
            Self::Ipv6 => vec![ipv6],
            Self::DualIpv4First => vec![ipv4, ipv6],
            Self::DualIpv6First => vec![ipv6, ipv4],
        };
        let (pods, services): (Vec<_>, Vec<_>) = ranges.into_iter().unzip();
        json!({ "podRanges": pods, "serviceRanges": services })
    }

    fn is_ipv4_first(self) -> bool {
        matches!(self, Self::Ipv4 | Self::DualIpv4First)
    }
}

impl RemoteSite {
    pub(crate) fn new(uplink: Uplink, hosts: &[&'static str]) -> Self {
        Self { hosts: hosts.to_vec(), uplink, mtu: None }
    }
}

impl Network {
    /// Creates the routers for the newly booted `hosts` of a lab. [`Network::attach`] then connects each host.
    pub(crate) fn create(lab: &str, hosts: &[String], layout: Layout) -> Result<Self> {
        ensure!(layout.remote_sites.len() <= MAX_REMOTE_SITES, "the lab's subnet has no room for {layout:?}");
        let mut subnets = Vec::new();
        let mut numbers = BTreeMap::new();
        for host in hosts {
            let mut addresses = lab_addresses(lab, host)?;
            addresses.sort_by_key(|address| address.is_ipv4() != layout.family.is_ipv4_first());
            numbers.insert(host.clone(), addresses.iter().copied().map(last_byte).collect());
            subnets = addresses.into_iter().map(LabSubnet).collect();
        }

        let port = port_of(lab, hosts.first().context("the lab has no host")?)?;
        let bridge = port["master"].as_str().context("the lab has no bridge")?.to_owned();
        let mut network = Self { lab: lab.to_owned(), layout, bridge, subnets, numbers, routers: Vec::new() };
        for site in network.remote_indices() {
            let router = network.create_router(site)?;
            network.routers.push(router);
        }
        Ok(network)
    }

    /// Moves a host that has just booted from the lab's bridge to its site.
    pub(crate) fn attach(&self, host: &str) -> Result<()> {
        let site = self.site_of(host);
        if site > 0 {
            let port = port_of(&self.lab, host)?;
            let port = port["ifname"].as_str().context("the port has no name")?;
            let router = &self.routers[site - 1];
            // The kernel may not yet have removed the port of the boot before.
            router.run(&format!("ip link delete {port} 2>/dev/null || true"))?;
            run(Command::new("ip").args(["link", "set", port, "netns", &router.pid()]))?;
            router.run(&format!("ip link set {port} master lan up"))?;
        }
        if !self.routers.is_empty() {
            shell(&self.lab, host, &self.host_script(host, site))?;
        }

        // The host has a new MAC address.
        self.routers.iter().try_for_each(|router| router.run("ip neighbour flush all"))?;
        run(Command::new("ip").args(["neighbour", "flush", "dev", &self.bridge])).map(drop)
    }

    /// Runs a script on the router of a remote host's site. Its interfaces are `uplink` and `lan`.
    pub(crate) fn on_router(&self, host: &str, script: &str) -> Result<()> {
        let index = self.site_of(host).checked_sub(1).context("the main site has no router")?;
        self.routers[index].run(script)
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The host's own address in the primary family.
    pub(crate) fn address(&self, host: &str) -> IpAddr {
        self.subnets[0].address(self.site_of(host), self.numbers[host][0])
    }

    /// An address of the main site in the primary family. The hosts have numbers below 100.
    pub(crate) fn main_site_address(&self, number: u8) -> IpAddr {
        self.subnets[0].address(0, number)
    }

    /// The workstation's address in each family.
    pub(crate) fn workstation(&self) -> impl Iterator<Item = IpAddr> {
        self.subnets.iter().map(|subnet| subnet.address(0, 1))
    }

    /// Where the workstation reaches the host's sshd.
    pub(crate) fn sshd(&self, host: &str) -> SocketAddr {
        match self.site_of(host) {
            site @ 1.. if self.remote(site).uplink == Uplink::Nat => {
                (self.subnets[0].router(site), FORWARDED_SSH + u16::from(self.numbers[host][0])).into()
            }
            _ => (self.address(host), 22).into(),
        }
    }

    /// The index of the host's site: 0 for the main one.
    fn site_of(&self, host: &str) -> usize {
        self.remote_indices().find(|site| self.remote(*site).hosts.contains(&host)).unwrap_or(0)
    }

    fn remote_indices(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.layout.remote_sites.len()
    }

    fn remote(&self, site: usize) -> &RemoteSite {
        &self.layout.remote_sites[site - 1]
    }

    fn create_router(&self, site: usize) -> Result<Router> {
        let router = Router::spawn()?;
        let (pid, bridge) = (router.pid(), &self.bridge);
        let mut outside =
            format!("ip link add wlr{pid} master {bridge} up type veth peer name uplink netns {pid}\n");
        if self.remote(site).uplink == Uplink::Routed {
            for subnet in &self.subnets {
                writeln!(outside, "{} dev {bridge}", subnet.route(site))?;
            }
        }
        run(Command::new("sh").args(["-ec", &outside]))?;

        let mut inside = String::from(
            "sysctl -eqw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.bridge.bridge-nf-call-iptables=0 \
                 net.bridge.bridge-nf-call-ip6tables=0 net.ipv6.conf.default.accept_dad=0 net.ipv6.conf.uplink.accept_dad=0
             ip link add lan up address 02:00:00:00:00:01 type bridge mcast_snooping 0
             ip link set uplink up\n",
        );
        for subnet in &self.subnets {
            writeln!(inside, "ip address add {} dev uplink", subnet.with_length(0, subnet.router(site)))?;
            writeln!(inside, "ip address add {} dev lan", subnet.with_length(site, subnet.address(site, 1)))?;
        }
        inside += &self.routes_from_main_site(site);
        writeln!(inside, "nft 'table inet router {{\n{}}}'", self.router_chains(site))?;
        router.run(&inside)?;
        Ok(router)
    }

    fn router_chains(&self, site: usize) -> String {
        let remote = self.remote(site);
        let mut chains = String::new();
        let mut chain = |name: &str, hook: &str, rules: &str| {
            chains += &format!("chain {name} {{ type {hook}; {rules} }}\n");
        };

        if let Some(mtu) = remote.mtu {
            // The IPv6 and TCP headers.
            let segment = mtu - 60;
            let rules = format!(
                "tcp flags syn / syn,rst tcp option maxseg size set {segment}; meta l4proto != tcp meta length > {mtu} drop;"
            );
            chain("narrow", "filter hook forward priority 0", &rules);
        }

        if remote.uplink == Uplink::Nat {
            let forward = |host: &&str| {
                let (port, target) = (self.sshd(host).port(), SocketAddr::new(self.address(host), 22));
                let family = if target.is_ipv4() { "ip" } else { "ip6" };
                format!("iifname uplink tcp dport {port} dnat {family} to {target};")
            };
            chain(
                "ssh",
                "nat hook prerouting priority -100",
                &String::from_iter(remote.hosts.iter().map(forward)),
            );
            chain("outbound", "nat hook postrouting priority 100", "oifname uplink masquerade random;");
            let rules = "ct status dnat accept; iifname uplink ct state new drop;";
            chain("inbound", "filter hook forward priority 0", rules);
        }
        chains
    }

    fn host_script(&self, host: &str, site: usize) -> String {
        let mut script =
            String::from("ip address flush dev eth0 scope global\nip neighbour flush dev eth0\n");
        for (subnet, number) in self.subnets.iter().zip(&self.numbers[host]) {
            let address = subnet.with_length(site, subnet.address(site, *number));
            let flag = if subnet.0.is_ipv6() { "nodad" } else { "" };
            script += &format!("ip address add {address} dev eth0 {flag}\n");
            script += &format!("ip route replace default via {}\n", subnet.address(site, 1));
        }
        if site == 0 {
            script += &self.routes_from_main_site(0);
        }

        // A veth passes segments that fit as one large packet, which a router would drop.
        if self.layout.remote_sites.iter().any(|remote| remote.mtu.is_some()) {
            script += "ip link set eth0 gso_max_segs 1\n";
        }
        script
    }

    /// The commands that add routes to the routed sites other than `own`.
    fn routes_from_main_site(&self, own: usize) -> String {
        let routed =
            self.remote_indices().filter(|site| *site != own && self.remote(*site).uplink == Uplink::Routed);
        routed.flat_map(|site| self.subnets.iter().map(move |subnet| subnet.route(site) + "\n")).collect()
    }
}

/// Runs a script on a lab's host.
pub(crate) fn shell(lab: &str, host: &str, script: &str) -> Result<String> {
    call("wladm", &["lab", "--name", lab, "exec", host, "--", "sh", "-ec", script], "")
}

/// The lab's IPv4 /24 or IPv6 /64, given by any address in it.
#[derive(Clone, Copy)]
struct LabSubnet(IpAddr);

impl LabSubnet {
    /// An address in a site's subnet. A remote site has room for the numbers below 31.
    fn address(self, site: usize, number: u8) -> IpAddr {
        match self.0 {
            IpAddr::V4(any) => {
                let start = if site == 0 { 0 } else { 96 + 32 * site as u32 };
                Ipv4Addr::from_bits((any.to_bits() >> 8 << 8) + start + u32::from(number)).into()
            }
            IpAddr::V6(any) => {
                let start = (site as u128) << 48;
                Ipv6Addr::from_bits((any.to_bits() >> 64 << 64) + start + u128::from(number)).into()
            }
        }
    }

    /// `address`, with the prefix length of a site's subnet.
    fn with_length(self, site: usize, address: IpAddr) -> String {
        let length = match (self.0, site) {
            (IpAddr::V4(_), 0) => 25,
            (IpAddr::V4(_), _) => 27,
            (IpAddr::V6(_), _) => 80,
        };
        format!("{address}/{length}")
    }

    /// The address of a site's router in the main site.
    fn router(self, site: usize) -> IpAddr {
        self.address(0, 1 + site as u8)
    }

    /// The command that adds a route from the main site to `site`.
    fn route(self, site: usize) -> String {
        format!(
            "ip route replace {} via {}",
            self.with_length(site, self.address(site, 0)),
            self.router(site)
        )
    }
}

/// A network namespace, held by a process that ends when its input is closed.
struct Router(Child);

impl Router {
    fn spawn() -> Result<Self> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut router = Self(command.spawn().context("cannot run unshare")?);

        // Until the line arrives, the process may still be in this machine's namespace.
        let output = router.0.stdout.as_mut().context("no pipe")?;
        output.read_exact(&mut [0]).context("cannot create a network namespace")?;
        Ok(router)
    }

    fn pid(&self) -> String {
        self.0.id().to_string()
    }

    fn run(&self, script: &str) -> Result<()> {
        run(Command::new("nsenter").args(["--net", "--target", &self.pid(), "sh", "-ec", script])).map(drop)
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        // This closes the input first.
        let _ = self.0.wait();
    }
}

/// The addresses that the lab has given to a host.
fn lab_addresses(lab: &str, host: &str) -> Result<Vec<IpAddr>> {
    let printed = shell(lab, host, "hostname --all-ip-addresses")?;
    let addresses = printed.split_whitespace().map(str::parse).collect::<Result<Vec<_>, _>>()?;
    ensure!(!addresses.is_empty(), "{host} has no address");
    Ok(addresses)
}

/// This machine's end of a host's veth, as `ip` describes it.
fn port_of(lab: &str, host: &str) -> Result<Value> {
    let links: Vec<Value> = serde_json::from_str(&run(Command::new("ip").args(["-json", "link", "show"]))?)?;
    let alias = format!("{lab}/{host}");
    links.into_iter().find(|link| link["ifalias"] == alias).with_context(|| format!("no link is {alias}"))
}

fn last_byte(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(address) => address.octets()[3],
        IpAddr::V6(address) => address.octets()[15],
    }
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
