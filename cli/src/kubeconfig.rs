//! Finds, merges and writes kubeconfig files (client-go's `clientcmd` loading rules and `ModifyConfig`).
//!
//! They stay JSON values, so that unknown fields survive. In memory, each of [`SECTIONS`] is an object whose keys are
//! the names of its entries.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use process::AtomicFile;
use serde_json::{Map, Value, json};

/// The lists of named entries, each with the field that holds an entry's settings.
pub(crate) const SECTIONS: [(&str, &str); 3] =
    [("clusters", "cluster"), ("users", "user"), ("contexts", "context")];

/// Maximum length of a chain of symbolic links.
const MAX_SYMLINKS: usize = 40;

/// The files in use, in order of precedence.
#[derive(Debug)]
pub(crate) struct Files(Vec<File>);

#[derive(Debug)]
struct File {
    path: PathBuf,
    exists: bool,
    content: Value,
}

/// Returns the kubeconfig paths: `--kubeconfig`, else the list in `KUBECONFIG`, else `~/.kube/config`.
pub(crate) fn paths(explicit: Option<&Path>) -> Vec<PathBuf> {
    if let Some(path) = explicit {
        return vec![path.to_owned()];
    }
    let mut paths: Vec<PathBuf> = Vec::new();
    for path in std::env::split_paths(&std::env::var_os("KUBECONFIG").unwrap_or_default()) {
        if !path.as_os_str().is_empty() && !paths.contains(&path) {
            paths.push(path);
        }
    }
    if paths.is_empty() {
        paths.push(std::env::home_dir().unwrap_or_default().join(".kube/config"));
    }
    paths
}

impl Files {
    /// Reads the files; `paths` must not be empty. A missing file counts as empty.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self> {
        let read = |path: &PathBuf| {
            let (exists, bytes) = match fs::read(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => (false, Vec::new()),
                bytes => (true, bytes?),
            };
            anyhow::Ok(File { path: path.clone(), exists, content: parse(&bytes)? })
        };
        let files = paths
            .iter()
            .map(|path| read(path).with_context(|| format!("error loading config file {path:?}")));
        Ok(Self(files.collect::<Result<_>>()?))
    }

    /// Merges the files. The first file that has an entry, or any other value, wins.
    pub(crate) fn merged(&self) -> Value {
        let mut merged = json!({});
        for (key, value) in self.0.iter().rev().flat_map(|file| fields(&file.content)) {
            if SECTIONS.iter().any(|(section, _)| section == key) && merged[key].is_object() {
                fields(value).for_each(|(name, entry)| merged[key][name] = entry.clone());
            } else if *value != "" {
                merged[key] = value.clone();
            }
        }
        merged
    }

    /// Returns the file that has an entry, or to which a new entry would be written.
    pub(crate) fn origin(&self, section: &str, name: &str) -> &Path {
        &self.0[self.index(section, name)].path
    }

    /// Returns the directory at which an entry's relative paths start: that of its file.
    pub(crate) fn directory(&self, section: &str, name: &str) -> PathBuf {
        let file = self.origin(section, name);
        std::path::absolute(file).as_deref().unwrap_or(file).with_file_name("")
    }

    /// Applies `change` to the merged configuration under kubectl's lock, and atomically rewrites each file that has a
    /// changed entry.
    pub(crate) fn edit(
        paths: &[PathBuf],
        change: &dyn Fn(&Self, &mut Value) -> Result<String>,
    ) -> Result<String> {
        let _locks = paths.iter().map(|path| Lock::take(path)).collect::<Result<Vec<_>>>()?;
        let mut files = Self::read(paths)?;
        let before = files.merged();
        let mut after = before.clone();
        let message = change(&files, &mut after)?;
        let mut touched = BTreeSet::new();
        for key in changed(&before, &after) {
            if !SECTIONS.iter().any(|(section, _)| *section == key) {
                let owner =
                    files.0.iter().position(|file| file.content.get(&key).is_some_and(|old| old != ""));
                let index =
                    owner.filter(|_| after.get(&key).is_none()).unwrap_or_else(|| files.default_index());
                assign(&mut files.0[index].content, &key, &after);
                touched.insert(index);
                continue;
            }
            let names = changed(&before[&key], &after[&key]);
            // A renamed entry stays in the file of its old name.
            let removed = names.iter().find(|name| after[&key].get(name).is_none());
            let indexes: Vec<_> = names
                .iter()
                .map(|name| {
                    files.index(&key, removed.filter(|_| before[&key].get(name).is_none()).unwrap_or(name))
                })
                .collect();
            for (name, index) in names.iter().zip(indexes) {
                assign(&mut files.0[index].content[&key], name, &after[&key]);
                touched.insert(index);
            }
        }
        for file in touched.into_iter().map(|index| &files.0[index]) {
            replace(&file.path, api::yaml::print(&document(&file.content)).as_bytes())
                .with_context(|| format!("cannot write {}", file.path.display()))?;
        }
        Ok(message)
    }

    fn index(&self, section: &str, name: &str) -> usize {
        let owner = self.0.iter().position(|file| file.content[section].get(name).is_some());
        owner.unwrap_or_else(|| self.default_index())
    }

    /// The first file that exists, else the last.
    fn default_index(&self) -> usize {
        self.0.iter().position(|file| file.exists).unwrap_or(self.0.len() - 1)
    }
}

/// Iterates over the fields of a JSON object. Any other value has none.
pub(crate) fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Converts a configuration to the form that kubectl writes: lists sorted by name, and the fields that it never omits.
pub(crate) fn document(config: &Value) -> Value {
    let mut document = config.clone();
    for (section, field) in SECTIONS {
        let mut entries: Vec<Value> = Vec::new();
        for (name, entry) in fields(&config[section]) {
            let mut entry = entry.clone();
            entry["name"] = json!(name);
            add_required_fields(&mut entry[field], field);
            entries.push(entry);
        }
        entries.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
        document[section] = if entries.is_empty() { Value::Null } else { entries.into() };
    }
    fill(&mut document, json!({"apiVersion": "v1", "kind": "Config", "current-context": ""}));
    if let Some(top) = document.as_object_mut() {
        top.retain(|key, value| key != "preferences" || fields(value).next().is_some());
    }
    document
}

fn add_required_fields(settings: &mut Value, field: &str) {
    if let Some(settings) = settings.as_object_mut() {
        settings.retain(|_, value| !value.is_null() && *value != "" && *value != false);
    }
    let always = match field {
        "cluster" => json!({"server": ""}),
        "context" => json!({"cluster": "", "user": ""}),
        _ => json!({}),
    };
    fill(settings, always);
    if let Some(exec) = settings.get_mut("exec").filter(|exec| exec.is_object()) {
        fill(exec, json!({"command": "", "args": null, "env": null, "provideClusterInfo": false}));
        if exec["apiVersion"].as_str().is_some_and(|version| version.ends_with("/v1beta1")) {
            fill(exec, json!({"interactiveMode": "IfAvailable"}));
        }
    }
}

fn fill(object: &mut Value, defaults: Value) {
    if object.is_null() {
        *object = json!({});
    }
    for (key, value) in fields(&defaults) {
        if object[key].is_null() {
            object[key] = value.clone();
        }
    }
}

fn parse(bytes: &[u8]) -> Result<Value> {
    let text = crate::text::decode(bytes, "the file")?;
    // YAML lacks the surrogate pairs of JSON.
    let mut documents = serde_json::from_str(&text)
        .map(|json: Value| vec![json])
        .or_else(|_| api::yaml::confidential::documents(&text))
        .map_err(|error| anyhow::anyhow!("{error}{}", input::yaml_hint(&text, &error.to_string())))?;
    ensure!(
        documents.len() < 2,
        "it has {} YAML documents; list separate files in KUBECONFIG",
        documents.len()
    );
    let mut config = documents.pop().unwrap_or_else(|| json!({}));
    ensure!(config.is_object(), "expected a mapping with clusters, users and contexts");
    for (key, expected) in [("kind", "Config"), ("apiVersion", "v1")] {
        let found = &config[key];
        ensure!(
            found.is_null() || found == "" || found == expected,
            "{key} is {found}, expected \"{expected}\""
        );
    }
    let current = &config["current-context"];
    ensure!(
        current.is_null() || current.is_string(),
        "current-context is {current}, expected a string; quote it"
    );
    for (section, field) in SECTIONS {
        let entries = match config[section].take() {
            Value::Null => Vec::new(),
            Value::Array(entries) => entries,
            _ => bail!("{section} must be a list"),
        };
        let mut named = Map::new();
        for (index, entry) in entries.into_iter().enumerate() {
            let name = entry["name"]
                .as_str()
                .with_context(|| format!("{section}[{index}].name must be a string"))?;
            let name = name.to_owned();
            ensure!(
                entry[field].is_null() || entry[field].is_object(),
                "{section}[{index}].{field} must be a mapping"
            );
            ensure!(named.insert(name.clone(), entry).is_none(), "duplicate name {name:?} in {section}");
        }
        config[section] = named.into();
    }
    if let Some(top) = config.as_object_mut() {
        top.retain(|_, value| !value.is_null());
    }
    Ok(config)
}

fn changed(before: &Value, after: &Value) -> BTreeSet<String> {
    let keys = fields(before).chain(fields(after)).map(|(key, _)| key);
    keys.filter(|key| before.get(key) != after.get(key)).cloned().collect()
}

fn assign(object: &mut Value, key: &str, source: &Value) {
    match (source.get(key), object.as_object_mut()) {
        (Some(value), _) => object[key] = value.clone(),
        (None, Some(object)) => drop(object.remove(key)),
        (None, None) => {}
    }
}

/// Replaces the file that `path` resolves to, keeping its mode and owner. A new file gets mode 0600.
pub(crate) fn replace(path: &Path, content: &[u8]) -> Result<()> {
    let mut path = std::path::absolute(path)?;
    for _ in 0..MAX_SYMLINKS {
        let Ok(target) = fs::read_link(&path) else { break };
        path = path.with_file_name("").join(target);
    }
    // Opened for writing, so that a read-only file stays as it is.
    let old = match OpenOptions::new().append(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        file => Some(file?.metadata()?),
    };
    ensure!(old.as_ref().is_none_or(|old| old.is_file()), "not a regular file");
    let file =
        AtomicFile::new(&path).mode(0o600).preserve(old.as_ref()).create_directories(0o777).concurrent();
    Ok(file.write(content).map_err(|error| error.source)?)
}

/// The lock file `FILE.lock`, which kubectl also creates while it writes.
struct Lock(Option<PathBuf>);

impl Lock {
    fn take(path: &Path) -> Result<Self> {
        let path = path.with_added_extension("lock");
        match OpenOptions::new().write(true).create_new(true).open(&path) {
            Ok(_) => Ok(Self(Some(path))),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                bail!("open {}: file exists; remove it unless another command is writing", path.display())
            }
            // A missing or read-only directory matters only if its file is written, and is reported then.
            Err(_) => Ok(Self(None)),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use super::*;

    #[test]
    fn the_first_file_wins_entry_by_entry() {
        let file = |path: &str, text: &str| File {
            path: path.into(),
            exists: true,
            content: parse(text.as_bytes()).unwrap(),
        };
        let files = Files(vec![
            file("/a/config", "current-context: ''\nusers: [{name: u, user: {token: first}}]"),
            file("/b/config", "current-context: c\nusers: [{name: u, user: {as: x}}, {name: v, user: {}}]"),
        ]);
        let merged = files.merged();
        assert_eq!(merged["current-context"], "c");
        assert_eq!(merged["users"]["u"]["user"], json!({"token": "first"}));
        assert_eq!(files.directory("users", "v"), Path::new("/b"));
        assert_eq!(files.origin("users", "new"), Path::new("/a/config"));
    }

    #[test]
    fn json_may_have_a_byte_order_mark_and_escapes() {
        let config = parse("\u{feff}{\"current-context\": \"\\ud83d\\ude80\"}".as_bytes()).unwrap();
        assert_eq!(config["current-context"], "\u{1f680}");
    }

    #[test]
    fn an_invalid_kubeconfig_is_rejected_with_its_cause() {
        for (text, cause) in [
            ("kind: Pod", "kind is \"Pod\""),
            ("users: {a: b}", "users must be a list"),
            ("users: [{name: 1}]", "users[0].name must be a string"),
            ("users: [{name: a}, {name: a}]", "duplicate name \"a\""),
            ("clusters: [{name: a, cluster: x}]", "clusters[0].cluster must be a mapping"),
            ("users: []\n---\nusers: []", "2 YAML documents"),
        ] {
            assert!(parse(text.as_bytes()).unwrap_err().to_string().contains(cause), "{text}");
        }
    }

    #[test]
    fn an_edit_keeps_links_modes_unknown_fields_and_other_files() {
        let directory = tempfile::tempdir().unwrap();
        let [first, link, second] = ["first", "link", "second"].map(|name| directory.path().join(name));
        fs::write(&first, "# untouched\n").unwrap();
        fs::write(&second, "later: 1\nusers: [{name: u, note: kept, user: {future: [x], token: a}}]")
            .unwrap();
        fs::set_permissions(&second, fs::Permissions::from_mode(0o640)).unwrap();
        symlink("second", &link).unwrap();
        let change = |_: &Files, config: &mut Value| {
            config["users"]["u"]["user"]["token"] = json!("b");
            Ok(String::new())
        };
        Files::edit(&[first.clone(), link.clone()], &change).unwrap();
        let written: Value = api::yaml::from_str(&fs::read_to_string(&second).unwrap()).unwrap();
        assert_eq!(
            written["users"],
            json!([{"name": "u", "note": "kept", "user": {"future": ["x"], "token": "b"}}])
        );
        assert_eq!(written["later"], 1);
        assert_eq!(fs::metadata(&second).unwrap().mode() & 0o777, 0o640);
        assert!(link.is_symlink());
        assert_eq!(fs::read_to_string(&first).unwrap(), "# untouched\n");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 3, "no lock or temporary file is left");

        fs::write(directory.path().join("link.lock"), "").unwrap();
        assert!(Files::edit(&[link], &change).unwrap_err().to_string().contains("link.lock: file exists"));
    }
}
