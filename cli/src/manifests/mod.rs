//! Reads manifests from files, directories, URLs and standard input (kubectl's `FilenameOptions` and visitors).

pub(crate) mod documents;
pub(crate) mod env_file;
pub(crate) mod kustomize;

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use api::selector::Labels;
use clap::Args;
use serde_json::Value;

use crate::discovery::{Kind, Kinds};
use crate::failures::Failures;
use crate::lookup::Lookup;
use crate::resource_info::ResourceInfo;
use crate::session::Session;
use crate::text;

/// `-f`, `-R` and `-k`.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct FileArgs {
    /// Manifest file, directory or URL, in YAML or JSON; - is standard input. May be repeated.
    #[arg(short, long = "filename", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Read the directories given with --filename recursively.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Kustomization directory to build with an installed kustomize.
    #[arg(short, long, value_name = "DIRECTORY")]
    kustomize: Option<PathBuf>,
}

/// An object from a manifest, with its resolved kind and namespace.
#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    pub(crate) kind: Kind,
    pub(crate) namespace: String,
    pub(crate) object: Value,
    /// The file or URL that it came from, for messages.
    pub(crate) source: String,
}

impl Manifest {
    /// The object's name; empty if the server is to generate it.
    pub(crate) fn name(&self) -> &str {
        self.object.name()
    }

    /// Fails unless the name addresses one object.
    pub(crate) fn ensure_named(&self) -> Result<()> {
        ensure_name(self.name()).with_context(|| format!("error when reading \"{}\"", self.source))
    }

    /// The object's address on the server.
    pub(crate) fn target(&self) -> client::Target {
        self.kind.target(&self.namespace).named(self.name())
    }

    /// Pairs another object with this manifest's kind.
    pub(crate) fn with(&self, object: Value) -> ResourceInfo {
        ResourceInfo { kind: self.kind.clone(), object }
    }

    /// The context of an error, as `error when creating "web.yaml"`.
    pub(crate) fn when(&self, doing: &str) -> String {
        format!("error when {doing} {:?}", self.source)
    }
}

impl FileArgs {
    /// Whether no file is given.
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty() && self.kustomize.is_none()
    }

    /// Reads all manifests in order.
    pub(crate) async fn read(&self, session: &Session, failures: &mut Failures) -> Result<Vec<Manifest>> {
        self.read_selected(session, "", failures).await
    }

    /// Reads the manifests whose labels match, in order. A kind that the server lacks is a failure of that
    /// object alone, since the others may bring the kind.
    pub(crate) async fn read_selected(
        &self,
        session: &Session,
        selector: &str,
        failures: &mut Failures,
    ) -> Result<Vec<Manifest>> {
        self.read_checked(session, selector, |_, _| Ok(()), failures).await
    }

    /// Reads the selected manifests, and passes each object with its source to `check` before its kind is resolved.
    pub(crate) async fn read_checked(
        &self,
        session: &Session,
        selector: &str,
        check: fn(&Value, &str) -> Result<()>,
        failures: &mut Failures,
    ) -> Result<Vec<Manifest>> {
        let objects = self.objects(selector).await?;
        let kinds = session.kinds().await?;
        let resolved = objects.into_iter().map(|(source, object)| {
            check(&object, &source).and_then(|()| resolve_manifest(session, kinds, object, &source))
        });
        Ok(resolved.filter_map(|manifest| failures.record(manifest)).collect())
    }

    /// Reads the objects as they are written, without asking the server.
    pub(crate) async fn read_locally(
        &self,
        session: &Session,
        selector: &str,
        failures: &mut Failures,
    ) -> Result<Vec<ResourceInfo>> {
        let mut found = Vec::new();
        for (source, object) in self.objects(selector).await? {
            let checked = ensure_kind(&object, &source)
                .and_then(|()| ensure_typed(&object, &source))
                .and_then(|()| ensure_namespace(session, &object));
            found.extend(
                failures.record(checked).map(|()| ResourceInfo { kind: local_kind(&object), object }),
            );
        }
        ensure!(!found.is_empty() || !failures.is_empty(), "no objects passed to this command");
        Ok(found)
    }

    /// The bytes of the one file that `--raw` sends, if one is given.
    pub(crate) fn raw_body(&self) -> Result<Option<Vec<u8>>> {
        ensure!(!self.recursive, "--raw and --recursive are mutually exclusive");
        match (self.files.as_slice(), &self.kustomize) {
            ([], None) => Ok(None),
            ([path], None) if url(path).is_some() => bail!("--raw cannot read from a url"),
            ([path], None) => text::bytes(path).map(Some),
            _ => bail!("--raw can only use a single local file or stdin"),
        }
    }

    /// All objects with their sources. One malformed file fails them all, before anything is written.
    async fn objects(&self, selector: &str) -> Result<Vec<(String, Value)>> {
        let (selector, mut objects) = (Labels::parse(selector)?, Vec::new());
        for (source, text) in self.texts().await? {
            let selected =
                documents::objects(&text, &source)?.into_iter().filter(|item| selector.matches_object(item));
            objects.extend(selected.map(|object| (source.clone(), object)));
        }
        Ok(objects)
    }

    async fn texts(&self) -> Result<Vec<(String, String)>> {
        ensure!(!self.is_empty(), "must specify one of -f and -k");
        if let Some(directory) = &self.kustomize {
            ensure!(self.files.is_empty(), "only one of -f or -k can be specified");
            ensure!(!self.recursive, "the -k flag can't be used with -f or -R");
            return Ok(vec![(directory.display().to_string(), kustomize::build(directory)?)]);
        }
        let mut texts = Vec::new();
        for path in self.files.iter().flat_map(|given| split(given)) {
            if path == Path::new("-") {
                texts.push(("STDIN".to_owned(), text::read(&path)?));
            } else if let Some(url) = url(&path) {
                texts.push((url.to_owned(), text::decode(&crate::session::download(url).await?, url)?));
            } else {
                ensure!(path.exists(), "the path \"{}\" does not exist", path.display());
                let found = files(&path, self.recursive, true, &mut HashSet::new())?;
                ensure!(
                    !found.is_empty() || self.files.len() > 1,
                    "error reading [{}]: recognized file extensions are [.json .yaml .yml]",
                    path.display()
                );
                for file in found {
                    texts.push((file.display().to_string(), text::read(&file)?));
                }
            }
        }
        Ok(texts)
    }
}

/// `a.yaml,b.yaml` names two files, unless there is one of that name.
fn split(given: &Path) -> Vec<PathBuf> {
    match given.to_str() {
        Some(list) if !given.exists() => list.split(',').map(PathBuf::from).collect(),
        _ => vec![given.to_owned()],
    }
}

fn url(path: &Path) -> Option<&str> {
    path.to_str().filter(|text| text.starts_with("http://") || text.starts_with("https://"))
}

/// The manifest files at or below a path. `visited` keeps symbolic links from leading into a directory twice.
fn files(path: &Path, recursive: bool, named: bool, visited: &mut HashSet<PathBuf>) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        let is_manifest = path.extension().is_some_and(|end| end == "yaml" || end == "yml" || end == "json");
        return Ok(if named || is_manifest { vec![path.to_owned()] } else { Vec::new() });
    }
    if !visited.insert(path.canonicalize()?) {
        return Ok(Vec::new());
    }
    let mut entries: Vec<_> =
        path.read_dir()?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
    entries.sort();
    let mut found = Vec::new();
    for entry in entries.iter().filter(|entry| recursive || !entry.is_dir()) {
        found.extend(files(entry, recursive, false, visited)?);
    }
    Ok(found)
}

/// Resolves an object's kind through discovery, and defaults its namespace.
pub(crate) fn resolve_manifest(
    session: &Session,
    kinds: &Kinds,
    mut object: Value,
    source: &str,
) -> Result<Manifest> {
    ensure_typed(&object, source)?;
    let [api_version, kind, name, own] = ["apiVersion", "kind", "metadata.name", "metadata.namespace"]
        .map(|path| object.text(path).to_owned());
    let Some(kind) = kinds.find_by_kind(&api_version, &kind).cloned() else {
        bail!(
            "resource mapping not found for name: \"{name}\" namespace: \"{own}\" from \"{source}\": no matches for kind \"{kind}\" in version \"{api_version}\"\nensure CRDs are installed first",
        );
    };
    let mut namespace = String::new();
    if kind.is_namespaced {
        ensure_namespace(session, &object)?;
        namespace = if own.is_empty() { session.namespace.clone() } else { own };
        object["metadata"]["namespace"] = namespace.clone().into();
    } else if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("namespace");
    }
    Ok(Manifest { kind, namespace, object, source: source.to_owned() })
}

/// Rejects an object without a kind, in the words of the kubectl commands that do not validate manifests.
pub(crate) fn ensure_kind(object: &Value, source: &str) -> Result<()> {
    ensure!(!object.text("kind").is_empty(), "unable to decode \"{source}\": Object 'Kind' is missing");
    Ok(())
}

fn ensure_typed(object: &Value, source: &str) -> Result<()> {
    let is_missing = |name: &&str| object[name].as_str().is_none_or(str::is_empty);
    let missing: Vec<_> = ["apiVersion", "kind"].into_iter().filter(is_missing).collect();
    ensure!(
        missing.is_empty(),
        "error validating \"{source}\": error validating data: {} not set",
        missing.join(" and ")
    );
    Ok(())
}

fn ensure_namespace(session: &Session, object: &Value) -> Result<()> {
    let (own, wanted) = (object.namespace(), &session.namespace);
    ensure!(
        own.is_empty() || !session.is_namespace_given || own == wanted,
        "the namespace from the provided object \"{own}\" does not match the namespace \"{wanted}\". You must pass '--namespace={own}' to perform this operation."
    );
    Ok(())
}

/// The kind of an object without discovery. Only built-in kinds get their plural and scope.
pub(crate) fn local_kind(object: &Value) -> Kind {
    let api_version = object.text("apiVersion");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = object.text("kind");
    let builtin = api::builtin().iter().find(|known| known.group == group && known.kind == kind);
    Kind {
        group: group.to_owned(),
        version: version.to_owned(),
        kind: kind.to_owned(),
        plural: builtin.map(|known| known.plural.clone()).unwrap_or_default(),
        singular: kind.to_lowercase(),
        short_names: Vec::new(),
        categories: Vec::new(),
        is_namespaced: builtin.is_none_or(|known| known.namespaced),
    }
}

/// Checks that a name is one path segment. An empty one would address the whole collection.
pub(crate) fn ensure_name(name: &str) -> Result<()> {
    ensure!(!name.is_empty(), "resource name may not be empty");
    let is_segment = !matches!(name, "." | "..") && !name.contains(['/', '%', '?', '#']);
    ensure!(is_segment, "invalid resource name {name:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_links_to_itself_is_read_once() {
        let top = tempfile::tempdir().unwrap();
        std::fs::write(top.path().join("web.yaml"), "").unwrap();
        for link in ["a", "b"] {
            std::os::unix::fs::symlink(".", top.path().join(link)).unwrap();
        }
        assert_eq!(
            files(top.path(), true, true, &mut HashSet::new()).unwrap(),
            [top.path().join("web.yaml")]
        );
    }
}
