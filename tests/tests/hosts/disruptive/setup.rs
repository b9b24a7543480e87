//! Two hosts from empty to a cluster and back, with the mistakes that people make on the way.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::{Lab, binary, eventually, expect};

use crate::{ROOT, config, example_image, guards, join_command, rejected, site};

const NAME: &str = "setup";

/// One test, because its steps share a lab of their own.
#[test]
fn hosts_become_a_cluster_and_empty_again() -> Result<()> {
    let guard = Lab::empty(NAME, "--workers 1 --isolated --subnet 10.234.0.0/24")?;
    let (lab, directory) = (&guard.lab, tempfile::tempdir()?);
    preflight_names_every_problem(lab, directory.path())?;

    kill_at("cp1", "init", "Waiting for the API server")?;
    let printed = lab.wladm_on("cp1", "init")?;
    lab.set_kubeconfig(&lab.wladm_on("cp1", "kubeconfig admin --group system:masters")?)?;
    let image = example_image(directory.path())?;
    lab.wladm_on("cp1", &format!("image load {image}"))?;
    lab.kubectl(&format!("apply -f {ROOT}/deploy/example/web.yaml"))?;
    lab.kubectl("rollout status deployment/web --timeout=180s")?;
    secrets_are_encrypted_on_disk(lab)?;
    a_named_user_has_only_its_roles(lab, directory.path())?;

    let join =
        printed.lines().find_map(|line| line.trim().strip_prefix("wladm join")).context("no join command")?;
    let join = format!("join{join}");
    bad_joins_change_nothing(lab, &join)?;
    kill_at("worker1", &join, "Starting the container runtime")?;
    lab.wladm_on("worker1", &join)?;
    lab.wladm_on("worker1", "status")?;
    rejected(lab.wladm_on("worker1", "init"), &["has joined a cluster"])?;
    guards::a_worker_reaches_no_other_node(lab)?;
    guards::a_token_reaches_no_other_node(lab, &join)?;
    a_configuration_reaches_all_hosts_or_none(lab, directory.path())?;
    guards::a_running_cluster_changes_its_profile(lab, directory.path())?;

    lab.wladm_on("cp1", "node remove worker1")?;
    expect(&lab.kubectl("get nodes -o name")?, "node/cp1")?;
    lab.wladm_on("worker1", "reset --yes")?;
    reset_keeps_the_data_of_volumes(lab)?;
    guards::a_new_cluster_is_hardened(lab, directory.path(), &site::prepare(lab, directory.path())?)?;
    site::it_gets_an_address_and_a_certificate(lab, directory.path(), &image)?;
    a_store_without_its_data_founds_no_second_cluster(lab)?;
    guard.finish(site::a_worker_serves_it_without_the_api(lab))
}

fn a_store_without_its_data_founds_no_second_cluster(lab: &Lab) -> Result<()> {
    lab.wladm("exec cp1 -- mv /var/lib/windlass/store /var/lib/windlass/lost")?;
    lab.wladm("node stop cp1")?;
    lab.wladm("node start cp1")?;
    eventually("the store to fail at startup", || {
        lab.wladm("exec cp1 -- grep other.members /var/log/windlass/store.log")
    })?;
    rejected(lab.wladm_on("cp1", "status"), &["the store member"])
}

/// Runs wladm on a host, and kills it when it prints `step`.
fn kill_at(host: &str, arguments: &str, step: &str) -> Result<()> {
    let script = format!("{} {arguments} & read _; kill -9 $!; wait", binary("wladm").display());
    let mut shell = Command::new(binary("wladm"))
        .args(["lab", "--name", NAME, "exec", host, "--", "sh", "-c", &script])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(shell.stderr.take().context("no pipe")?).lines().map_while(Result::ok);
    let last = lines.find(|line| line == step || line.starts_with("wladm: "));
    // Closes its standard input.
    shell.wait()?;
    expect(&last.unwrap_or_default(), step)
}

fn ensure_untouched(lab: &Lab, host: &str) -> Result<()> {
    lab.wladm(&format!("exec {host} -- test ! -e /etc/windlass/host.json -a ! -e /etc/windlass/pki"))
        .map(drop)
}

fn preflight_names_every_problem(lab: &Lab, directory: &Path) -> Result<()> {
    let fields =
        "podRanges: [10.234.0.0/16]\nvirtualIP: 192.0.2.1\nextraFlags: {scheduler: [--no-such-flag]}";
    let pid = directory.join("pid").display().to_string();
    lab.wladm(&format!(
        "exec cp1 -- start-stop-daemon -Sbmp {pid} -a /usr/bin/env -- busybox httpd -f -p 6443"
    ))?;
    eventually("the port to be taken", || {
        ensure!(lab.wladm("exec cp1 -- ss -Htln sport = 6443")?.contains("6443"));
        Ok(())
    })?;
    let result =
        lab.wladm_on("cp1", &format!("init --name Not_A_Name --config {}", config(directory, fields)?));
    lab.wladm(&format!("exec cp1 -- start-stop-daemon -Kp {pid} --retry 60"))?;
    rejected(result, &["port 6443", "overlaps 10.234.0.0/24", "virtualIP", "--no-such-flag", "Not_A_Name"])?;
    ensure_untouched(lab, "cp1")
}

fn secrets_are_encrypted_on_disk(lab: &Lab) -> Result<()> {
    // Annotations are stored as written, so the ConfigMap shows that the search would find the Secret's.
    for kind in ["ConfigMap", "Secret"] {
        let metadata = format!("{{name: marked, annotations: {{a: marker-of-{kind}}}}}");
        lab.apply("default", &format!("{{apiVersion: v1, kind: {kind}, metadata: {metadata}}}"))?;
    }
    let found = lab.wladm("exec cp1 -- grep -rhoaE marker-of-(ConfigMap|Secret) /var/lib/windlass/store")?;
    ensure!(found.contains("ConfigMap") && !found.contains("Secret"), "{found}");
    expect(&lab.wladm("exec cp1 -- stat -c %a /var/lib/windlass/store")?, "700")
}

fn a_named_user_has_only_its_roles(lab: &Lab, directory: &Path) -> Result<()> {
    let path = directory.join("alice");
    std::fs::write(&path, lab.wladm_on("cp1", "kubeconfig alice --group developers")?)?;
    let list = || lab.kubectl(&format!("--kubeconfig {} get pods", path.display()));
    rejected(list(), &["User \"alice\" cannot list"])?;
    lab.kubectl("create rolebinding developers --clusterrole=view --group=developers")?;
    eventually("alice's role", list).map(drop)
}

fn bad_joins_change_nothing(lab: &Lab, join: &str) -> Result<()> {
    let attempt = |command: &str, expected: &str| rejected(lab.wladm_on("worker1", command), &[expected]);
    let token = join.rsplit(' ').next().context("no token")?;
    let parts: Vec<_> = token.split('.').collect();
    attempt(&join[..join.len() - 1], "incomplete")?;
    attempt(&join.replace(parts[1], "0000000000000000"), "wrong, expired or deleted")?;
    attempt(&join.replace(parts[2], &"0".repeat(64)), "does not have the CA")?;
    attempt(&join.replace(":6443", ":6442"), "cannot reach")?;
    attempt(&format!("{join} --control-plane"), "does not admit control planes")?;
    attempt(&format!("{join} --name cp1"), "has a node named cp1")?;
    // With a name that is taken, a token that is still valid changes nothing either.
    let expiring = format!("{} --name cp1", join_command(lab, "cp1", "--ttl 1s")?);
    eventually("the token to expire", || attempt(&expiring, "wrong, expired or deleted"))?;
    let revoked = join_command(lab, "cp1", "")?;
    lab.wladm_on("cp1", &format!("token delete {}", revoked.rsplit(' ').next().unwrap_or_default()))?;
    eventually("the revocation", || attempt(&format!("{revoked} --name cp1"), "wrong, expired or deleted"))?;
    ensure_untouched(lab, "worker1")
}

fn a_configuration_reaches_all_hosts_or_none(lab: &Lab, directory: &Path) -> Result<()> {
    let apply = |fields: &str| lab.wladm_on("cp1", &format!("config apply {}", config(directory, fields)?));
    rejected(apply("podRanges: [10.1.0.0/16]"), &["podRanges cannot change"])?;
    rejected(apply("extraFlags: {kubelet: [--max-pods=many]}"), &["--max-pods"])?;
    // The flag parses, but the scheduler cannot listen there.
    let failing = config(directory, "extraFlags: {scheduler: [--ops-bind-address=192.0.2.1:10259]}")?;
    let result = lab.wladm_on("cp1", &format!("config apply {failing} --timeout 15"));
    rejected(result, &["scheduler"])?;
    ensure!(
        !lab.wladm_on("cp1", "config show")?.contains("192.0.2.1"),
        "the failed configuration was stored"
    );
    apply("extraFlags: {kubelet: [--max-pods=77]}")?;
    lab.wladm_on("worker1", "config apply")?;
    eventually("both kubelets to report the new pod capacity", || {
        expect(&lab.kubectl("get nodes -o jsonpath={.items[*].status.capacity.pods}")?, "77 77")
    })?;
    expect(
        &lab.kubectl("get pods -o jsonpath={.items[*].status.containerStatuses[*].restartCount}")?,
        "0 0 0",
    )
}

fn reset_keeps_the_data_of_volumes(lab: &Lab) -> Result<()> {
    lab.apply(
        "default",
        "{apiVersion: v1, kind: Pod, metadata: {name: data}, spec: {volumes: [{name: v, hostPath: {path: /var/lib/data, \
         type: DirectoryOrCreate}}], containers: [{name: c, image: 'example/web:1', imagePullPolicy: Never, \
         command: [sleep, '31337'], volumeMounts: [{name: v, mountPath: /v, subPath: db}]}]}}",
    )?;
    lab.kubectl("wait pod/data --for=condition=Ready --timeout=180s")?;
    lab.wladm("exec cp1 -- touch /var/lib/data/db/kept")?;
    rejected(lab.wladm_on("cp1", "reset"), &["ALL OF THE CLUSTER'S STATE"])?;
    lab.wladm_on("cp1", "reset --yes")?;
    expect(&lab.wladm("exec cp1 -- ls /var/lib/data/db")?, "kept")?;
    expect(&lab.wladm("exec cp1 -- nft list tables")?, "")?;
    let processes = lab.wladm("exec cp1 -- busybox ps")?;
    ensure!(!["31337", "windlass-", "/kubelet "].iter().any(|name| processes.contains(name)), "{processes}");
    ensure_untouched(lab, "cp1")
}
