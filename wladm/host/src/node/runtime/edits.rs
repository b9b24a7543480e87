//! A host's own containerd settings: its drop-in files, and edits of the generated file, which become one.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::Containerd;
use super::plan::DropIn;
use crate::config::containerd::schema::{self, IMAGES};
use crate::config::read_text;
use crate::files;
use crate::node::host::Host;
use crate::text::comma_separated;
use crate::toml::{Toml, dotted, key};

const DROP_INS: &str = "/etc/windlass/containerd.d/*.toml";
/// The drop-in that edits of the generated file are moved to.
pub(super) const EDITS: &str = "/etc/windlass/containerd.d/99-edits.toml";
/// Holds the last edited version of each generated file.
const COPIES: &str = "/etc/windlass/edited";

/// Reads the drop-ins in the order of their names, then what they import. wladm follows `imports` itself, because
/// containerd before 2.1 replaces whole sections by an import's, and later ones mishandle a mix of format versions.
pub(super) fn read_drop_ins(host: &Host) -> Result<Vec<DropIn>> {
    let mut pending = VecDeque::from(expand(host, Path::new(DROP_INS))?);
    let (mut seen, mut drop_ins) = (BTreeSet::new(), Vec::new());
    while let Some(path) = pending.pop_front() {
        let found = host.path(&path);
        // By its real path, so that a cycle of imports ends however they are spelled.
        if !seen.insert(found.canonicalize().unwrap_or_else(|_| found.clone())) {
            continue;
        }
        let mut settings = parse(&read_text(&found)?).with_context(|| path.display().to_string())?;
        for pattern in take_imports(&mut settings, &path) {
            pending.extend(expand(host, &pattern).with_context(|| format!("imports in {}", path.display()))?);
        }
        drop_ins.push(DropIn { path: path.display().to_string(), settings });
    }
    Ok(drop_ins)
}

/// A note for each drop-in with a password that other users can read, as nvidia-ctk writes it for containerd 1.x.
pub(super) fn exposed_passwords(host: &Host, drop_ins: &[DropIn]) -> Vec<String> {
    let is_exposed = |file: &&DropIn| {
        file.settings.0.keys().any(|key| key.ends_with(&["auth", "password"].map(str::to_owned)))
            && host.path(&file.path).metadata().is_ok_and(|metadata| metadata.mode() & 0o004 != 0)
    };
    let note = |DropIn { path, .. }: &DropIn| {
        let chmod = command!("chmod 600 {}", path);
        format!("Every user of this host can read the registry password in {path}: run `{chmod}`.")
    };
    drop_ins.iter().filter(is_exposed).map(note).collect()
}

/// Moves to [`EDITS`] what the file `present` has that wladm did not write. `written` is what this release last wrote,
/// and `earlier` what an earlier one would have. Returns notes on what became of each edit.
pub(super) fn keep(
    host: &Host,
    containerd: Containerd,
    present: &str,
    written: Option<&Toml>,
    earlier: &Toml,
) -> Result<Vec<String>> {
    let (file, parsed) = (containerd.config, parse(present));
    if parsed.as_ref().is_ok_and(|settings| settings == earlier) {
        return Ok(Vec::new());
    }
    let copy = save_copy(host, "containerd.toml", present)?;
    let mut notes = vec![format!("{file} was edited, and is generated anew. The edited file is {copy}.")];
    let mut edited = match parsed {
        Ok(edited) => edited,
        Err(error) => return Ok([notes, vec![format!("No edit is kept: {error:#}.")]].concat()),
    };
    let removed = Vec::from_iter(
        written.unwrap_or(earlier).0.keys().filter(|key| !edited.0.contains_key(*key)).map(|key| dotted(key)),
    );
    if !removed.is_empty() {
        notes.push(format!("These removed settings are back: {}.", comma_separated(removed)));
    }
    let imports = take_imports(&mut edited, Path::new(file));
    let credentials = key(&format!("{IMAGES}/registry/configs"));
    edited.0.retain(|key, value| {
        if written.into_iter().chain([earlier]).any(|ours| ours.0.get(key) == Some(value)) {
            return false;
        }
        // Without a record these may be of an earlier configuration, and would outlive their removal from it.
        let unknown = (written.is_none() && key.starts_with(&credentials)).then_some("; use `registries`");
        let remedy = schema::reserved(key).or(unknown);
        notes.extend(
            remedy.map(|remedy| format!("The edit of {} is not kept: wladm sets it{remedy}.", dotted(key))),
        );
        remedy.is_none()
    });
    let names =
        edited.0.keys().map(|key| dotted(key)).chain((!imports.is_empty()).then(|| "imports".to_owned()));
    let names = comma_separated(names);
    if !names.is_empty() {
        add_to_drop_in(host, edited, imports)?;
        notes.push(format!("These edits are kept in {EDITS}: {names}."));
    }
    Ok(notes)
}

/// Saves an edited file before it is replaced, and returns the copy's path.
pub(super) fn save_copy(host: &Host, name: &str, text: &str) -> Result<String> {
    let path = format!("{COPIES}/{name}");
    files::write_secret(&host.path(&path), text)?;
    Ok(path)
}

/// Parses and normalizes a configuration of containerd.
pub(super) fn parse(text: &str) -> Result<Toml> {
    text.parse().map(schema::normalize)
}

fn add_to_drop_in(host: &Host, edited: Toml, imports: Vec<PathBuf>) -> Result<()> {
    let path = host.path(EDITS);
    let mut all = parse(&files::read_optional(&path)?.unwrap_or_default()).context(EDITS)?;
    let mut patterns = take_imports(&mut all, Path::new(EDITS));
    for pattern in imports {
        if !patterns.contains(&pattern) {
            patterns.push(pattern);
        }
    }
    all.0.extend(edited.0);
    all.set("version", 3);
    if !patterns.is_empty() {
        all.set("imports", Value::from_iter(patterns.iter().map(|pattern| pattern.to_string_lossy())));
    }
    let text =
        format!("# Edits of the generated file, moved here by wladm. Remove what you no longer want.\n{all}");
    files::write_secret(&path, text).map(drop)
}

/// Removes `imports` from the settings of `file`, and returns them as absolute patterns.
fn take_imports(settings: &mut Toml, file: &Path) -> Vec<PathBuf> {
    let patterns = match settings.0.remove(&key("imports")) {
        Some(Value::Array(patterns)) => patterns,
        one => one.into_iter().collect(),
    };
    let directory = file.parent().unwrap_or(file);
    patterns.iter().filter_map(Value::as_str).map(|pattern| directory.join(pattern)).collect()
}

/// The files that match a path with at most one `*`, in its last part.
fn expand(host: &Host, pattern: &Path) -> Result<Vec<PathBuf>> {
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    ensure!(
        pattern.to_string_lossy().matches('*').count() == usize::from(name.contains('*')),
        "{} may have only one *, in the file's name",
        pattern.display()
    );
    let (Some((prefix, suffix)), Some(directory)) = (name.split_once('*'), pattern.parent()) else {
        return Ok(vec![pattern.to_owned()]);
    };
    let names =
        fs::read_dir(host.path(directory)).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let matching = names.filter(|name| {
        name.to_string_lossy().strip_prefix(prefix).is_some_and(|rest| rest.ends_with(suffix))
    });
    Ok(BTreeSet::from_iter(matching).into_iter().map(|name| directory.join(name)).collect())
}
