//! The lab's container under Docker and cgroup v2, with the commands of docs/start/lab-container.md.

use anyhow::Result;

use crate::vm::guest::Guest;

const IMAGE: &str = concat!("windlass.local/lab:", env!("CARGO_PKG_VERSION"));
const EXAMPLE: &str = "/root/usr/share/windlass/example";
const WLCTL: &str = "/root/usr/bin/wlctl --kubeconfig /root/lab.conf";

/// The package only supplies a client and the example.
pub(in crate::vm) fn load(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.run("dpkg-deb --fsys-tarfile /root/dist/*.deb | tar -xC /root ./usr/bin/{wladm,wlctl} ./usr/share/windlass")?;
    guest.expect("docker info --format '{{.CgroupVersion}}'", "2")?;
    guest.run("docker load -i /root/lab.tar.gz; sync").map(drop)
}

pub(in crate::vm) fn start(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.run(&format!(
        "docker rm --force windlass
         docker run -d --name windlass --privileged -v windlass:/var/lib/windlass \
           -p 127.0.0.1:8080:8080 -p 127.0.0.1:5001:5001 -p 127.0.0.1:16443:16443 \
           {IMAGE} --workers 1 --node-monitor-grace-period 600 --timeout 1500"
    ))?;
    guest.run(
        "docker exec windlass sh -c 'until [ -e /dev/shm/ready ]; do sleep 1; done' || { docker logs windlass; exit 1; }",
    )?;

    guest
        .run("docker exec windlass wladm lab kubeconfig --server https://127.0.0.1:16443 >/root/lab.conf")?;
    guest.run(&format!("{WLCTL} wait node --all --for condition=Ready --timeout 500s")).map(drop)
}

pub(in crate::vm) fn start_example(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.run(&format!(
        "/root/usr/bin/wladm image build {EXAMPLE}/web --tag localhost:5001/web:1 --output /root/web.tar
         docker load -i /root/web.tar; docker push localhost:5001/web:1"
    ))?;

    // Under emulation, a probe takes longer than its default timeout.
    guest.run(&format!(
        r"sed -E 's/replicas: 3/replicas: 1/; s/( *)periodSeconds: 2/\1timeoutSeconds: 30/; s,example/web,localhost:5001/web,' \
            {EXAMPLE}/web.yaml | {WLCTL} apply -f -
          {WLCTL} get ingress web || {WLCTL} create ingress web --rule='web.localhost/*=web:80'"
    ))?;
    reach_example(guest)?;

    // The limit needs the memory controller in each cgroup from the container's down to the pod's.
    guest.expect(&format!("{WLCTL} exec deployment/web -- cat /sys/fs/cgroup/memory.max"), "67108864")
}

/// A new container with the same volume has the same cluster.
pub(in crate::vm) fn replace(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    let uid = format!("{WLCTL} get deployment web -o 'jsonpath={{.metadata.uid}}'");
    let before = guest.run(&uid)?;
    guest.expect("docker stop --time 500 windlass >/dev/null; docker wait windlass", "0")?;

    start(guests)?;
    guest.expect(&uid, &before)?;
    reach_example(guest)
}

fn reach_example(guest: &Guest) -> Result<()> {
    guest
        .poll("curl -fsS --max-time 20 http://web.localhost:8080/ | grep 'greeting: Hello from Windlass'")
        .map(drop)
}
