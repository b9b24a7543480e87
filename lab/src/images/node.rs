//! A node's containerd as the destination of images.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use wladm_host::node::host::Host;
use wladm_host::node::runtime::Containerd;
use wladm_host::node::runtime::images::with_platform_fallback;

use super::layout::{Layout, blob_path};
use crate::machine;
use crate::setup::output;
use crate::state::Lab;

const BUFFER_BYTES: usize = 1 << 20;

pub(super) struct Node<'a> {
    lab: &'a Lab,
    pub name: &'a str,
    /// `None` on a node of the first release, or one with a containerd of the user's.
    content_store: Option<PathBuf>,
    /// The digests of the blobs that the node has.
    pub digests: BTreeSet<String>,
}

impl<'a> Node<'a> {
    /// Lists the content of a running node.
    pub(super) fn open(lab: &'a Lab, name: &'a str) -> Result<Self> {
        let root = lab.root(&lab.machine(name)?.name);
        let containerd = Host::find(&root)?.as_ref().and_then(Containerd::on);
        let content_store =
            containerd.map(|own| root.join(&own.root[1..]).join("io.containerd.content.v1.content"));
        let list = spawn(lab, name, &["ctr", "--namespace=k8s.io", "content", "list", "--quiet"])?;
        Ok(Self {
            lab,
            name,
            content_store,
            digests: output(name, list)?.lines().map(str::to_owned).collect(),
        })
    }

    pub(super) fn blob_size(&self, digest: &str) -> Option<u64> {
        Some(self.content_store.as_ref()?.join(blob_path(digest)).metadata().ok()?.len())
    }

    /// Imports what the node lacks of a layout, adds the bytes to `copied` as they go, and returns the images' names.
    pub(super) fn import(&self, layout: &Layout, copied: &AtomicU64) -> Result<Vec<String>> {
        if self.content_store.is_some() {
            return self.pipe(
                layout,
                copied,
                &[&std::env::current_exe()?.to_string_lossy(), "image", "load", "-"],
            );
        }
        with_platform_fallback(|platform| {
            let import = ["ctr", "--namespace=k8s.io", "images", "import"];
            self.pipe(layout, copied, &[&import, platform.as_slice(), &["-"]].concat())
        })
    }

    fn pipe(&self, layout: &Layout, copied: &AtomicU64, command: &[&str]) -> Result<Vec<String>> {
        let mut child = spawn(self.lab, self.name, command)?;
        let pipe = CountingPipe(child.stdin.take().expect("it is piped"), copied);
        let written = layout.without(&self.digests).write(BufWriter::with_capacity(BUFFER_BYTES, pipe));
        // The node's error explains a broken pipe.
        let printed = output(self.name, child)?;
        written?;
        Ok(printed.lines().filter_map(|line| line.strip_prefix("Loaded ")).map(str::to_owned).collect())
    }
}

fn spawn(lab: &Lab, node: &str, words: &[&str]) -> Result<Child> {
    let mut command = machine::lab_command(lab)?;
    command.args(["exec", node, "--"]).args(words);
    Ok(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

struct CountingPipe<'a>(ChildStdin, &'a AtomicU64);

impl Write for CountingPipe<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.0.write(bytes)?;
        self.1.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
