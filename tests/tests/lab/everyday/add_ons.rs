//! What Spark, Cilium, Velero, Longhorn and Istio assume of a cluster and its nodes.

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::{Lab, eventually, expect};
use windlass_tests::namespace::{BUSYBOX, Namespace};

const CLAIM: &str = "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: \
    {storageClassName: windlass-local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}";
const MOUNTS: &str = "volumeMounts: [{name: data, mountPath: /data}, {name: ca, mountPath: /ca}, \
    {name: pods, mountPath: /host_pods, mountPropagation: HostToContainer}, \
    {name: conf, mountPath: /net.d}, {name: bin, mountPath: /cni}]";
const SPEC: &str = "hostPID: true, securityContext: {fsGroup: 1000}, volumes: [\
    {name: data, persistentVolumeClaim: {claimName: data}}, {name: ca, configMap: {name: kube-root-ca.crt}}, \
    {name: pods, hostPath: {path: /var/lib/kubelet/pods}}, {name: conf, hostPath: {path: /etc/cni/net.d}}, \
    {name: bin, hostPath: {path: /opt/cni/bin, type: Directory}}]";

#[test]
fn peoples_kubeconfigs_have_rsa_keys() -> Result<()> {
    let lab = Lab::open()?;
    let config = client::kubeconfig::Kubeconfig::read(lab.kubeconfig())?.config(None)?;
    let issued = String::from_utf8(config.credentials.certificate.context("no client certificate")?.1)?;
    for key in [issued, lab.wladm("exec cp1 -- cat /etc/windlass/pki/admin.key")?] {
        ensure!(rcgen::KeyPair::from_pem(&key)?.is_compatible(&rcgen::PKCS_RSA_SHA256));
    }
    Ok(())
}

#[test]
fn an_anonymous_client_finds_and_verifies_the_api_server_with_cluster_info() -> Result<()> {
    let (lab, file) = (Lab::open()?, tempfile::NamedTempFile::new()?);
    let get = "--as=system:anonymous get --raw /api/v1/namespaces/kube-public/configmaps/cluster-info";
    eventually("cluster-info", || lab.kubectl("-n kube-public delete configmap cluster-info --wait=false"))?;
    let info: serde_json::Value = eventually("a new cluster-info", || lab.kubectl(get))?.parse()?;
    std::fs::write(&file, info["data"]["kubeconfig"].as_str().context("no kubeconfig")?)?;
    let token = lab.kubectl("-n kube-public create token default")?;
    expect(
        &lab.kubectl(&format!("--kubeconfig={} --token={token} get --raw /livez", file.path().display()))?,
        "ok",
    )
}

#[test]
fn a_node_agent_finds_volumes_the_kubelet_and_the_cni_directories() -> Result<()> {
    let mut ns = Namespace::new(Lab::open()?, "node-agent")?;
    ns.placement = "nodeSelector: {kubernetes.io/hostname: worker1}";
    ns.lab.apply(&ns.name, CLAIM)?;
    ns.pod("agent", &format!("{BUSYBOX}, {MOUNTS}"), SPEC)?;
    ns.ready("agent")?;
    let uid = ns.kubectl("get pod agent -o jsonpath={.metadata.uid}")?;
    let volume = ns.kubectl("get pvc data -o jsonpath={.spec.volumeName}")?;
    let script = format!(
        "set -x; cd /host_pods/{uid}/volumes
         echo */{volume} */data */ca
         echo restored >kubernetes.io~local-volume/{volume}/file; cat /data/file
         cmp */ca/ca.crt /ca/ca.crt
         grep -q '\"plugins\"' /net.d/10-windlass.conflist; ls /cni | grep -qx ptp
         cd /proc/$(pidof kubelet | xargs -n1 | sort -n | head -1); cat comm; basename $(tr '\\0' '\\n' <cmdline | head -1)"
    );
    let paths = format!("kubernetes.io~local-volume/{volume} */data kubernetes.io~configmap/ca");
    expect(&ns.shell("agent", &script)?, &format!("{paths}\nrestored\nkubelet\nkubelet"))?;

    ns.kubectl("delete pod agent --timeout=180s")?;
    let on_node = |command: String| ns.lab.wladm(&format!("exec worker1 -- {command}"));
    eventually("the teardown", || on_node(format!("test ! -e /var/lib/kubelet/pods/{uid}/volumes")))?;
    expect(&on_node(format!("cat /var/lib/windlass/volumes/{volume}/file"))?, "restored")
}
