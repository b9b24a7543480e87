//! Builds small images without a container engine or a network.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use wladm_host::command::run;
use wladm_host::image::archive::{self, Layer};

use super::{busybox, dockerfile};

/// Flags of `wladm image build`.
#[derive(Args, Debug)]
pub struct BuildArgs {
    /// The build context: the directory with the Dockerfile and the files that it copies.
    directory: PathBuf,
    /// Name of the image, as web:1.
    #[arg(long, short, value_name = "NAME")]
    tag: String,
    /// The image archive to write, which `wladm lab image load`, `docker load` and others read.
    #[arg(long, short, value_name = "FILE")]
    output: PathBuf,
}

/// Builds the image and writes its archive.
pub(crate) fn build(args: &BuildArgs) -> Result<()> {
    let path = args.directory.join("Dockerfile");
    let text = input::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let parsed = dockerfile::parse(&text)?;
    let mut tree = Tree::default();
    match parsed.base.split(':').next() {
        Some("scratch") => {}
        Some("busybox") => add_busybox(&mut tree)?,
        _ => bail!(
            "FROM {}: only scratch and busybox can be built upon without a container engine",
            parsed.base
        ),
    }
    for (sources, target) in &parsed.copies {
        for source in sources {
            let into = target.ends_with('/') || sources.len() > 1;
            copy(&mut tree, &args.directory.join(source), target, into)?;
        }
    }
    archive::write(&args.output, &args.tag, tree.into_layer()?, parsed.settings)
}

/// An image's files by path, so that a parent precedes its children.
#[derive(Default)]
struct Tree(BTreeMap<String, Entry>);

enum Entry {
    Directory { mode: u32 },
    File { content: Vec<u8>, mode: u32 },
    Link(PathBuf),
}

impl Tree {
    /// Adds or replaces an entry, and creates its parents.
    fn insert(&mut self, path: &str, entry: Entry) -> Result<()> {
        ensure!(
            matches!(entry, Entry::Directory { .. }) || !self.is_directory(path),
            "cannot replace the directory /{path} with a file"
        );
        if let Some((parent, _)) = path.rsplit_once('/') {
            self.ensure_directory(parent);
        }
        self.0.insert(path.to_owned(), entry);
        Ok(())
    }

    /// Creates a directory and its parents. Those that exist keep their modes.
    fn ensure_directory(&mut self, mut path: &str) {
        while !self.is_directory(path) {
            self.0.insert(path.to_owned(), Entry::Directory { mode: 0o755 });
            path = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        }
    }

    fn is_directory(&self, path: &str) -> bool {
        path.is_empty() || matches!(self.0.get(path), Some(Entry::Directory { .. }))
    }

    fn into_layer(self) -> Result<Layer> {
        let mut layer = Layer::default();
        for (path, entry) in self.0 {
            match entry {
                Entry::Directory { mode } => layer.directory(&path, mode)?,
                Entry::File { content, mode } => layer.file(&path, &content, mode)?,
                Entry::Link(target) => layer.link(&path, &target)?,
            }
        }
        Ok(layer)
    }
}

/// Copies one source of a COPY. As in Docker, a directory gives the target its contents but not its own mode.
fn copy(tree: &mut Tree, source: &Path, target: &str, into: bool) -> Result<()> {
    let target = target.trim_matches('/');
    if source.is_dir() && !source.is_symlink() {
        tree.ensure_directory(target);
        return copy_contents(tree, source, target);
    }
    match source.file_name().and_then(|name| name.to_str()) {
        Some(name) if into || tree.is_directory(target) => copy_entry(tree, source, &join(target, name)),
        _ => copy_entry(tree, source, target),
    }
}

fn copy_contents(tree: &mut Tree, source: &Path, target: &str) -> Result<()> {
    for entry in fs::read_dir(source)?.collect::<std::io::Result<Vec<_>>>()? {
        let name = entry.file_name().into_string().ok().context("file names must be UTF-8")?;
        copy_entry(tree, &entry.path(), &join(target, &name))?;
    }
    Ok(())
}

/// Copies a file, link or directory with its mode, which also replaces that of an existing directory.
fn copy_entry(tree: &mut Tree, source: &Path, path: &str) -> Result<()> {
    let data = fs::symlink_metadata(source).with_context(|| format!("cannot read {}", source.display()))?;
    let mode = data.permissions().mode() & 0o7777;
    if data.is_dir() {
        tree.insert(path, Entry::Directory { mode })?;
        copy_contents(tree, source, path)
    } else if data.is_symlink() {
        tree.insert(path, Entry::Link(fs::read_link(source)?))
    } else {
        tree.insert(path, Entry::File { content: fs::read(source)?, mode })
    }
}

fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") }
}

/// Adds busybox with a link for each of its applets, and the few files that applications expect.
fn add_busybox(tree: &mut Tree) -> Result<()> {
    let found = busybox::find()?;
    let tools = run(&found.to_string_lossy(), &["--list"])?;
    let binary = fs::read(&found)?;

    tree.insert("bin/busybox", Entry::File { content: binary, mode: 0o755 })?;
    for library in busybox::libraries(&found)? {
        let content = fs::read(&library).with_context(|| format!("cannot read {library}"))?;
        tree.insert(library.trim_start_matches('/'), Entry::File { content, mode: 0o755 })?;
    }
    for tool in tools.lines().filter(|tool| *tool != "busybox") {
        tree.insert(&format!("bin/{tool}"), Entry::Link("busybox".into()))?;
    }
    for (directory, mode) in [("root", 0o700), ("tmp", 0o1777), ("var", 0o755)] {
        tree.insert(directory, Entry::Directory { mode })?;
    }
    for (path, text) in [
        ("etc/passwd", "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n"),
        ("etc/group", "root:x:0:\nnogroup:x:65534:\n"),
    ] {
        tree.insert(path, Entry::File { content: text.into(), mode: 0o644 })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_keeps_the_modes_below_its_source() {
        let context = tempfile::tempdir().unwrap();
        let path = |name: &str| context.path().join(name);
        fs::create_dir_all(path("root/tmp")).unwrap();
        fs::write(path("root/tmp/su"), "").unwrap();
        for (name, mode) in [("root", 0o700), ("root/tmp", 0o2770), ("root/tmp/su", 0o4755)] {
            fs::set_permissions(path(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        for (source, target, expected) in [
            ("root", "/", "tmp=2770 tmp/su=4755"),
            ("root", "/a/b", "a=755 a/b=755 a/b/tmp=2770 a/b/tmp/su=4755 tmp=1777"),
            ("root/tmp", "/tmp", "tmp=1777 tmp/su=4755"),
            ("root/tmp/su", "/tmp", "tmp=1777 tmp/su=4755"),
        ] {
            let mut tree = Tree::default();
            tree.insert("tmp", Entry::Directory { mode: 0o1777 }).unwrap();
            copy(&mut tree, &path(source), target, false).unwrap();
            let modes = tree.0.iter().map(|(path, entry)| match entry {
                Entry::Directory { mode } | Entry::File { mode, .. } => format!("{path}={mode:o}"),
                Entry::Link(_) => path.clone(),
            });
            assert_eq!(Vec::from_iter(modes).join(" "), expected, "COPY {source} {target}");
        }

        let mut tree = Tree::default();
        tree.ensure_directory("tmp/su");
        let error = copy(&mut tree, &path("root"), "/", true).unwrap_err();
        assert_eq!(error.to_string(), "cannot replace the directory /tmp/su with a file");
    }
}
