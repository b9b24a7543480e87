//! Writes containerd's files, and a record of what they were made from.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::installed::Installed;
use super::plan::{self, Plan};
use super::{Containerd, PAUSE_ARCHIVE, PAUSE_IMAGE, cni, edits, gvisor, registries, snapshotters};
use crate::cluster::record::ClusterRecord;
use crate::config::containerd::Handler;
use crate::config::containerd::schema::{self, DEFAULT_RUNTIME, Version};
use crate::format::Format;
use crate::node::host::Host;
use crate::text::{comma_separated, hex};
use crate::toml::{Toml, dotted, key};
use crate::{command, files, image};

const FORMAT: Format = Format { name: "containerd record", version: 1 };
const RECORD: &str = "/etc/windlass/containerd.json";
/// The snapshotters that come with containerd. `config dump` omits some.
const SNAPSHOTTERS: [&str; 8] =
    ["aufs", "blockfile", "btrfs", "devmapper", "erofs", "native", "overlayfs", "zfs"];
const HEADER: &str = "# Written by wladm. Put this host's own settings in /etc/windlass/containerd.d/NAME.toml, and run\n\
                      # `wladm config apply`.\n";
/// What `nvidia-ctk runtime configure` writes by default, for the system's containerd.
const NVIDIA_DROP_IN: &str = "/etc/containerd/conf.d/99-nvidia.toml";

/// The last write. It holds registry passwords, so it is kept as a secret.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// The configuration file.
    text: String,
    /// The cluster as last applied on this host. The agent's copy may be ahead of that.
    cluster: ClusterRecord,
    containerd_version: Version,
    discovered: BTreeMap<String, Handler>,
    usable_handlers: BTreeSet<String>,
}

/// Writes containerd's configuration and the pause image. Returns notes for the user.
pub(in crate::node) fn write_files(host: &Host) -> Result<Vec<String>> {
    let Some(containerd) = Containerd::on(host) else { return Ok(Vec::new()) };
    let archive = host.path(PAUSE_ARCHIVE);
    fs::create_dir_all(archive.parent().context("the archive is in a directory")?)?;
    image::pause::write(&archive, PAUSE_IMAGE)?;
    write_config(host, containerd, &Installed::detect()?)
}

/// Fails if [`write_files`] would reject the settings. It changes nothing.
pub(in crate::node) fn validate(host: &Host) -> Result<()> {
    let Some(containerd) = Containerd::on(host) else { return Ok(()) };
    checked_plan(host, containerd, &Installed::detect()?).map(drop).context("cannot configure containerd")
}

/// Whether the configuration was written for the installed containerd and runtimes.
pub fn is_current(host: &Host) -> Result<bool> {
    let Some(record) = Record::read(host)? else { return Ok(true) };
    let installed = Installed::detect()?;
    Ok((installed.version, installed.runtimes) == (record.containerd_version, record.discovered))
}

/// Writes the configuration again unless it [`is_current`]. A cluster configuration that has not been applied on this
/// host stays unapplied. Returns notes for the user.
pub fn refresh(host: &Host) -> Result<Vec<String>> {
    match (Containerd::on(host), Record::read(host)?) {
        (Some(containerd), Some(record)) if !is_current(host)? => {
            write_config(&Host { cluster: record.cluster, ..host.clone() }, containerd, &Installed::detect()?)
        }
        _ => Ok(Vec::new()),
    }
}

/// containerd's configuration file as it is now.
pub fn read_config(host: &Host) -> Result<Option<String>> {
    Containerd::on(host).map_or(Ok(None), |containerd| files::read_optional(&host.path(containerd.config)))
}

/// Puts back a file from [`read_config`], for a rollback. Returns notes on edits made since.
pub fn restore_config(host: &Host, text: &str) -> Result<Vec<String>> {
    let Some(containerd) = Containerd::on(host) else { return Ok(Vec::new()) };
    let mut notes = Vec::new();
    if let Some(present) = read_config(host)?.filter(|present| present != text && !is_unedited(present)) {
        let copy = edits::save_copy(host, "containerd.toml", &present)?;
        notes.push(format!(
            "{} was edited, and is rolled back. The edited file is {copy}.",
            containerd.config
        ));
    }
    files::write_secret(&host.path(containerd.config), text)?;
    Ok(notes)
}

/// The handlers other than runc that the host's containerd was configured with and has the binaries for.
pub fn usable_handlers(host: &Host) -> Result<BTreeSet<String>> {
    Ok(Record::read(host)?.map(|record| record.usable_handlers).unwrap_or_default())
}

pub(super) fn write_config(
    host: &Host,
    containerd: Containerd,
    installed: &Installed,
) -> Result<Vec<String>> {
    let (path, record) = (host.path(containerd.config), Record::read(host)?);
    let applied =
        Host { cluster: record.as_ref().map_or(&host.cluster, |one| &one.cluster).clone(), ..host.clone() };
    let mut notes = Vec::new();
    // In a lab with the earlier paths, a node sees this machine's own file until it has one.
    let is_ours = |text: &String| containerd.config != Containerd::LAB.config || text.contains(PAUSE_IMAGE);
    if let Some(present) = files::read_optional(&path)?.filter(|text| !is_unedited(text) && is_ours(text)) {
        let written = record.as_ref().map(|record| edits::parse(&record.text)).transpose()?;
        let earlier = plan::of_earlier_release(&applied, containerd, installed);
        notes = edits::keep(host, containerd, &present, written.as_ref(), &earlier)?;
    }
    let context = ["cannot configure containerd".to_owned()].into_iter().chain(notes.clone());
    let (plan, settings) =
        checked_plan(host, containerd, installed).context(context.collect::<Vec<_>>().join("\n"))?;
    notes.extend(plan.notes.iter().cloned().chain(misdirected_nvidia_default(host, &plan)));

    cni::prepare(host)?;
    // Unlike the others, this snapshotter does not create its directory.
    if let Some(root) = snapshotters::roots(host).get("zfs") {
        let created = DirBuilder::new().recursive(true).mode(0o711).create(host.path(root));
        created.with_context(|| format!("cannot create {root}"))?;
    }
    gvisor::write(host, &settings)?;
    notes.extend(registries::write(host, containerd, installed.version, &applied.cluster.config.registries)?);
    let body = format!("{HEADER}{settings}");
    let text = format!("# {}\n{body}", checksum(&body));
    files::write_secret(&path, &text)?;
    let record = Record {
        text,
        cluster: host.cluster.clone(),
        containerd_version: installed.version,
        discovered: installed.runtimes.clone(),
        usable_handlers: plan.usable_handlers,
    };
    files::write_secret(&host.path(RECORD), FORMAT.encode(&record)?)?;
    Ok(notes)
}

impl Record {
    fn read(host: &Host) -> Result<Option<Self>> {
        FORMAT.read(&host.path(RECORD))
    }
}

/// The plan, and its settings in the format of the installed containerd, which has accepted them.
pub(super) fn checked_plan(
    host: &Host,
    containerd: Containerd,
    installed: &Installed,
) -> Result<(Plan, Toml)> {
    let drop_ins = edits::read_drop_ins(host)?;
    let mut plan = plan::plan(host, containerd, installed, &drop_ins)?;
    plan.notes.extend(edits::exposed_passwords(host, &drop_ins));
    let settings = schema::for_version(plan.settings.clone(), installed.version);
    plan.notes.extend(check(installed, &plan, &settings)?);
    Ok((plan, settings))
}

/// Has containerd read the settings if the user gave any. Returns a note on those that it does not know.
fn check(installed: &Installed, plan: &Plan, settings: &Toml) -> Result<Option<String>> {
    let Some(binary) = installed.containerd.as_ref().filter(|_| !plan.given.0.is_empty()) else {
        return Ok(None);
    };
    let candidate = tempfile::Builder::new().suffix(".toml").tempfile_in("/run")?.into_temp_path();
    fs::write(&candidate, settings.to_string())?;
    let dump = command::run(
        &binary.to_string_lossy(),
        &["--config", &candidate.to_string_lossy(), "config", "dump"],
    );
    let dump = dump.map_err(|error| without_value(error, &settings.to_string()))?;
    let known = edits::parse(&dump).context("the output of `containerd config dump`")?;
    for name in plan::snapshotters(&plan.given).filter(|name| !SNAPSHOTTERS.contains(name)) {
        let tables = ["proxy_plugins/", "plugins/io.containerd.snapshotter.v1."]
            .map(|table| key(&format!("{table}{name}")));
        ensure!(
            known.0.keys().any(|path| tables.iter().any(|table| path.starts_with(table))),
            "there is no snapshotter {name}: choose one of {}, or add it to proxy_plugins",
            SNAPSHOTTERS.join(", ")
        );
    }
    // A dump omits some empty values.
    let is_empty = |value: &Value| [json!(""), json!(0), json!(false), json!([])].contains(value);
    let unknown = plan.given.0.iter().filter(|(key, value)| !known.0.contains_key(*key) && !is_empty(value));
    let names = comma_separated(unknown.map(|(key, _)| dotted(key)));
    let (major, minor) = installed.version;
    Ok((!names.is_empty()).then(|| format!("containerd {major}.{minor} ignores these settings: {names}.")))
}

/// Names the setting of `file` in place of its value, which containerd 1.x quotes if it has the wrong type.
fn without_value(error: anyhow::Error, file: &str) -> anyhow::Error {
    let message = error.to_string();
    let Some((place, cause)) = message.split_once("Can't convert ") else { return error };
    let number = place.rsplit('(').next().and_then(|position| position.split(',').next()?.parse().ok());
    let lines = Vec::from_iter(file.lines().take(number.unwrap_or(0)));
    let table = lines.iter().rfind(|line| line.starts_with('[')).unwrap_or(&"its configuration");
    let name = lines.last().and_then(|line| line.split_once(" = ")).map_or("a setting", |(name, _)| name);
    let expected = cause.rsplit_once(") to ").map_or("another type", |(_, expected)| expected);
    anyhow::anyhow!("{place}{name} in {table}: expected {expected}")
}

/// A note if NVIDIA's toolkit made its runtime the default of the system's containerd, but not of ours.
fn misdirected_nvidia_default(host: &Host, plan: &Plan) -> Option<String> {
    let theirs = edits::parse(&files::read(&host.path(NVIDIA_DROP_IN)).ok()?).ok()?;
    let is_missed = theirs.get(DEFAULT_RUNTIME).is_some_and(|name| name == "nvidia")
        && plan.settings.get(DEFAULT_RUNTIME).is_none();
    is_missed.then(|| {
        format!(
            "{NVIDIA_DROP_IN} makes nvidia the default runtime of the system's containerd, which runs no pods: set \
             containerd.defaultRuntime in the cluster's configuration, or give pods `runtimeClassName: nvidia`."
        )
    })
}

/// Whether the first line has the checksum of the rest.
fn is_unedited(text: &str) -> bool {
    text.split_once('\n').is_some_and(|(first, body)| first.strip_prefix("# ") == Some(&checksum(body)))
}

fn checksum(text: &str) -> String {
    format!("sha256:{}", hex(&Sha256::digest(text)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_setting_of_the_wrong_type_is_named_without_its_value() {
        let error = anyhow::anyhow!("containerd: (3, 1): Can't convert 7331(int64) to string");
        let error = super::without_value(error, "version = 2\n[a.auth]\npassword = 7331\n[b]\n");
        assert_eq!(error.to_string(), "containerd: (3, 1): password in [a.auth]: expected string");
    }
}
