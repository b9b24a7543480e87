//! A QEMU virtual machine: its disks, its power switch and its network link.
//!
//! The network devices of two machines are linked by Unix sockets, so they reach nothing else.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;

use super::hosts::Host;
use super::link::Relay;
use crate::command::output;
use crate::dist::Architecture;

/// The tar archive in the work directory that the guests see as /dev/vdb.
pub(super) const FILES: &str = "files.tar";
const START_TIMEOUT: Duration = Duration::from_secs(120);
const MEMORY_MEBIBYTES: u32 = 3072;
const SWAP_BYTES: u64 = 256 << 20;
/// The size of /dev/vdd, which is empty.
const DATA_BYTES: u64 = 4 << 30;

/// Powered off on drop, and when this process exits.
pub(super) struct Machine {
    host: &'static Host,
    /// 1 or 2.
    number: u8,
    image: PathBuf,
    work: PathBuf,
    qemu: Mutex<Option<Child>>,
    _relay: Relay,
}

impl Machine {
    /// A machine that is off. Unless `work` has its disks already, it gets a fresh copy of `image`.
    pub(super) fn new(number: u8, host: &'static Host, image: PathBuf, work: &Path) -> Result<Self> {
        let peer = work.join(format!("guest{}.link", 3 - number));
        let relay = Relay::start(&work.join(format!("guest{number}.relay")), peer)?;
        let machine =
            Self { host, number, image, work: work.to_owned(), qemu: Mutex::default(), _relay: relay };
        let modified = |path: PathBuf| fs::metadata(path)?.modified();
        match modified(machine.file("qcow2")) {
            // The disk holds only its differences from the image.
            Ok(written) => ensure!(
                modified(machine.image.join("root.img"))? <= written,
                "the image {} was rebuilt after the last run: start again without --resume",
                host.name
            ),
            Err(_) => machine.replace_disks()?,
        }
        Ok(machine)
    }

    pub(super) fn name(&self) -> String {
        format!("guest{}", self.number)
    }

    /// The path of one of this machine's files in the work directory.
    pub(super) fn file(&self, extension: &str) -> PathBuf {
        self.work.join(self.name()).with_extension(extension)
    }

    /// Powers the machine off and discards all that it has written.
    pub(super) fn replace_disks(&self) -> Result<()> {
        self.power_off()?;
        File::create(self.file("swap"))?.set_len(SWAP_BYTES)?;
        File::create(self.file("data"))?.set_len(DATA_BYTES)?;
        let mut create = Command::new("qemu-img");
        create.args(["create", "-f", "qcow2", "-F", "raw", "-b"]).arg(self.image.join("root.img"));
        output(create.arg(self.file("qcow2"))).map(drop)
    }

    /// Call it on the main thread: QEMU is killed when the calling thread ends.
    pub(super) fn power_on(&self) -> Result<()> {
        self.power_on_at(Timestamp::now())
    }

    /// As [`Self::power_on`], with `time` in the hardware clock.
    pub(super) fn power_on_at(&self, time: Timestamp) -> Result<()> {
        let (agent, log) = (self.file("agent"), self.file("qemu.log"));
        for stale in [&agent, &self.file("link")].into_iter().filter(|path| path.exists()) {
            fs::remove_file(stale)?;
        }
        let mut qemu = self.qemu.lock().expect("no holder of the lock panics");
        let qemu = qemu
            .insert(self.command(time).stderr(File::create(&log)?).spawn().context("cannot run setpriv")?);
        let deadline = Instant::now() + START_TIMEOUT;
        while !agent.exists() {
            let is_starting = qemu.try_wait()?.is_none() && Instant::now() < deadline;
            ensure!(is_starting, "QEMU did not start: {}", fs::read_to_string(&log)?);
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Kills QEMU, which loses the guest's page cache as a power cut does.
    pub(super) fn power_off(&self) -> Result<()> {
        let Some(mut qemu) = self.qemu.lock().expect("no holder of the lock panics").take() else {
            return Ok(());
        };
        qemu.kill().and_then(|()| qemu.wait()).with_context(|| format!("cannot stop {}", self.name()))?;
        Ok(())
    }

    fn command(&self, time: Timestamp) -> Command {
        let (name, number, architecture) = (self.name(), self.number, self.host.architecture);
        let (board, emulated_cpu, console, agent_port) = match architecture {
            Architecture::Amd64 => ("pc", "qemu64", "ttyS0", ["-serial", "chardev:agent"]),
            Architecture::Arm64 => ("virt", "cortex-a57", "ttyAMA0", ["-device", "pci-serial,chardev=agent"]),
        };
        let (accelerator, cpu) =
            if architecture.is_host() && has_kvm() { ("kvm", "host") } else { ("tcg", emulated_cpu) };
        // Without periodic writeback, a power cut loses what was not synced however long ago it was written.
        let kernel_arguments = format!(
            "root=/dev/vda rw console={console} quiet mitigations=off sysctl.vm.dirty_writeback_centisecs=0 \
             systemd.default_timeout_start_sec=900 systemd.default_device_timeout_sec=900 systemd.hostname={name} {}",
            self.host.kernel_arguments.join(" ")
        );
        let link = format!(
            "dgram,id=link,local.type=unix,local.path={name}.link,remote.type=unix,remote.path={name}.relay"
        );
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", &format!("qemu-system-{}", architecture.machine())])
            .args(["-nodefaults", "-display", "none", "-m", &MEMORY_MEBIBYTES.to_string(), "-machine", board])
            .args(["-accel", accelerator, "-cpu", cpu, "-device", "virtio-rng-pci"])
            .arg("-kernel")
            .arg(self.image.join("vmlinuz"))
            .arg("-initrd")
            .arg(self.image.join("initrd.img"))
            .args(["-append", &kernel_arguments])
            .args(["-drive", &format!("file={name}.qcow2,format=qcow2,if=virtio")])
            .args(["-drive", &format!("file={FILES},format=raw,if=virtio,readonly=on")])
            .args(["-drive", &format!("file={name}.swap,format=raw,if=virtio")])
            .args(["-drive", &format!("file={name}.data,format=raw,if=virtio")])
            .args(["-rtc", &time.strftime("base=%Y-%m-%dT%H:%M:%S").to_string()])
            .args(["-netdev", &link])
            .args(["-device", &format!("virtio-net-pci,netdev=link,mac=52:54:00:00:00:0{number},romfile=")])
            .arg("-chardev")
            .arg(format!(
                "socket,id=console,path={name}.console,server=on,wait=off,logfile={name}.log,logappend=on"
            ))
            .args(["-chardev", &format!("socket,id=agent,path={name}.agent,server=on,wait=off")])
            .args(["-serial", "chardev:console"])
            .args(agent_port)
            .current_dir(&self.work)
            .stdin(Stdio::null());
        if let nodes @ 2.. = self.host.numa_nodes {
            command.args(["-smp", &format!("{},sockets={nodes},cores=2,threads=1", 2 * nodes)]);
            for node in 0..nodes {
                let (size, cpu) = (MEMORY_MEBIBYTES / nodes, 2 * node);
                command.args(["-object", &format!("memory-backend-ram,id=ram{node},size={size}M")]);
                command
                    .args(["-numa", &format!("node,nodeid={node},cpus={cpu}-{},memdev=ram{node}", cpu + 1)]);
            }
        }
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Err(error) = self.power_off() {
            eprintln!("{error:#}");
        }
    }
}

/// Whether KVM works. Some virtual machines have a /dev/kvm without the CPU extensions, and a guest on it hangs.
fn has_kvm() -> bool {
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    cpu.split_whitespace().any(|flag| flag == "vmx" || flag == "svm")
        && File::options().read(true).write(true).open("/dev/kvm").is_ok()
}
