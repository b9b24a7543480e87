//! Empty hosts that run sshd, and the workstation that reaches them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};
use windlass_tests::lab::{Lab, LabGuard, binary, call, eventually, expect};

use crate::network::{self, IpFamily, Layout, Network};

/// The directory of Debian's unpacked openssh-server and sudo.
const PACKAGES: &str = "WINDLASS_TEST_SSHD";
const COMPONENTS: [&str; 7] =
    ["store", "apiserver", "scheduler", "controller-manager", "kubelet", "proxy", "ingress"];

pub(crate) struct Site {
    /// The lab's name.
    pub name: String,
    guard: LabGuard,
    /// Dropped after `guard`, which may save the state of hosts behind its routers.
    network: Network,
    /// The workstation's files. The hosts see them too.
    directory: tempfile::TempDir,
    /// The cluster file, which [`Site::apply`] writes.
    pub file: Value,
    /// The password that [`Site::apply`] offers to sudo.
    pub sudo_password: Option<&'static str>,
}

impl Site {
    /// Boots the hosts, and lists them in the file. Control planes are reached as root, workers through sudo.
    pub(crate) fn boot(control_planes: u8, workers: u8) -> Result<Self> {
        Self::boot_in(Layout::default(), control_planes, workers)
    }

    /// Boots the hosts in the sites and IP families of `layout`.
    pub(crate) fn boot_in(layout: Layout, control_planes: u8, workers: u8) -> Result<Self> {
        Self::boot_as("apply", "10.230.2.0/24", layout, control_planes, workers)
    }

    /// Boots the hosts in a lab of this name and subnet.
    pub(crate) fn boot_as(
        name: &str,
        subnet: &str,
        layout: Layout,
        control_planes: u8,
        workers: u8,
    ) -> Result<Self> {
        let family = layout.family;
        let size = format!("--control-planes {control_planes} --workers {workers}");
        let guard = Lab::empty(name, &format!("--isolated --subnet {subnet} {size} {}", family.lab_flag()))?;
        let numbered = |prefix, count| (1..=count).map(move |number| format!("{prefix}{number}"));
        let names = Vec::from_iter(numbered("cp", control_planes).chain(numbered("worker", workers)));

        let mut site = Self {
            name: name.to_owned(),
            network: Network::create(name, &names, layout)?,
            guard,
            directory: tempfile::tempdir()?,
            file: Value::Null,
            sudo_password: None,
        };
        let [key, host_key, known_hosts] = ["key", "host-key", "known_hosts"].map(|name| site.path(name));
        for key in [&key, &host_key] {
            ensure!(
                Command::new("ssh-keygen").args(["-qt", "ed25519", "-N", "", "-f", key]).status()?.success()
            );
        }
        fs::write(&known_hosts, format!("* {}", fs::read_to_string(format!("{host_key}.pub"))?))?;
        let config = format!("IdentityFile {key}\nIdentityAgent none\nUserKnownHostsFile {known_hosts}\n");
        fs::write(site.path("ssh_config"), config)?;

        let mut hosts = Vec::new();
        for name in names {
            site.connect(&name)?;
            let (role, user) =
                if name.starts_with("cp") { ("control-plane", "root") } else { ("worker", "deployer") };
            let ssh = match site.network.sshd(&name) {
                sshd if sshd.port() == 22 => format!("{user}@{}", sshd.ip()),
                forwarded => format!("ssh://{user}@{forwarded}"),
            };
            hosts.push(json!({ "name": name, "role": role, "ssh": ssh }));
        }
        site.file = json!({ "apiVersion": "wladm/v1", "kind": "Cluster", "hosts": hosts });
        // wladm chooses the ranges of a single family by itself.
        if matches!(family, IpFamily::DualIpv4First | IpFamily::DualIpv6First) {
            site.file["config"] = family.config();
        }
        Ok(site)
    }

    /// Boots a host that is off, in its site and with sshd.
    pub(crate) fn start(&self, host: &str) -> Result<()> {
        self.lab().wladm(&format!("node start {host}"))?;
        self.connect(host)
    }

    /// Puts a host that has just booted into its site, and starts sshd. The mount and the users exist only in that host.
    fn connect(&self, host: &str) -> Result<()> {
        self.network.attach(host)?;

        let packages = std::env::var(PACKAGES).context("run ./deploy/test or `cargo xtask whole-cluster`")?;
        let (key, host_key) = (self.path("key.pub"), self.path("host-key"));
        // An ordinary user may have unpacked the packages. OpenSSH 10 needs its helpers in /usr/lib/openssh, and
        // sshd rejects a root account that this machine has locked. Root's .bashrc would run at each login.
        let script = format!(
            "umask 022
             cp -R '{packages}/usr' /run/packages; chmod -R a+rX /run/packages; chmod u+s /run/packages/bin/sudo
             mount -t overlay overlay -o lowerdir=/run/packages:/usr /usr
             for user in sshd deployer; do id $user || useradd --system --user-group $user; done
             install -d -m 700 -o deployer /var/lib/deployer
             usermod --home /var/lib/deployer --password '*' deployer
             usermod --password '*' root
             rm -f /etc/hosts.deny
             [ ! -e /root/.bashrc ] || mount --bind /dev/null /root/.bashrc
             cp '{packages}/etc/pam.d/sudo' /etc/pam.d
             echo 'deployer ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers
             install -D -m 644 {key} /run/sshd/keys
             /usr/sbin/sshd -f /dev/null -h {host_key} -E /var/log/sshd.log -o AuthorizedKeysFile=/run/sshd/keys \
                 -o PasswordAuthentication=no"
        );
        self.shell(host, &script)?;
        eventually("sshd", || Ok(std::net::TcpStream::connect(self.network.sshd(host))?)).map(drop)
    }

    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    pub(crate) fn lab(&self) -> &Lab {
        &self.guard.lab
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    pub(crate) fn address(&self, host: &str) -> IpAddr {
        self.network.address(host)
    }

    pub(crate) fn shell(&self, host: &str, script: &str) -> Result<String> {
        network::shell(&self.name, host, script)
    }

    /// The names of the hosts in the file.
    pub(crate) fn hosts(&self) -> Vec<String> {
        let hosts = self.file["hosts"].as_array().into_iter().flatten();
        hosts.filter_map(|host| Some(host["name"].as_str()?.to_owned())).collect()
    }

    /// Fails unless there is a Ready node for each host in the file.
    pub(crate) fn ensure_ready(&self) -> Result<()> {
        let query = r#"get nodes -o jsonpath={.items[*].status.conditions[?(@.type=="Ready")].status}"#;
        expect(&self.lab().kubectl(query)?, &vec!["True"; self.hosts().len()].join(" "))
    }

    /// The entry of a host in the file.
    pub(crate) fn host(&mut self, name: &str) -> &mut Value {
        let mut hosts = self.file["hosts"].as_array_mut().into_iter().flatten();
        hosts.find(|host| host["name"] == name).expect("the file has the host")
    }

    /// Runs `wladm apply`, and returns its standard output.
    pub(crate) fn apply(&self, flags: &str) -> Result<String> {
        let line = self.apply_arguments(&self.file, flags)?;
        let arguments = line.split_whitespace().chain(self.sudo_password.map(|_| "--sudo-password-stdin"));
        call("wladm", &Vec::from_iter(arguments), self.sudo_password.unwrap_or_default())
    }

    /// Runs `wladm apply`, and kills it and its ssh processes when it prints `step`.
    pub(crate) fn kill_apply_at(&self, step: &str) -> Result<()> {
        let mut command = Command::new(binary("wladm"));
        command.args(self.apply_arguments(&self.file, "--yes")?.split_whitespace());
        kill_at(&mut command, step)
    }

    /// Runs wladm on a host, and kills it when it prints `step`.
    pub(crate) fn kill_wladm_at(&self, host: &str, arguments: &str, step: &str) -> Result<()> {
        let mut command = Command::new(binary("wladm"));
        command
            .args(["lab", "--name", &self.name, "exec", host, "--"])
            .arg(binary("wladm"))
            .args(arguments.split(' '));
        kill_at(&mut command, step)
    }

    /// Makes a release that differs in its wladm and kubelet, which exits on the host `fails_on`. Returns its directory.
    pub(crate) fn release(&self, name: &str, fails_on: Option<&str>) -> Result<String> {
        let directory = self.directory.path().join(name);
        fs::create_dir(&directory)?;
        for component in
            COMPONENTS.iter().filter(|one| **one != "kubelet").map(|one| format!("windlass-{one}"))
        {
            symlink(binary(&component), directory.join(component))?;
        }
        fs::copy(binary("wladm"), directory.join("wladm"))?;
        fs::File::options().append(true).open(directory.join("wladm"))?.write_all(name.as_bytes())?;
        let (kubelet, real) = (directory.join("windlass-kubelet"), binary("windlass-kubelet"));
        let failure =
            fails_on.map(|host| format!("case $* in *override={host}*) exit 1; esac")).unwrap_or_default();
        fs::write(
            &kubelet,
            format!("#!/bin/sh\n# release {name}\n{failure}\nexec {} \"$@\"\n", real.display()),
        )?;
        fs::set_permissions(kubelet, fs::Permissions::from_mode(0o755))?;
        Ok(self.path(name))
    }

    /// The [`Site::release`] that each of `hosts` runs its kubelet from; `first` for the binaries as they were built.
    pub(crate) fn releases(&self, hosts: &str) -> Result<String> {
        let script = "head -c 99 $(grep -o '/[^\"]*/windlass-kubelet' /run/windlass/services.json) |
                      grep -aoP '^# release \\K.*' || echo first";
        Ok(hosts.split(' ').map(|host| self.shell(host, script)).collect::<Result<Vec<_>>>()?.join(" "))
    }

    /// Runs the stages in turn, and prints how long each took.
    pub(crate) fn run(mut self, stages: &[Stage]) -> Result<()> {
        for (name, stage) in stages {
            let started = Instant::now();
            stage(&mut self).context(*name)?;
            println!("{name}: {:.0?}", started.elapsed());
        }
        self.finish(Ok(()))
    }

    /// Returns the test's result. After a failure, the lab's state is saved.
    pub(crate) fn finish(&self, result: Result<()>) -> Result<()> {
        self.guard.finish(result)
    }

    /// Writes `contents` as the cluster file, and returns the arguments of wladm that apply it.
    pub(crate) fn apply_arguments(&self, contents: &Value, flags: &str) -> Result<String> {
        let (file, ssh) = (self.path("cluster.yaml"), self.path("ssh_config"));
        fs::write(&file, serde_yaml::to_string(contents)?)?;
        Ok(format!(
            "apply -f {file} --ssh-config {ssh} --kubeconfig {} {flags}",
            self.lab().kubeconfig().display()
        ))
    }
}

/// A named part of a test.
pub(crate) type Stage = (&'static str, fn(&mut Site) -> Result<()>);

fn kill_at(command: &mut Command, step: &str) -> Result<()> {
    let mut child = command.process_group(0).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let (stderr, mut printed) = (BufReader::new(child.stderr.take().context("no pipe")?), Vec::new());
    let mut lines = stderr.lines().map_while(Result::ok).inspect(|line| printed.push(line.clone()));
    let was_reached = lines.any(|line| line.contains(step));
    killpg(Pid::from_raw(child.id().try_into()?), Signal::SIGKILL)?;
    child.wait()?;
    ensure!(was_reached, "the command ended before {step:?}:\n{}", printed.join("\n"));
    Ok(())
}
