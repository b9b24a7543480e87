//! The example application: its image, its pods, and the ways to reach it.

use anyhow::{Result, ensure};

use super::{CONTAINERS, on_all, running_pods, wait_until_healthy};
use crate::vm::guest::Guest;

const EXAMPLE: &str = "/usr/share/windlass/example";

pub(in crate::vm) fn load_image(guests: &[Guest]) -> Result<()> {
    on_all(guests, |guest| {
        guest.run(&format!("wladm image build {EXAMPLE}/web --tag example/web:1 --output /root/web.tar"))?;
        guest.run("wladm image load /root/web.tar").map(drop)
    })
}

pub(in crate::vm) fn start(guests: &[Guest]) -> Result<()> {
    let control = &guests[0];
    // Once its client runs a node has lost its not-ready taint, so the example spreads over all.
    control.run("wlctl apply -f /root/clients.yaml")?;
    control.poll(&format!("test $({} | wc -l) = {}", running_pods("client", None), guests.len()))?;
    control.run(&format!(
        "wlctl apply -f {EXAMPLE}/web.yaml; wlctl rollout status deployment/web --timeout=500s"
    ))?;
    on_all(guests, |guest| {
        let cgroups = guest.run(&format!("for pid in $({CONTAINERS}); do cat /proc/$pid/cgroup; done"))?;
        let is_scope = |line: &str| line.starts_with("0::/kubepods.slice/") && line.ends_with(".scope");
        ensure!(
            !cgroups.is_empty() && cgroups.lines().all(is_scope),
            "{}: containers are not in systemd scopes below kubepods.slice:\n{cgroups}",
            guest.name
        );
        Ok(())
    })
}

/// Every replica serves every host at both of the Service's addresses, and a pod on each node finds it by name.
pub(in crate::vm) fn check(guests: &[Guest]) -> Result<()> {
    let control = &guests[0];
    let replicas = control.poll(&format!(
        "pods=$({}); echo \"$pods\"; test $(wc -w <<<\"$pods\") = 3",
        running_pods("web", None)
    ))?;
    let addresses = control.poll(
        "wlctl get service web -o 'jsonpath={.spec.clusterIP} {.status.loadBalancer.ingress[0].ip}' | grep '[0-9] [0-9]'",
    )?;
    for guest in guests {
        for address in addresses.split_whitespace() {
            guest.poll(&format!(
                "for _ in $(seq 12); do curl -fsS --max-time 20 http://{address}/; done >/run/pages
                 grep -q 'greeting: Hello from Windlass' /run/pages
                 for pod in {}; do grep -x \"pod: $pod\" /run/pages; done",
                replicas.replace('\n', " ")
            ))?;
        }
        control.poll(&format!(
            "wlctl exec $({}) -- wget -qO- http://web.default.svc/ | grep 'greeting: Hello from Windlass'",
            running_pods("client", Some(guest))
        ))?;
        guest.expect_none("failed units", "systemctl --failed --no-legend")?;
    }
    wait_until_healthy(guests)
}

/// Every host reaches the example at the address in an Ingress's status, and gets 404 for another host name.
pub(in crate::vm) fn ingress(guests: &[Guest]) -> Result<()> {
    let control = &guests[0];
    control.run("wlctl get ingress web || wlctl create ingress web --rule='web.example/*=web:80'")?;
    let address =
        control.poll("wlctl get ingress web -o 'jsonpath={.status.loadBalancer.ingress[0].ip}' | grep .")?;
    guests.iter().try_for_each(|guest| {
        let curl = format!("curl -sS --max-time 20 http://{address}/");
        guest.poll(&format!("{curl} -H 'Host: web.example' | grep 'greeting: Hello from Windlass'"))?;
        guest.expect(&format!("{curl} -H 'Host: other.example' -o /dev/null -w '%{{http_code}}'"), "404")
    })
}
