//! Objects from files, folders and standard input.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use serde_json::Value;

use crate::discovery::{Kind, Kinds};
use crate::failures::Failures;
use crate::session::Session;

/// `-f` and its company.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct FileArgs {
    /// Files or directories with manifests in YAML or JSON; - is standard input.
    #[arg(short, long = "filename", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Process directories recursively.
    #[arg(short = 'R', long)]
    recursive: bool,
}

/// An object, its kind, and where it belongs.
#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    pub(crate) kind: Kind,
    pub(crate) namespace: String,
    pub(crate) object: Value,
    /// Where it was read, for messages.
    pub(crate) source: String,
}

impl Manifest {
    /// The object's name.
    pub(crate) fn name(&self) -> &str {
        self.object["metadata"]["name"].as_str().unwrap_or_default()
    }
}

impl FileArgs {
    /// Whether no file is given.
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Reads all manifests in order; lists are taken apart. What the server has no kind for is a failure
    /// of its own: the others may bring that kind.
    pub(crate) async fn read(&self, session: &Session, failures: &mut Failures) -> Result<Vec<Manifest>> {
        let kinds = session.kinds().await?;
        let mut manifests = Vec::new();
        for (source, text) in self.texts()? {
            let documents = api::yaml::documents(&text).map_err(|error| {
                anyhow::anyhow!("error parsing {source}: error converting YAML to JSON: {error}")
            })?;
            for document in documents {
                let is_list = document["kind"].as_str().is_some_and(|kind| kind.ends_with("List"));
                let objects = match document["items"].as_array() {
                    Some(items) if is_list => items.clone(),
                    _ => vec![document],
                };
                for object in objects {
                    manifests.extend(failures.note(place(session, kinds, object, &source)));
                }
            }
        }
        ensure!(!manifests.is_empty() || !failures.is_empty(), "no objects passed to this command");
        Ok(manifests)
    }

    fn texts(&self) -> Result<Vec<(String, String)>> {
        let mut texts = Vec::new();
        for path in &self.files {
            if path == Path::new("-") {
                let mut text = String::new();
                std::io::stdin().read_to_string(&mut text)?;
                texts.push(("STDIN".to_owned(), text));
                continue;
            }
            ensure!(path.exists(), "the path \"{}\" does not exist", path.display());
            for file in files(path, self.recursive, true)? {
                let text = std::fs::read_to_string(&file)
                    .with_context(|| format!("cannot read {}", file.display()))?;
                texts.push((file.display().to_string(), text));
            }
        }
        Ok(texts)
    }
}

fn files(path: &Path, recursive: bool, named: bool) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        let is_manifest = path.extension().is_some_and(|end| end == "yaml" || end == "yml" || end == "json");
        return Ok(if named || is_manifest { vec![path.to_owned()] } else { Vec::new() });
    }
    let mut entries: Vec<_> =
        path.read_dir()?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
    entries.sort();
    let mut found = Vec::new();
    for entry in entries.iter().filter(|entry| recursive || !entry.is_dir()) {
        found.extend(files(entry, recursive, false)?);
    }
    Ok(found)
}

fn place(session: &Session, kinds: &Kinds, mut object: Value, source: &str) -> Result<Manifest> {
    let word = |name: &str| object[name].as_str().unwrap_or_default().to_owned();
    let (api_version, kind) = (word("apiVersion"), word("kind"));
    for (name, value) in [("apiVersion", &api_version), ("kind", &kind)] {
        ensure!(!value.is_empty(), "error validating \"{source}\": error validating data: {name} not set");
    }
    let Some(kind) = kinds.of_manifest(&api_version, &kind).cloned() else {
        bail!(
            "resource mapping not found for name: \"{}\" namespace: \"{}\" from \"{source}\": no matches for kind \"{kind}\" in version \"{api_version}\"\nensure CRDs are installed first",
            object["metadata"]["name"].as_str().unwrap_or_default(),
            object["metadata"]["namespace"].as_str().unwrap_or_default(),
        );
    };
    ensure_name(object["metadata"]["name"].as_str().unwrap_or_default())
        .with_context(|| format!("error when reading \"{source}\""))?;
    let own = object["metadata"]["namespace"].as_str().unwrap_or_default().to_owned();
    if !kind.is_namespaced {
        return Ok(Manifest { kind, namespace: String::new(), object, source: source.to_owned() });
    }
    let wanted = &session.namespace;
    ensure!(
        own.is_empty() || !session.is_namespace_given || own == *wanted,
        "the namespace from the provided object \"{own}\" does not match the namespace \"{wanted}\". You must pass '--namespace={own}' to perform this operation."
    );
    let namespace = if own.is_empty() { wanted.clone() } else { own };
    object["metadata"]["namespace"] = namespace.clone().into();
    Ok(Manifest { kind, namespace, object, source: source.to_owned() })
}

/// A name is the last part of a path: without one, the path means all objects of the kind.
pub(crate) fn ensure_name(name: &str) -> Result<()> {
    ensure!(!name.is_empty(), "resource name may not be empty");
    let is_segment = !matches!(name, "." | "..") && !name.contains(['/', '%', '?', '#']);
    ensure!(is_segment, "invalid resource name {name:?}");
    Ok(())
}
