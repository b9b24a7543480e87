//! The lab's hosts: their power, network and disks, and the transcript of the commands that run on them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::Result;
use windlass_tests::lab::binary;

use super::process::{Exit, Process};
use crate::site::Site;

pub(super) type Host = &'static str;

/// The names are the lab's. Any host can have any role.
pub(super) const HOSTS: [Host; 5] = ["cp1", "cp2", "cp3", "worker1", "worker2"];

/// Why a host is out of the others' reach.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outage {
    PowerCut,
    /// The workstation still reaches the host.
    Partition,
}

/// A shell command line, for a host or else the workstation.
#[derive(Clone)]
pub(super) struct Invocation {
    pub host: Option<Host>,
    pub line: String,
}

pub(super) struct Hosts<'a> {
    pub site: &'a Site,
    outages: Mutex<BTreeMap<Host, Outage>>,
    transcript: File,
    started: Instant,
}

impl<'a> Hosts<'a> {
    pub(super) fn new(site: &'a Site, transcript: &Path) -> Result<Self> {
        Ok(Self {
            site,
            outages: Mutex::default(),
            transcript: File::create(transcript)?,
            started: Instant::now(),
        })
    }

    pub(super) fn address(&self, host: Host) -> IpAddr {
        self.site.address(host)
    }

    pub(super) fn is_reachable(&self, host: Host) -> bool {
        !self.outages().contains_key(host)
    }

    /// The hosts that have power and belong to a cluster, or did.
    pub(super) fn installed(&self) -> Vec<Host> {
        Vec::from_iter(HOSTS.into_iter().filter(|host| self.has_file(host, "/etc/windlass/host.json")))
    }

    pub(super) fn has_file(&self, host: Host, path: &str) -> bool {
        self.site.shell(host, &format!("test -e {path}")).is_ok()
    }

    pub(super) fn disconnect(&self, host: Host, outage: Outage) -> Result<()> {
        self.log(&format!("{outage:?} of {host}"));
        self.outages().insert(host, outage);
        if outage == Outage::PowerCut {
            return self.site.lab().wladm(&format!("node stop {host}")).map(drop);
        }

        // Before routing, so that the pods' packets are dropped too. IPv6 needs neighbour discovery for the workstation.
        let chain = |name: &str, hook: &str, interface: &str, field: &str| {
            let admit = |address: IpAddr| {
                format!("{} {field} {address} accept; ", if address.is_ipv4() { "ip" } else { "ip6" })
            };
            let workstation = String::from_iter(self.site.network().workstation().map(admit));
            format!(
                "chain {name} {{ type filter hook {hook} priority raw; {workstation}\
                 icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept; {interface} eth0 drop; }}; "
            )
        };
        let chains = chain("in", "prerouting", "iif", "saddr") + &chain("out", "postrouting", "oif", "daddr");
        self.site.shell(host, &format!("nft 'table inet partition {{ {chains} }}'")).map(drop)
    }

    /// Ends the host's outage, if it has one.
    pub(super) fn reconnect(&self, host: Host) -> Result<()> {
        let Some(outage) = self.outages().get(host).copied() else { return Ok(()) };
        self.log(&format!("{host} returns"));
        match outage {
            Outage::Partition => drop(self.site.shell(host, "nft delete table inet partition")?),
            Outage::PowerCut => self.site.start(host)?,
        }
        self.outages().remove(host);
        Ok(())
    }

    /// Destroys the host's disk, and leaves it off.
    pub(super) fn destroy(&self, host: Host) -> Result<()> {
        self.log(&format!("{host} is destroyed"));
        self.outages().insert(host, Outage::PowerCut);
        self.site.lab().wladm(&format!("node wipe {host}")).map(drop)
    }

    pub(super) fn spawn(&self, invocation: &Invocation) -> Result<Process> {
        self.log(&format!("{}$ {}", invocation.host.unwrap_or("workstation"), invocation.line));
        Process::spawn(self.command(invocation))
    }

    pub(super) fn finish(&self, process: Process) -> Result<Exit> {
        let exit = process.finish()?;
        self.log(&format!("{}\n{}", if exit.is_success { "ok" } else { "failed" }, exit.output.trim_end()));
        Ok(exit)
    }

    pub(super) fn run(&self, invocation: &Invocation) -> Result<Exit> {
        self.finish(self.spawn(invocation)?)
    }

    /// Runs a command at a terminal, and types yes if it asks.
    pub(super) fn run_interactively(&self, invocation: &Invocation) -> Result<Exit> {
        let mut process = self.spawn_until_prompt(invocation)?;
        process.confirm();
        self.finish(process)
    }

    /// Starts a command at a terminal, and waits until it asks for confirmation or ends.
    pub(super) fn spawn_until_prompt(&self, Invocation { host, line }: &Invocation) -> Result<Process> {
        // script(1) provides the terminal. The output bypasses it, and so has no progress bars.
        let line = format!("script -qefc '{} >&3 2>&3' /dev/null 3>&1", line.replace('\'', r"'\''"));
        let mut process = self.spawn(&Invocation { host: *host, line })?;
        process.wait_for(|output| output.contains("Type yes"))?;
        Ok(process)
    }

    /// Runs a command without an entry in the transcript.
    pub(super) fn query(&self, invocation: &Invocation) -> Result<Exit> {
        Process::spawn(self.command(invocation))?.finish()
    }

    /// Runs wlctl against the host's own API server, with the host's own credentials.
    pub(super) fn wlctl(&self, host: Host, arguments: &str) -> Result<String> {
        let server = SocketAddr::new(self.address(host), 6443);
        let line = format!("wlctl --server 'https://{server}' --request-timeout 10s {arguments}");
        self.query(&Invocation { host: Some(host), line })?.checked()
    }

    pub(super) fn log(&self, text: &str) {
        let entry = format!("[{:>4}] {text}\n", self.started.elapsed().as_secs());
        (&self.transcript).write_all(entry.as_bytes()).expect("the transcript is writable");
    }

    /// Logs `text` to the terminal too.
    pub(super) fn announce(&self, text: &str) {
        println!("[{:>4}] {text}", self.started.elapsed().as_secs());
        self.log(&format!("== {text}"));
    }

    fn command(&self, invocation: &Invocation) -> Command {
        let mut command = Command::new("env");
        if let Some(host) = invocation.host {
            command.arg(binary("wladm")).args(["lab", "--name", &self.site.name, "exec", host, "--"]);
            command.args(["env", "KUBECONFIG=/etc/windlass/admin.conf"]);
        }
        command.args(["sh", "-c", &invocation.line]);
        command
    }

    fn outages(&self) -> MutexGuard<'_, BTreeMap<Host, Outage>> {
        self.outages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
