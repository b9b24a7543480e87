//! A host's containerd behind a proxy, among leftovers, edits by hand, new runtimes and its own upgrade.

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::{Lab, eventually, expect};

use crate::{config, example_image, rejected};

const LEFTOVER: &str = r#"{"cniVersion": "0.3.1", "name": "other", "plugins": [{"type": "absent"}]}"#;
/// A second interface with a routing table of its own, on which an HTTP proxy and a registry listen. The registry's
/// second port requires a client certificate.
const SIDE_NETWORK: &str = r#"
ip link add side type veth peer side-peer; ip link set side-peer up; ip link set side up
ip address add 198.51.100.1/24 dev side
ip route add default via 198.51.100.254 table 100; ip rule add from 198.51.100.1 table 100
cd /var/lib
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=registry \
    -addext subjectAltName=IP:198.51.100.1 -keyout tls.key -out tls.crt
registry='version: 0.1, storage: {filesystem: {rootdirectory: /var/lib/registry}}'
echo "{$registry, http: {addr: '198.51.100.1:5000'}}" >registry.yaml
echo "{$registry, http: {addr: '198.51.100.1:5001', tls: {certificate: tls.crt, key: tls.key, clientcas: [tls.crt]}}}" >tls.yaml
printf 'Listen 198.51.100.1\nPort 3128\nBasicAuth user secret\nLogFile "/var/lib/proxy.log"\n' >proxy.conf
setsid -f docker-registry serve registry.yaml >/dev/null 2>&1
setsid -f docker-registry serve tls.yaml >/dev/null 2>&1
setsid -f tinyproxy -d -c proxy.conf >/dev/null 2>&1
"#;
const BEHIND_PROXY: &str = "proxy: {http: 'http://user:secret@198.51.100.1:3128'}
containerd:
  runtimes: {copying: {type: io.containerd.runc.v2}}
  settings: plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.copying.snapshotter = 'native'
registries:
  registry.invalid: {mirrors: ['http://198.51.100.1:5000']}
  secure.invalid: {mirrors: ['https://198.51.100.1:5001/v2/project']}
  '198.51.100.1:5000': {plainHTTP: true}
  '198.51.100.1:5001': {caFile: /var/lib/tls.crt, certFile: /var/lib/tls.crt, keyFile: /var/lib/tls.key}";

#[test]
fn containerd_follows_its_host() -> Result<()> {
    let newer = std::env::var("WINDLASS_TEST_CONTAINERD").context("run ./deploy/test")?;
    let guard = Lab::empty("runtime", "--workers 0 --isolated --subnet 10.234.26.0/24")?;
    let (lab, directory) = (&guard.lab, tempfile::tempdir()?);
    let shell = |script: &str| {
        let file = directory.path().join("script");
        std::fs::write(&file, script)?;
        lab.wladm(&format!("exec cp1 -- sh -e {}", file.display()))
    };
    let runs = |name: &str, image: &str, spec: &str| {
        let pod = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, \
             spec: {{containers: [{{name: web, image: '{image}'}}], {spec}}}}}"
        );
        eventually("the pod's admission", || lab.apply("default", &pod))?;
        lab.kubectl(&format!("wait --for=condition=Ready pod/{name} --timeout=120s"))
    };
    // The node gets a directory of its own at the start of its PATH.
    shell(&format!(
        "mkdir -p /etc/cni/net.d /var/lib/sbin; echo '{LEFTOVER}' >/etc/cni/net.d/10-containerd-net.conflist
         cp /usr/bin/containerd /var/lib/sbin; mount --bind /var/lib/sbin /usr/local/sbin"
    ))?;
    shell(SIDE_NETWORK)?;
    lab.wladm_on("cp1", &format!("init --config {}", config(directory.path(), BEHIND_PROXY)?))?;
    lab.set_kubeconfig(&lab.wladm_on("cp1", "kubeconfig admin --group system:masters")?)?;
    lab.wladm_on("cp1", &format!("image load {}", example_image(directory.path())?))?;
    eventually("the pause image in a handler's snapshotter", || {
        shell(
            "grep 'synced the pause image' /var/log/windlass/agent.log; ls /var/lib/windlass/containerd/*.native/snapshots/*/pause",
        )
    })?;
    runs("before", "example/web:1", "")?;
    expect(&lab.kubectl("get pod before -o jsonpath={.status.hostIP}")?, "10.234.26.11")?;
    rejected(lab.wladm_on("cp1", "image remove example/web:1"), &["default/before"])?;

    let push = "ctr --address /run/windlass/containerd/containerd.sock -n k8s.io images push --plain-http \
                198.51.100.1:5000/project/web:1 docker.io/example/web:1";
    eventually("the registry", || shell(push))?;
    runs("pulled", "registry.invalid/project/web:1", "")?;
    shell("grep http://198.51.100.1:5000/v2/project/web/manifests/ /var/lib/proxy.log")?;
    runs("below-a-path", "secure.invalid/web:1", "")?;
    runs("plain", "198.51.100.1:5000/project/web:1", "")?;

    shell("printf '[debug]\\nlevel = \"warn\"\\n' >>/etc/windlass/containerd.toml")?;
    lab.wladm_on("cp1", "config apply")?;
    // As a package manager would; crun itself does not run with hybrid cgroups.
    shell(&format!(
        "cd /var/lib/sbin; for file in {newer}/*; do cp $file new; mv new $(basename $file); done
         printf '#!/bin/sh\\nexec runc \"$@\"\\n' >new; chmod +x new; mv new crun"
    ))?;
    runs("after", "example/web:1", "runtimeClassName: crun")?;
    let config = shell("cat /etc/windlass/containerd.toml")?;
    ensure!(config.contains("version = 3") && config.contains("level = \"warn\""), "{config}");
    guard.finish(expect(
        &lab.kubectl("get pod before -o jsonpath={.status.containerStatuses[0].restartCount}")?,
        "0",
    ))
}
