//! `wlctl` beside unmodified kubectl, on an API server without nodes: what they print must be the same.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use regex::Regex;
use windlass_tests::lab::binary;
use windlass_tests::server::{ApiServer, Store};

const OBJECTS: &str = "\
apiVersion: v1
kind: Secret
metadata: {name: key}
stringData: {password: hunter2, empty: ''}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: page, labels: {app: web}, annotations: {note: a}}
data: {index.html: '<h1>Hello</h1>', two: \"first\\nsecond\"}
binaryData: {blob: AAEC}
---
apiVersion: v1
kind: Pod
metadata: {name: one, labels: {app: one}}
spec:
  automountServiceAccountToken: false
  nodeSelector: {disk: ssd}
  initContainers: [{name: first, image: example/init, command: [sh, -c, 'true'], restartPolicy: Always}]
  containers:
  - name: main
    image: example/web:1
    args: [serve]
    ports: [{containerPort: 80}, {containerPort: 53, hostPort: 53, protocol: UDP}]
    env:
    - {name: PLAIN, value: text}
    - {name: KEY, valueFrom: {secretKeyRef: {name: key, key: password}}}
    - {name: PAGE, valueFrom: {configMapKeyRef: {name: page, key: two, optional: true}}}
    - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    envFrom: [{configMapRef: {name: page}, prefix: P_}, {secretRef: {name: key}}]
    resources: {requests: {cpu: 100m}, limits: {cpu: 1, memory: 64Mi}}
    livenessProbe: {httpGet: {path: /live, port: 80}}
    readinessProbe: {exec: {command: [cat, /ready]}, periodSeconds: 3}
    startupProbe: {tcpSocket: {port: 80}}
    volumeMounts: [{name: scratch, mountPath: /tmp}, {name: page, mountPath: /www, readOnly: true, subPath: two}]
  volumes:
  - {name: scratch, emptyDir: {}}
  - {name: page, configMap: {name: page}}
  - {name: key, secret: {secretName: key}}
  - {name: host, hostPath: {path: /var/log}}
  - {name: claim, persistentVolumeClaim: {claimName: data}}
  - {name: labels, downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web, tier: front}, ports: [{name: http, port: 80, targetPort: http}, {name: dns, port: 53, protocol: UDP}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: large}
spec:
  replicas: 3
  selector: {matchLabels: {app: large}}
  template:
    metadata: {labels: {app: large}}
    spec: {containers: [{name: c, image: example/web:1}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: small}
spec:
  replicas: 1
  selector: {matchLabels: {app: small}}
  template:
    metadata: {labels: {app: small}}
    spec: {containers: [{name: c, image: example/web:1}]}
";

/// A custom kind and an object of it: the server knows the kind only once it has the first.
const KIND: &str = "\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: tools.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {plural: tools, singular: tool, kind: Tool}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
apiVersion: example.org/v1
kind: Tool
metadata: {name: hammer}
";

/// Asked of both about the same objects. They change nothing.
const QUESTIONS: [&str; 28] = [
    "get secrets,configmaps",
    "get configmaps -l app=web --show-labels",
    "get deployments --sort-by=.spec.replicas --no-headers -o custom-columns=NAME:.metadata.name",
    "get deployments small nothing large -o name",
    "get deployments --sort-by=.spec.replicas -o name",
    "get configmap page -o jsonpath-as-json={.data}",
    "get pods",
    "get pods -A",
    "get pod nothing",
    "get pod nothing --ignore-not-found",
    "get nonsense",
    "describe secret key",
    "describe configmap page",
    "describe services",
    "describe pod one",
    "describe deployment small",
    "describe service web",
    "describe replicaset none",
    "delete deployments",
    "delete pod nothing",
    "delete pod nothing --ignore-not-found",
    "delete pod nothing --now --grace-period=5",
    "scale deployment --replicas=0",
    "wait deployments --for=condition=Available --timeout=0s",
    "rollout resume deployment small",
    "rollout status deployment small --watch=false",
    "rollout history deployment nothing",
    "drain nothing",
];

/// The header of a column of ages, with its padding: of `get`, of `get events`, and of the events in `describe`.
static AGE_HEADER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?:^|  )((?:AGE|LAST SEEN|Age)(?:  +|$))").expect("a constant"));
/// A cell of that column, with its padding.
static AGE_CELL: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^(?:AGE|LAST SEEN|Age|-+|(?:\d+[smhd])+(?: \(x\d+ over \w+\))?) *$").expect("a constant")
});

/// Gives each column of ages one text and width. The alignment of other columns, and other durations, still count.
fn without_ages(text: &str) -> String {
    let mut column = None;
    let lines = text.split('\n').map(|line| {
        if line.is_empty() {
            column = None;
        } else if let Some(header) = AGE_HEADER.captures(line).and_then(|found| found.get(1)) {
            let is_last = header.end() == line.len();
            column = Some((header.start(), (!is_last).then_some(header.end())));
        }
        let Some((start, end)) = column else { return line.to_owned() };
        let end = end.unwrap_or(line.len());
        match line.get(start..end) {
            Some(cell) if AGE_CELL.is_match(cell) => format!("{}<age>{}", &line[..start], &line[end..]),
            _ => line.to_owned(),
        }
    });
    lines.collect::<Vec<_>>().join("\n")
}

struct Both {
    _server: ApiServer,
    kubeconfig: PathBuf,
}

impl Both {
    fn run(&self, program: &Path, namespace: &str, arguments: &[&str]) -> Result<Output> {
        let mut command = Command::new(program);
        command.env("KUBECONFIG", &self.kubeconfig).args(["-n", namespace]).args(arguments);
        command.output().with_context(|| format!("{} does not start", program.display()))
    }

    /// Fails unless both print the same and end alike, each in a namespace of its own.
    fn same(&self, ours: &str, theirs: &str, arguments: &[&str]) -> Result<()> {
        let told = |output: &Output| {
            let text = |bytes: &[u8]| {
                // Older kubectls do not say from where they delete, and time goes on between the two.
                let text = String::from_utf8_lossy(bytes).replace(ours, theirs).replace("wlctl", "kubectl");
                without_ages(&text.replace(&format!(" from {theirs} namespace"), ""))
            };
            format!("{}\n{}{}", output.status, text(&output.stdout), text(&output.stderr))
        };
        let kubectl = told(&self.run(Path::new("kubectl"), theirs, arguments)?);
        let wlctl = told(&self.run(&binary("wlctl"), ours, arguments)?);
        ensure!(kubectl == wlctl, "{arguments:?}\n--- kubectl\n{kubectl}\n--- wlctl\n{wlctl}");
        Ok(())
    }
}

#[test]
fn ages_and_their_width_are_masked_and_nothing_else() {
    let labelled = "NAME   AGE   LABELS\npage   9s    app=web\n";
    for (one, other) in [
        (labelled, "NAME   AGE   LABELS\npage   10s   app=web\n"),
        (labelled, "NAME   AGE    LABELS\npage   2m3s   app=web\n"),
        (
            "NAME   AGE\nkey    119s\n\nNAME       AGE\ncm/page    1s\n",
            "NAME   AGE\nkey    2m\n\nNAME       AGE\ncm/page    2s\n",
        ),
        ("LAST SEEN   TYPE\n1s          Normal\n", "LAST SEEN   TYPE\n2s          Normal\n"),
        (
            "  Type    Age              From\n  ----    ---              ----\n  Normal  1s (x2 over 9s)  kubelet\n",
            "  Type    Age               From\n  ----    ---               ----\n  Normal  2s (x2 over 10s)  kubelet\n",
        ),
    ] {
        assert_eq!(without_ages(one), without_ages(other));
    }
    for (one, other) in [
        (labelled, "NAME   AGE   LABELS\npage   9s    app=db\n"),
        (labelled, "NAME   AGE   LABELS\npage   9s     app=web\n"),
        (labelled, "NAME    AGE   LABELS\npage    9s    app=web\n"),
        (labelled, "NAME   AGE   LABELS\npage         app=web\n"),
        ("Tolerations:  op=Exists for 300s\n", "Tolerations:  op=Exists for 30s\n"),
    ] {
        assert_ne!(without_ages(one), without_ages(other));
    }
}

#[test]
fn wlctl_prints_what_kubectl_prints() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let both = Both { kubeconfig: server.kubeconfig()?, _server: server };
    let folder = tempfile::tempdir()?;
    let write = |name: &str, text: &str| -> Result<String> {
        let path = folder.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    let objects = write("objects.yaml", OBJECTS)?;
    for namespace in ["first", "other"] {
        both.run(Path::new("kubectl"), "default", &["create", "namespace", namespace])?;
        both.run(Path::new("kubectl"), namespace, &["create", "serviceaccount", "default"])?;
    }
    let mut differences = Vec::new();
    let mut compare = |ours: &str, theirs: &str, arguments: &[&str]| {
        differences.extend(both.same(ours, theirs, arguments).err().map(|error| error.to_string()));
    };
    compare("first", "other", &["apply", "-f", &objects, "--dry-run=client"]);
    compare("first", "other", &["apply", "-f", &objects]);
    compare("first", "other", &["apply", "-f", &objects]);
    for question in QUESTIONS {
        compare("other", "other", &question.split(' ').collect::<Vec<_>>());
    }
    compare("other", "other", &["delete", "pod", ""]);
    // One that is missing keeps nobody from the others.
    compare("first", "other", &["delete", "deployment", "nothing", "small"]);
    compare("first", "other", &["delete", "-f", &objects, "--ignore-not-found"]);
    ensure!(differences.is_empty(), "{} differ:\n{}", differences.len(), differences.join("\n\n"));
    Ok(())
}

#[test]
fn a_file_may_bring_a_kind_and_its_first_object() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let both = Both { kubeconfig: server.kubeconfig()?, _server: server };
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, KIND)?;
    let path = file.path().display().to_string();
    let apply = || both.run(&binary("wlctl"), "default", &["apply", "-f", &path]);
    let first = apply()?;
    ensure!(!first.status.success() && !first.stdout.is_empty(), "{first:?}");
    windlass_tests::lab::eventually("the kind", || {
        let again = apply()?;
        ensure!(again.status.success(), "{again:?}");
        Ok(())
    })
}
