//! Container Device Interface (CDI) devices on a runtime that would ignore them: the kubelet reads their
//! specifications and passes on what CRI can express. Anything else is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

use super::edits::Edits;
use crate::cri::message::{ContainerConfig, VersionRequest};
use crate::cri::{self, Runtime};
use crate::error::{Context, OperationError, Result};

/// Where specifications are; a later directory wins.
pub(super) const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
/// The older way to name devices, which plugins still use.
const ANNOTATION_PREFIX: &str = "cdi.k8s.io/";
/// What every bind mount of CRI has or does not need.
const BIND_OPTIONS: [&str; 8] = ["bind", "rbind", "ro", "rw", "private", "rprivate", "nosuid", "nodev"];

/// Why the kubelet cannot apply a CDI device in the runtime's place.
#[derive(Debug, thiserror::Error)]
enum CdiError {
    /// The source is an unreadable specification, which may be the missing one or another vendor's.
    #[error("no specification defines the CDI device {0}")]
    Undefined(String, #[source] Option<OperationError>),
    #[error("the CDI device {name} needs {edit}, which only a runtime can apply")]
    Unsupported { name: String, edit: String },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Specification {
    kind: String,
    devices: Vec<Device>,
    container_edits: Option<ContainerEdits>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: Option<ContainerEdits>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContainerEdits {
    env: Option<Vec<String>>,
    device_nodes: Option<Vec<Node>>,
    mounts: Option<Vec<Mount>>,
    /// Hooks, groups, network devices and whatever later versions add.
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    path: String,
    host_path: Option<String>,
    permissions: Option<String>,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mount {
    host_path: String,
    container_path: String,
    options: Option<Vec<String>>,
    r#type: Option<String>,
}

/// Replaces the configuration's CDI devices by their edits if the runtime does not apply them itself.
pub(super) async fn resolve_unless_supported(
    runtime: &dyn Runtime,
    directories: &[PathBuf],
    config: &mut ContainerConfig,
) -> Result<()> {
    let annotated = config.annotations.iter().filter(|(key, _)| key.starts_with(ANNOTATION_PREFIX));
    let names: BTreeSet<String> = annotated
        .flat_map(|(_, names)| names.split(',').map(str::to_owned))
        .chain(config.cdi_devices.iter().map(|device| device.name.clone()))
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    // Not cached: the runtime may have been upgraded or reconfigured.
    let unknown = "cannot ask the runtime whether it supports CDI";
    let version = runtime.version(VersionRequest::default()).await.context(unknown)?;
    let settings = cri::config::containerd_config(runtime).await.context(unknown)?;
    let (name, version) = (version.runtime_name, version.runtime_version);
    let Err(remedy) = check_support(&name, &version, settings["enableCDI"].as_bool()) else { return Ok(()) };
    let edits = resolve(directories, &names).map_err(|cause| {
        OperationError::Other(cause.into())
            .annotate(format!("; {name} {version} ignores CDI devices: {remedy}"))
    })?;
    config.cdi_devices.clear();
    config.annotations.retain(|key, _| !key.starts_with(ANNOTATION_PREFIX));
    // In CDI a device's variable wins over the container's.
    config.envs.retain(|own| !edits.env.contains_key(&own.key));
    edits.apply(config);
    Ok(())
}

/// Checks that a runtime honours CRI's `CDI_devices`, which none declares. The error is the remedy.
fn check_support(runtime: &str, version: &str, enabled: Option<bool>) -> Result<(), &'static str> {
    let numbers = version.trim_start_matches('v').split(|character: char| !character.is_ascii_digit());
    let version: Vec<u32> = numbers.take(3).map(|number| number.parse().unwrap_or_default()).collect();
    match runtime {
        "containerd" if version < vec![1, 7, 2] => Err("upgrade it to 1.7.2 or later"),
        "containerd" if enabled.unwrap_or(version >= vec![2]) => Ok(()),
        "containerd" => {
            Err("set enable_cdi = true in its configuration; on a wladm node, run `wladm config apply`")
        }
        "cri-o" if version < vec![1, 28] => Err("upgrade it to 1.28 or later"),
        "cri-o" => Ok(()),
        _ => Err("use containerd 1.7.2 or CRI-O 1.28, or later"),
    }
}

fn resolve(directories: &[PathBuf], names: &BTreeSet<String>) -> Result<Edits, CdiError> {
    let (mut specifications, mut unreadable) = (Vec::new(), None);
    for directory in directories.iter().rev() {
        let files = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let files = files.filter(|file| file.extension().is_some_and(|end| end == "json" || end == "yaml"));
        for file in files.collect::<BTreeSet<_>>() {
            match read(&file).context(format!("cannot read {}", file.display())) {
                Ok(specification) => specifications.push(specification),
                Err(error) => unreadable = Some(error),
            }
        }
    }
    let mut edits = Edits::default();
    for name in names {
        let (kind, wanted) = name.split_once('=').unwrap_or_default();
        let mut of_kind = specifications.iter().filter(|specification| specification.kind == kind);
        let found =
            of_kind.find_map(|one| Some((one, one.devices.iter().find(|device| device.name == wanted)?)));
        let (specification, device) =
            found.ok_or_else(|| CdiError::Undefined(name.clone(), unreadable.take()))?;
        for one in specification.container_edits.iter().chain(&device.container_edits) {
            translate(one, &mut edits).map_err(|edit| CdiError::Unsupported { name: name.clone(), edit })?;
        }
    }
    Ok(edits)
}

fn read(file: &Path) -> Result<Specification> {
    api::yaml::from_str(&input::read(file)?).map_err(|error| OperationError::Other(error.into()))
}

/// Adds CDI edits to `to`. The error names an edit that CRI cannot express.
fn translate(from: &ContainerEdits, to: &mut Edits) -> Result<(), String> {
    let is_set = |value: &Value| !value.is_null() && value.as_array().is_none_or(|list| !list.is_empty());
    if let Some((field, _)) = from.others.iter().find(|(_, value)| is_set(value)) {
        return Err(field.clone());
    }
    for variable in from.env.iter().flatten() {
        let (key, value) = variable.split_once('=').unwrap_or((variable, ""));
        to.env.insert(key.to_owned(), value.to_owned());
    }
    let or = |text: &Option<String>, default: &str| {
        text.clone().filter(|text| !text.is_empty()).unwrap_or_else(|| default.to_owned())
    };
    for node in from.device_nodes.iter().flatten() {
        if node.uid.into_iter().chain(node.gid).any(|id| id != 0) {
            return Err(format!("an owner for {}", node.path));
        }
        to.nodes.insert(node.path.clone(), (or(&node.host_path, &node.path), or(&node.permissions, "rwm")));
    }
    for mount in from.mounts.iter().flatten() {
        let (kind, options) = (or(&mount.r#type, "bind"), mount.options.as_deref().unwrap_or_default());
        if let Some(other) = options.iter().chain([&kind]).find(|one| !BIND_OPTIONS.contains(&one.as_str())) {
            return Err(format!("{other:?} for the mount {}", mount.container_path));
        }
        let read_only = options.iter().any(|option| option == "ro");
        to.mounts.insert(mount.container_path.clone(), (mount.host_path.clone(), read_only));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newer_runtimes_apply_cdi_devices() {
        for (runtime, version, enabled, remedy) in [
            ("containerd", "1.6.20~ds1", None, Some("upgrade")),
            ("containerd", "v1.7.1", Some(true), Some("upgrade")),
            ("containerd", "v1.7.24", Some(false), Some("set")),
            ("containerd", "1.7.24~ds1", Some(true), None),
            ("containerd", "v2.0.0", Some(false), Some("set")),
            ("containerd", "v2.3.0-rc.1", None, None),
            ("cri-o", "1.27.0", None, Some("upgrade")),
            ("cri-o", "1.33.0", None, None),
            ("other", "9", None, Some("use")),
        ] {
            let found = check_support(runtime, version, enabled).err();
            assert_eq!(found.and_then(|text| text.split(' ').next()), remedy, "{runtime} {version}");
        }
    }

    #[test]
    fn a_device_is_resolved_whole_or_not_at_all() {
        let directory = tempfile::tempdir().unwrap();
        let specification = "
            cdiVersion: 0.6.0
            kind: a.test/gpu
            containerEdits: {env: [VENDOR=a=b], hooks: []}
            devices:
            - name: plain
              containerEdits:
                deviceNodes: [{path: /dev/gpu0}]
                mounts: [{hostPath: /opt/lib, containerPath: /lib/gpu, options: [ro, bind]}]
            - {name: hooked, containerEdits: {hooks: [{hookName: createContainer, path: /bin/setup}]}}
            - {name: owned, containerEdits: {deviceNodes: [{path: /dev/gpu1, gid: 44}]}}
            - {name: memory, containerEdits: {mounts: [{hostPath: tmpfs, containerPath: /t, type: tmpfs}]}}";
        std::fs::write(directory.path().join("a.yaml"), specification).unwrap();
        std::fs::write(directory.path().join("broken.json"), "{").unwrap();
        let resolve = |name| resolve(&[directory.path().to_owned()], &[format!("a.test/gpu={name}")].into());
        let edits = resolve("plain").unwrap();
        assert_eq!(edits.env["VENDOR"], "a=b");
        assert_eq!(edits.nodes["/dev/gpu0"], ("/dev/gpu0".to_owned(), "rwm".to_owned()));
        assert_eq!(edits.mounts["/lib/gpu"], ("/opt/lib".to_owned(), true));
        for (name, message) in
            [("hooked", "needs hooks"), ("owned", "an owner"), ("memory", "tmpfs"), ("absent", "broken.json")]
        {
            assert!(process::error_chain(&resolve(name).unwrap_err()).contains(message), "{name}");
        }
    }
}
