//! Exports an image by name from Docker, Podman or buildah.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::empty;
use std::os::unix::fs::{PermissionsExt, chown};

use anyhow::{Context, Result, bail, ensure};
use nix::unistd::User;
use serde_json::Value;
use wladm_host::command::is_in_path;
use wladm_host::node::runtime::images::qualified;

use super::blob::{Blob, SCRATCH};
use super::layout::{Image, Layout, blob_path};
use crate::sudo;

/// A container engine, and the user whose images it shows if that is not root.
pub(super) struct Engine {
    pub binary: &'static str,
    user: Option<User>,
}

impl Engine {
    /// Finds the first engine that has the image. The images of the user who ran sudo come before root's.
    pub(super) fn with_image(name: &str) -> Result<Self> {
        ensure!(!name.starts_with(['/', '.', '-']) && !name.ends_with(".tar"), "there is no such file");
        ensure!(!name.contains('@'), "name the image by its tag, not its digest");
        let mut failures = String::new();
        for binary in ["docker", "podman", "buildah"].into_iter().filter(|binary| is_in_path(binary)) {
            for user in sudo::user().into_iter().map(Some).chain([None]) {
                let engine = Self { binary, user };
                match engine.run(&["inspect", "--type=image", name]) {
                    Ok(_) => return Ok(engine),
                    Err(error) => failures += &format!("\n  {error:#}"),
                }
            }
        }
        bail!("it is neither a file nor an image of Docker, Podman or buildah{failures}")
    }

    /// Exports the image under the name that a pod's `image: NAME` means. The blobs in `unneeded`, which maps digests
    /// to sizes, may hold zeros instead of their content.
    pub(super) fn export(&self, name: &str, unneeded: &BTreeMap<String, u64>) -> Result<Layout> {
        if self.binary == "docker" {
            // Without a tag, Docker would save all of the repository's images.
            let tag = if qualified(name).ends_with(":latest") && !name.ends_with(":latest") {
                ":latest"
            } else {
                ""
            };
            return Layout::read(&self.run(&["save", &format!("{name}{tag}")])?);
        }
        let scratch =
            tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o700)).tempdir_in(SCRATCH)?;
        let directory = scratch.path();
        let owner = self.user.as_ref().map(|user| user.uid.as_raw());
        fs::create_dir_all(directory.join("blobs/sha256"))?;
        // Podman and buildah skip a layer whose file exists. Exporting it would take most of a load's time.
        for (digest, size) in unneeded {
            let path = directory.join(blob_path(digest));
            File::create(&path)?.set_len(*size)?;
            chown(path, owner, None)?;
        }
        for part in ["blobs/sha256", "blobs", ""] {
            chown(directory.join(part), owner, None)?;
        }
        let path = directory.to_string_lossy();
        if self.binary == "podman" {
            self.run(&["save", "--quiet", "--format=oci-dir", "--uncompressed", "--output", &path, name])?;
        } else {
            self.run(&["push", "--quiet", name, &format!("oci:{path}")])?;
        }
        let open = |descriptor: &Value| {
            let digest = descriptor["digest"].as_str().context("the exported image lacks a digest")?;
            Blob::open(&directory.join(blob_path(digest)))
        };
        let index: Value = Blob::open(&directory.join("index.json"))?.json()?;
        let manifest: Value = open(&index["manifests"][0])?.json()?;
        let layers = manifest["layers"].as_array().into_iter().flatten().map(open).collect::<Result<_>>()?;
        Layout::of(&[Image { names: vec![name.to_owned()], config: open(&manifest["config"])?, layers }])
    }

    fn run(&self, arguments: &[&str]) -> Result<Blob> {
        let mut command = match &self.user {
            Some(user) => sudo::user_command(self.binary, user),
            None => sudo::root_command(self.binary),
        };
        Blob::output_of(command.args(arguments), empty())
    }
}
