//! Cases where kubectl cannot be the reference: the result depends on time, or wlctl differs on purpose.

use std::io::pipe;
use std::process::{Command, Output};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::{binary, eventually};
use windlass_tests::server::{ApiServer, Store};

/// A CRD and an object of its kind, which the server knows only once it has the CRD.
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

#[test]
fn a_file_may_bring_a_kind_and_its_first_object() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, KIND)?;
    let mut apply = Command::new(binary("wlctl"));
    apply.env("KUBECONFIG", server.kubeconfig()?).args(["apply", "-f"]).arg(file.path());
    let first = apply.output()?;
    ensure!(!first.status.success() && !first.stdout.is_empty(), "{first:?}");
    eventually("the kind", || {
        let again = apply.output()?;
        ensure!(again.status.success(), "{again:?}");
        Ok(())
    })
}

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A server, and the file `maps.json` with the ConfigMaps `a` and `b`.
struct Fixture {
    server: ApiServer,
    directory: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Result<Self> {
        Ok(Self { server: ApiServer::start(Store::Windlass)?, directory: tempfile::tempdir()? })
    }

    fn save(&self, value: &str) -> Result<()> {
        let map = |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"key": value}});
        Ok(std::fs::write(self.directory.path().join("maps.json"), format!("{}{}", map("a"), map("b")))?)
    }

    fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(binary("wlctl"));
        command
            .env("KUBECONFIG", self.server.kubeconfig()?)
            .current_dir(&self.directory)
            .args(line.split(' '));
        Ok(command)
    }

    /// The values that the server has in `a` and `b`.
    fn values(&self) -> Result<Vec<Value>> {
        let list = self.server.request("admin", &format!("GET {CONFIG_MAPS}"), &Value::Null, 200)?;
        let items = list["items"].as_array().into_iter().flatten();
        Ok(items.filter_map(|item| item["data"].get("key").cloned()).collect())
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn flags_that_the_first_release_ignored_give_a_warning() -> Result<()> {
    let fixture = Fixture::new()?;
    for (value, line, warning, left) in [
        ("1", "apply -f maps.json --force-conflicts", "--force-conflicts has no effect", 2),
        ("2", "apply -f maps.json --force-conflicts", "--force-conflicts has no effect", 2),
        ("2", "get -f maps.json --field-selector=metadata.name=a", "--field-selector has no effect", 2),
        ("2", "get configmaps -o yaml --show-labels", "--show-labels has no effect", 2),
        ("2", "logs -l a=b web", "web has no effect with --selector", 2),
        ("2", "logs -l a=b web one -c two", "one has no effect with -c", 2),
        ("2", "logs -l a=b -c one --all-containers", "one has no effect with --all-containers", 2),
        ("2", "logs -l a=b --tail=-2", "--tail has no effect", 2),
        ("2", "scale deployment --all --replicas=0", "no objects passed to scale", 2),
        ("2", "delete configmap a --all", "--all has no effect", 1),
    ] {
        fixture.save(value)?;
        let output = fixture.command(line)?.output()?;
        ensure!(output.status.success() && stderr(&output).contains(warning), "{line}: {output:?}");
        assert_eq!(fixture.values()?, vec![value; left], "{line}");
    }
    Ok(())
}

#[test]
fn writes_are_finished_when_nobody_reads_the_output() -> Result<()> {
    let fixture = Fixture::new()?;
    for (value, line, left) in [
        ("1", "apply -f maps.json", 2),
        ("2", "replace --force -f maps.json", 2),
        ("2", "delete -f maps.json", 0),
    ] {
        fixture.save(value)?;
        let (_, writer) = pipe()?;
        let output = fixture.command(line)?.stdout(writer).output()?;
        ensure!(output.status.success(), "{line}: {output:?}");
        assert_eq!(fixture.values()?, vec![value; left], "{line}");
    }
    Ok(())
}

#[test]
fn a_forced_replace_creates_what_it_deleted_even_if_another_object_stays() -> Result<()> {
    let fixture = Fixture::new()?;
    let held = json!({"metadata": {"name": "b", "finalizers": ["example.org/hold"]}, "data": {"key": "old"}});
    for map in [json!({"metadata": {"name": "a"}, "data": {"key": "old"}}), held] {
        fixture.server.request("admin", &format!("POST {CONFIG_MAPS}"), &map, 201)?;
    }
    fixture.save("new")?;
    // `a` is gone when its deletion returns, so the timeout only ends the wait for `b`.
    let output = fixture.command("replace --force --timeout=1s -f maps.json")?.output()?;
    ensure!(!output.status.success() && stderr(&output).contains("configmaps/b"), "{output:?}");
    assert_eq!(fixture.values()?, ["new", "old"]);
    Ok(())
}
