//! `wladm lab image load`: copies images to the nodes, and keeps them for the nodes that the autoscaler adds later.

mod blob;
mod engine;
mod layout;
mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use process::terminal::built;
use wladm_host::progress::{Progress, Timeout};

use self::blob::Blob;
use self::engine::Engine;
use self::layout::Layout;
use self::node::Node;
use crate::state::Lab;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// Loads an archive, standard input or an engine's image. Without `names`, it loads on all present and future nodes.
pub(crate) fn run(lab: &Lab, source: &Path, names: &[String]) -> Result<()> {
    let context = || format!("cannot load {}", source.display());
    if lab.autoscaling.is_none() || !names.is_empty() {
        let nodes = open_nodes(lab, names)?;
        return copy(&read(lab, source, &nodes).with_context(context)?, source, &nodes);
    }
    let layout = read(lab, source, &[]).with_context(context)?;
    let archive = cache(lab, &layout).context("cannot keep the image for later nodes")?;
    // Opened again: a node that became ready meanwhile has missed the copy.
    let lab = Lab::open(&lab.directory)?.without_transient();
    let loaded = open_nodes(&lab, &[]).and_then(|nodes| copy(&layout, source, &nodes));
    if loaded.is_err() {
        // A damaged image would fail every new node.
        wladm_host::files::remove(&archive)?;
    } else if let Some(images) = layout.names() {
        let names_in = |path: &Path| Layout::read(&Blob::open(path).ok()?).ok()?.names();
        for replaced in
            cached(&lab).iter().filter(|path| **path != archive && names_in(path).as_ref() == Some(&images))
        {
            wladm_host::files::remove(replaced)?;
        }
    }
    loaded
}

/// Lists the cached archives in the order in which they were loaded: a later one may move a tag.
pub(crate) fn cached(lab: &Lab) -> Vec<PathBuf> {
    archives_in(&lab.directory.join("images"))
}

fn archives_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut all: Vec<_> =
        entries.map(|entry| entry.path()).filter(|path| path.extension() == Some("tar".as_ref())).collect();
    all.sort_by_cached_key(|path| modified(path));
    all
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|data| data.modified()).ok()
}

/// The mtime that puts a new archive last in `directory`, even if the clock was set back.
fn next_mtime(directory: &Path, now: SystemTime) -> SystemTime {
    let last = archives_in(directory).last().and_then(|path| modified(path));
    last.map_or(now, |last| now.max(last + Duration::from_secs(1)))
}

fn cache(lab: &Lab, layout: &Layout) -> Result<PathBuf> {
    let directory = lab.directory.join("images");
    let path = directory.join(format!("{}.tar", layout.id()?));
    fs::create_dir_all(&directory)?;
    let partial = tempfile::NamedTempFile::new_in(&directory)?;
    layout.write(&partial)?;
    partial.as_file().set_modified(next_mtime(&directory, SystemTime::now()))?;
    partial.as_file().sync_all()?;
    partial.persist(&path)?;
    Ok(path)
}

fn open_nodes<'a>(lab: &'a Lab, names: &'a [String]) -> Result<Vec<Node<'a>>> {
    let all = lab.machines.iter().map(|one| &one.name).filter(|_| names.is_empty());
    all.chain(names).map(|name| Node::open(lab, name)).collect()
}

/// Reads the source. The result may lack the content of blobs that all of `nodes` have.
fn read(lab: &Lab, source: &Path, nodes: &[Node<'_>]) -> Result<Layout> {
    let mut progress = progress();
    let name = source.to_string_lossy();
    if name == "-" {
        ensure!(
            !stdin().is_terminal(),
            "standard input is a terminal: pipe an image archive into the command"
        );
        progress.show("Reading standard input");
        return Layout::read(&Blob::spool(stdin().lock())?);
    }
    // An image often has the name of the directory that it is built from.
    if source.exists() && !source.is_dir() {
        progress.show(&format!("Reading {name}"));
        return Layout::read(&Blob::open(source)?);
    }
    ensure!(
        !source.join("oci-layout").exists(),
        "it is a directory: run `{}`",
        command!(
            "tar -cC {} . | {}",
            std::path::absolute(source)?.display(),
            built(&lab.suggest("image load -"))
        )
    );
    let engine = Engine::with_image(&name)?;
    progress.show(&format!("Exporting {name} from {}", engine.binary));
    engine.export(&name, &common_blobs(nodes))
}

/// The digests and sizes of the blobs that every node has.
fn common_blobs(nodes: &[Node<'_>]) -> BTreeMap<String, u64> {
    let Some(first) = nodes.first() else { return BTreeMap::new() };
    let common =
        first.digests.iter().filter(|digest| nodes.iter().all(|node| node.digests.contains(*digest)));
    common.filter_map(|digest| Some((digest.clone(), first.blob_size(digest)?))).collect()
}

fn copy(layout: &Layout, source: &Path, nodes: &[Node<'_>]) -> Result<()> {
    let lacking = |node: &Node<'_>| layout.without(&node.digests).size();
    let total: u64 = nodes.iter().map(lacking).sum();
    let copied = AtomicU64::new(0);
    let results: Vec<_> = thread::scope(|scope| {
        let imports = Vec::from_iter(nodes.iter().map(|node| scope.spawn(|| node.import(layout, &copied))));
        let mut progress = progress();
        while !imports.iter().all(|import| import.is_finished()) {
            match copied.load(Ordering::Relaxed) * 10 / total.max(1) {
                tenths @ ..10 => progress.show(&format!("Copying {}: {}%", size(total), tenths * 10)),
                _ => progress.show("Unpacking"),
            }
            thread::sleep(PROGRESS_INTERVAL);
        }
        imports.into_iter().map(|import| import.join().expect("an import does not panic")).collect()
    });
    let mut images = BTreeSet::new();
    for (node, result) in nodes.iter().zip(results) {
        images.extend(result.context("cannot load the image")?);
        let source = if source == "-" { Path::new("the image") } else { source };
        println!("{} has {} ({} copied)", node.name, source.display(), size(lacking(node)));
    }
    for image in images {
        println!("Loaded {image}");
        if image.ends_with(":latest") {
            eprintln!(
                "warning: a pod pulls an image tagged `latest`, unless it has imagePullPolicy: IfNotPresent"
            );
        }
    }
    Ok(())
}

/// A progress line on which nothing waits.
fn progress() -> Progress {
    Progress::new(Timeout { timeout: 0 })
}

fn size(bytes: u64) -> String {
    if bytes < 1_000_000 {
        format!("{:.1} kB", bytes as f64 / 1e3)
    } else {
        format!("{:.1} MB", bytes as f64 / 1e6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archives_stay_in_the_order_of_loading_when_the_clock_is_set_back() {
        let directory = tempfile::tempdir().unwrap();
        let loaded = [("c.tar", 20), ("b.tar", 10), ("a.tar", 30)].map(|(name, hour)| {
            let path = directory.path().join(name);
            let mtime = next_mtime(directory.path(), SystemTime::UNIX_EPOCH + Duration::from_hours(hour));
            fs::File::create(&path).unwrap().set_modified(mtime).unwrap();
            path
        });
        assert_eq!(archives_in(directory.path()), loaded);
    }
}
