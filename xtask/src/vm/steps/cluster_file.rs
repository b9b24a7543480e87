//! A cluster that `wladm apply` creates through sshd, on the kernel's WireGuard, and the commands that change all hosts.

use anyhow::{Result, ensure};

use super::{WAIT, example, keeping_containers, on_all};
use crate::vm::guest::Guest;

/// Wraps the other scenarios' configuration in a cluster file.
const WRITE_FILE: &str = "cat >/root/site.yaml <<FILE
apiVersion: wladm/v1
kind: Cluster
hosts:
- {name: guest1, role: control-plane, address: 192.168.77.11}
- {name: guest2, address: 192.168.77.12}
config:
  podNetwork: wireguard
$(sed '1,2d; s/^/  /' /root/cluster.yaml)
FILE";

/// The first guest is also the workstation. The second has no package, and gets its binaries from there.
pub(in crate::vm) fn create(guests: &[Guest]) -> Result<()> {
    let control = &guests[0];
    control.run(WRITE_FILE)?;
    authorize_ssh(guests)?;
    let apply = || control.run(&format!("wladm apply -f /root/site.yaml --yes {WAIT}"));
    println!("{}", apply()?);
    let again = apply()?;
    ensure!(again.contains("Nothing to do"), "a second run printed:\n{again}");
    // Later steps build the example on each host, and only the package has it.
    guests[1]
        .run("dpkg-deb --fsys-tarfile /root/dist/*.deb | tar -xC / ./usr/share/windlass/example; sync")
        .map(drop)
}

/// Lets root on the first guest log in to all.
pub(super) fn authorize_ssh(guests: &[Guest]) -> Result<()> {
    let key = guests[0].run(&format!(
        "mkdir -p /root/.ssh; cd /root/.ssh; [ -e id_ed25519 ] || ssh-keygen -qt ed25519 -N '' -f id_ed25519
         ssh-keyscan -T 120 -t ed25519 192.168.77.1{{1..{}}} >known_hosts 2>/dev/null; cat id_ed25519.pub",
        guests.len()
    ))?;
    on_all(guests, |guest| {
        guest.run(&format!("mkdir -p /root/.ssh; echo {key} >/root/.ssh/authorized_keys; sync")).map(drop)
    })
}

/// Pod traffic passes the module's device, as `wg` reports it.
pub(in crate::vm) fn wireguard(guests: &[Guest]) -> Result<()> {
    on_all(guests, |guest| guest.run("ip -brief link show type wireguard | grep windlass-wg").map(drop))?;
    let worker = &guests[1];
    println!("{}", worker.run("wg show")?);
    worker
        .expect("wg show windlass-wg public-key", &worker.run("wg pubkey </etc/windlass/wireguard.key")?)?;
    let pod = guests[0]
        .run("wlctl get pods -l app=client --field-selector spec.nodeName=guest1 -o 'jsonpath={..podIP}'")?;
    let received =
        || Ok::<u64, anyhow::Error>(worker.run("wg show windlass-wg transfer | cut -f2")?.parse()?);
    let before = received()?;
    worker.run(&format!("busybox ping -c 1 -W 60 -s 60000 {pod}"))?;
    ensure!(received()? >= before + 60_000, "the response bypassed the tunnel");
    Ok(())
}

/// A file in the manifests directory starts a pod, which fills its volume.
pub(in crate::vm) fn fill_sized_volume(guests: &[Guest]) -> Result<()> {
    let control = &guests[0];
    control.run("install -D /root/addon.yaml /var/lib/windlass/manifests/addon.yaml; sync")?;
    control.poll("wlctl exec sized -- sh -c 'echo kept | dd of=/data/file conv=fsync'")?;
    control.run("wlctl exec sized -- sh -c 'dd if=/dev/zero of=/data/large bs=1M count=64 2>&1 | grep \"No space\"'").map(drop)
}

pub(in crate::vm) fn read_sized_volume(guests: &[Guest]) -> Result<()> {
    guests[0].poll("wlctl exec sized -- grep -x kept /data/file").map(drop)
}

/// Each agent has systemd run the command that restarts that agent.
pub(in crate::vm) fn upgrade_all(guests: &[Guest]) -> Result<()> {
    let control = &guests[0];
    control.run(
        "mkdir -p /root/next; cp /usr/bin/{windlass-*,wladm,wlctl} /root/next
         printf next | tee --append /root/next/{wladm,windlass-kubelet,windlass-proxy}",
    )?;
    keeping_containers(guests, || {
        println!("{}", control.run(&format!("wladm upgrade --all --from /root/next {WAIT}"))?);
        on_all(guests, |guest| {
            let trailers =
                "for pid in $(systemctl show --value -p MainPID windlass-{agent,kubelet,proxy}); do
                                tail -c 4 /proc/$pid/exe
                            done";
            guest.expect(trailers, &"next".repeat(3))
        })?;
        example::check(guests)
    })
}
