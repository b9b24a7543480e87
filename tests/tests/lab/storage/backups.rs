//! Hooks and stops of volume backups, also of killed ones. `cargo xtask ecosystem consistency` restores databases.

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::{Lab, call, eventually, expect};
use windlass_tests::namespace::{BUSYBOX, Namespace};

/// The pre hook and the pod's shutdown wait while `/v/wait` exists, so that a backup can be killed in either.
const WORKLOAD: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata:
      labels: {app: db}
      annotations:
        pre.hook.backup.velero.io/command: '["sh", "-c", "echo -n \"pre \" >>/v/log; while [ -e /v/wait ]; do sleep 0.1; done; ! ls /v/fail >&2"]'
        pre.hook.backup.velero.io/timeout: 5m
        post.hook.backup.velero.io/command: '["sh", "-c", "echo -n \"post \" >>/v/log"]'
    spec:
      nodeSelector: {kubernetes.io/hostname: worker1}
      terminationGracePeriodSeconds: 300
      containers:
      - name: db
        IMAGE
        command: [sh, -c, "trap 'while [ -e /v/wait ]; do sleep 0.1; done; exit' TERM; sleep 3600 & wait"]
        ports: [{containerPort: 5432, hostPort: 15432}]
        volumeMounts: [{name: v, mountPath: /v}]
  volumeClaimTemplates:
  - metadata: {name: v}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;
/// Waits for the database's host port.
const RIVAL: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: rival}
spec:
  nodeSelector: {kubernetes.io/hostname: worker1}
  terminationGracePeriodSeconds: 1
  containers:
  - name: rival
    IMAGE
    command: [sleep, "3600"]
    ports: [{containerPort: 5432, hostPort: 15432}]
"#;
const BACKUP: &str = "rm -f /run/hooks.backup; exec wladm backup --volumes --output /run/hooks.backup 2>&1";
const SWITCH: &str = "configmap --namespace kube-system windlass-backup";

/// Each backup copies the volumes of the whole lab.
mod disruptive {
    use super::*;

    #[test]
    fn pods_are_paused_for_a_copy_and_resume_if_the_backup_is_killed() -> Result<()> {
        let ns = Namespace::new(Lab::open()?, "backups")?;
        ns.lab.kubectl(&format!("delete {SWITCH} --ignore-not-found"))?;
        ns.lab.apply(&ns.name, &WORKLOAD.replace("IMAGE", BUSYBOX))?;
        ns.shows("get pods -o name", "db-0")?;
        ns.shell("db-0", "touch /v/log")?;

        expect_copy(&ns, "point-in-time")?;
        ns.event("v-db-0", "BackupWarning", "consistent copies are off")?;
        expect_hooks(&ns, "")?;

        ns.shell("db-0", &format!("mkdir -p /v/{}", "d/".repeat(257)))?;
        expect_copy(&ns, "NOT SAVED: its files exceed a limit")?;
        ns.event("v-db-0", "BackupFailed", "256 levels")?;
        ns.shell("db-0", "rm -r /v/d")?;

        ns.lab.kubectl(&format!("create {SWITCH} --from-literal consistentCopies=true"))?;
        hooks(&ns)?;
        stops(&ns)?;
        ns.lab.kubectl(&format!("delete {SWITCH}")).map(drop)
    }
}

fn hooks(ns: &Namespace) -> Result<()> {
    // The pre hook writes to the volume after its staging copy was made.
    let row = expect_copy(ns, "point-in-time, with hooks")?;
    ensure!(!row.contains("staging"), "{row}");
    expect_hooks(ns, "pre post")?;

    ns.shell("db-0", "touch /v/fail")?;
    expect_copy(
        ns,
        "may be inconsistent: the pre hook of the pod volumes-backups/db-0 failed with exit code 1",
    )?;
    expect_hooks(ns, "pre post")?;
    ns.event("v-db-0", "BackupMayBeInconsistent", "/v/fail")?;

    ns.shell("db-0", "rm /v/fail; touch /v/wait")?;
    kill_backup_when(|| expect_hooks(ns, "pre"))?;
    ns.shell("db-0", "rm /v/wait")?;
    expect_hooks(ns, "post")?;

    ns.shell("db-0", "touch /v/wait")?;
    kill_backup_when(|| {
        expect_hooks(ns, "pre")?;
        ns.lab.kill("worker1", "agent")
    })?;
    expect_hooks(ns, "post")?;
    let staged = format!("exec worker1 -- find {} -path */.backup-staging/*", super::local::DIRECTORY);
    eventually("the staging copy to go", || expect(&ns.lab.wladm(&staged)?, ""))?;
    ns.shell("db-0", "rm /v/wait").map(drop)
}

fn stops(ns: &Namespace) -> Result<()> {
    let uid = || ns.kubectl("get pod db-0 -o jsonpath={.metadata.uid}");
    let first = uid()?;
    ns.kubectl("annotate pvc v-db-0 local.windlass.dev/backup=stop-pods")?;
    ns.kubectl("create poddisruptionbudget db --selector app=db --min-available 1")?;
    expect_copy(ns, "the disruption budget volumes-backups/db never allows")?;
    expect_hooks(ns, "pre post")?;
    expect(&uid()?, &first)?;

    ns.kubectl("delete poddisruptionbudget db")?;
    ns.lab.apply(&ns.name, &RIVAL.replace("IMAGE", BUSYBOX))?;
    expect_copy(ns, "point-in-time, with pods stopped")?;
    let second = uid()?;
    ensure!(second != first, "the pod was not stopped");

    ns.shell("db-0", "touch /v/wait")?;
    kill_backup_when(|| ns.shows("get pod db-0", "Terminating"))?;
    let volume = ns.kubectl("get pvc v-db-0 -o jsonpath={.spec.volumeName}")?;
    ns.lab.wladm(&format!("exec worker1 -- rm {}/{volume}/wait", super::local::DIRECTORY))?;
    eventually("the pod's replacement", || {
        ensure!(uid()? != second, "the pod is still terminating");
        Ok(())
    })?;
    expect_hooks(ns, "")?;

    expect(&ns.kubectl("get pod rival -o jsonpath={.spec.nodeName}")?, "")?;
    let placeholders = "get pods --namespace kube-system --selector windlass.dev/placeholder-for -o name";
    eventually("the placeholder to go", || expect(&ns.lab.kubectl(placeholders)?, ""))
}

fn on_control_plane(script: &str) -> Result<String> {
    call("wladm", &["lab", "exec", "cp1", "--", "sh", "-c", script], "")
}

/// Takes a backup, and checks and returns the claim's row. Another test's volume may make the command fail.
fn expect_copy(ns: &Namespace, text: &str) -> Result<String> {
    let output = on_control_plane(&format!("({BACKUP}) || true"))?;
    let row = output.lines().find(|line| line.starts_with(&format!("{}/v-db-0 ", ns.name)));
    let row = row.with_context(|| output.clone())?;
    ensure!(row.contains(text), "{text:?} is not in: {output}");
    Ok(row.to_owned())
}

/// Waits for the hooks that have run since the last call.
fn expect_hooks(ns: &Namespace, hooks: &str) -> Result<()> {
    eventually("the hooks", || expect(&ns.shell("db-0", "cat /v/log")?, hooks))?;
    ns.shell("db-0", ": >/v/log").map(drop)
}

fn kill_backup_when(wait: impl FnOnce() -> Result<()>) -> Result<()> {
    let pid = on_control_plane(&format!("({BACKUP}) >/dev/null 2>&1 & echo $!"))?;
    let waited = wait();

    // A backup whose agent was killed may have ended by itself.
    on_control_plane(&format!("kill -KILL {pid} || true"))?;
    waited
}
