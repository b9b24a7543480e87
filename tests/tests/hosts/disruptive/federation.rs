//! The guide of docs/federation/federation.md: a hub and two members, one of which is lost and returns.

use anyhow::{Context, Result, anyhow, ensure};
use windlass_tests::lab::{Lab, LabGuard, call, eventually, expect};

use crate::{ROOT, example_image};

fn create_lab(name: &str, subnet: u8) -> Result<LabGuard> {
    Lab::create(name, &format!("--workers 0 --subnet 10.{subnet}.0.0/24 --isolated --peered --timeout 400"))
}

fn pods(member: &Lab) -> Result<String> {
    member.wlctl("-n shop get pods -l app=web -o jsonpath={.items[*].metadata.name}")
}

/// Returns the pod that responds when a pod of `member` requests the Service's `clusterset.local` name.
fn responder(member: &Lab) -> Result<String> {
    let page = member
        .wlctl("-n shop exec deployment/web -- timeout 3 wget -qO- http://web.shop.svc.clusterset.local")?;
    ensure!(page.contains("Hello from Windlass") && page.contains("secret: present"), "{page}");
    Ok(page.lines().find_map(|line| line.strip_prefix("pod: ")).unwrap_or("none").to_owned())
}

fn until_response(from: &Lab, by: &Lab) -> Result<()> {
    eventually("a response of that member", || {
        let pod = responder(from).inspect_err(|error| eprintln!("no response yet: {error:#}"))?;
        ensure!(pods(by)?.contains(&pod), "{pod} responded");
        Ok(())
    })
}

#[test]
fn an_application_survives_the_loss_of_a_cluster() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let image = example_image(directory.path())?;
    let [hub, east, west] = std::thread::scope(|scope| {
        [("fed-hub", 241), ("fed-east", 242), ("fed-west", 243)]
            .map(|(name, subnet)| scope.spawn(move || create_lab(name, subnet)))
            .map(|thread| thread.join().unwrap_or_else(|_| Err(anyhow!("creating a lab panicked"))))
    });
    let guards = [hub?, east?, west?];
    let [hub, east, west] = guards.each_ref().map(|guard| &guard.lab);
    let kubeconfig = format!("--kubeconfig={}", hub.kubeconfig().display());
    for (name, member) in [("east", east), ("west", west)] {
        member.wlctl("taint node cp1 node-role.kubernetes.io/control-plane-")?;
        member.wladm(&format!("image load {image}"))?;
        let flag = format!("--member-kubeconfig={}", member.kubeconfig().display());
        call("wladm", &["federation", "join", name, &flag, &kubeconfig], "")?;
    }

    let example = format!("{ROOT}/deploy/example");
    hub.wlctl(&format!("apply -f {example}/federation/namespace.yaml"))?;
    hub.wlctl(&format!("-n shop apply -f {example}/federation/policy.yaml -f {example}/web.yaml --wait"))?;
    hub.wlctl("-n shop scale deployment/web --replicas=6")?;
    let until_placed = |expected: &[(&Lab, usize)]| {
        eventually("six ready replicas", || {
            for (member, count) in expected {
                let replicas =
                    "-n shop get deployment/web -o jsonpath={.status.readyReplicas}/{.spec.replicas}";
                expect(&member.wlctl(replicas)?, &format!("{count}/{count}"))?;
            }
            expect(&hub.wlctl("-n shop get deployment/web -o jsonpath={.status.readyReplicas}")?, "6")
        })
    };
    until_placed(&[(east, 3), (west, 3)])?;
    assert_eq!(hub.wlctl("-n shop get pods,endpointslices -o name")?, "");
    until_response(east, west).context("east to west, before the cut")?;
    until_response(west, east).context("west to east, before the cut")?;

    west.wladm("node cut cp1")?;
    until_placed(&[(east, 6)])?;
    eventually("only the survivors to respond", || (0..10).try_for_each(|_| responder(east).map(drop)))?;

    west.wladm("node heal cp1")?;
    until_placed(&[(east, 3), (west, 3)])?;
    until_response(east, west).context("east to west, after the heal")?;
    until_response(west, east).context("west to east, after the heal")?;
    eventually("a healthy federation", || call("wladm", &["federation", "status", &kubeconfig], ""))?;
    guards.iter().try_for_each(|guard| guard.finish(Ok(())))
}
