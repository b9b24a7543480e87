//! Two tenants share a lab with a memory cap. One sends extreme objects; the other must not notice.

mod generated;
mod samples;
mod tenant;

mod disruptive {
    use std::path::Path;

    use anyhow::{Context, Result, bail, ensure};
    use windlass_tests::lab::{Lab, call};

    use super::tenant::Tenant;
    use super::{generated, samples};

    const LAB: &str = "tenants";
    /// The memory limit of the whole lab: both nodes' unoptimized components, their runtimes and pods.
    const MEMORY_CAP: u64 = 2 << 30;
    const COMPONENTS: [(&str, &[&str]); 2] = [
        (
            "cp1",
            &[
                "store",
                "apiserver",
                "scheduler",
                "controller-manager",
                "ingress-controller",
                "ingress",
                "agent",
                "kubelet",
                "proxy",
            ],
        ),
        ("worker1", &["agent", "kubelet", "proxy"]),
    ];

    #[test]
    fn one_tenant_stops_neither_a_component_nor_the_rollouts_of_another() -> Result<()> {
        let guard = Lab::create(
            LAB,
            "--isolated --workers 1 --subnet 10.239.0.0/24 --node-monitor-grace-period 120",
        )?;
        let lab = &guard.lab;
        load_image(lab)?;
        cap_memory()?;
        let (tenant, pids) = (Tenant::new(lab)?, pids(lab)?);
        lab.namespace("other")?;
        lab.kubectl(
            "-n other create deployment web --image=busybox:1 --replicas=2 -- sh -c sleep${IFS}3600",
        )?;
        lab.kubectl(r#"-n other patch deployment web -p {"spec":{"template":{"spec":{"terminationGracePeriodSeconds":0}}}}"#)?;

        let (sent, rollouts) = std::thread::scope(|scope| {
            let sender = scope.spawn(|| samples::send(lab, &tenant).and_then(|()| generated::send(&tenant)));
            let (mut rollouts, mut is_last) = (0, false);
            while !is_last {
                is_last = sender.is_finished();
                rollouts += 1;
                lab.kubectl(&format!("-n other set env deployment/web ROLLOUT={rollouts}"))?;
                lab.kubectl("-n other rollout status deployment/web --timeout=180s")?;
            }
            anyhow::Ok((sender.join().expect("the sender does not panic"), rollouts))
        })?;

        println!("{rollouts} rollouts finished");
        for ((component, before), (_, now)) in pids.iter().zip(self::pids(lab)?) {
            ensure!(*before == now, "{component} restarted; the first tenant's result: {sent:?}");
            let status = std::fs::read_to_string(format!("/proc/{now}/status"))?;
            println!(
                "{component}: {}",
                status.lines().find(|line| line.starts_with("VmHWM")).unwrap_or_default()
            );
        }
        sent?;
        for (node, _) in COMPONENTS {
            let logs = lab.wladm(&format!("exec {node} -- grep -r -a . /var/log/windlass"))?;
            ensure!(logs.contains("kubelet.log:"), "the logs of {node} were not read");
            if let Some(at) = logs.find("panicked") {
                bail!("a panic was contained, but there should be none: {:.2000}", &logs[at..]);
            }
        }
        guard.finish(Ok(()))
    }

    fn load_image(lab: &Lab) -> Result<()> {
        let (source, directory) =
            (concat!(env!("CARGO_MANIFEST_DIR"), "/images/busybox"), tempfile::tempdir()?);
        let archive = directory.path().join("image.tar").display().to_string();
        call("wladm", &["image", "build", source, "-t", "docker.io/library/busybox:1", "-o", &archive], "")?;
        lab.wladm(&format!("image load {archive}")).map(drop)
    }

    fn cap_memory() -> Result<()> {
        let files = [
            format!("/sys/fs/cgroup/memory/windlass/{LAB}/memory.limit_in_bytes"),
            format!("/sys/fs/cgroup/windlass/{LAB}/memory.max"),
        ];
        let file =
            files.iter().find(|file| Path::new(file).exists()).context("the lab has no memory cgroup")?;
        Ok(std::fs::write(file, MEMORY_CAP.to_string())?)
    }

    fn pids(lab: &Lab) -> Result<Vec<(String, String)>> {
        let all = COMPONENTS
            .iter()
            .flat_map(|(node, services)| services.iter().map(move |service| (node, service)));
        all.map(|(node, service)| Ok((format!("{service} on {node}"), lab.pid(node, service)?))).collect()
    }
}
