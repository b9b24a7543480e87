//! Images as an OCI layout. containerd imports a layout without the blobs that it has, but needs all of a Docker
//! archive, so that format is converted.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Seek, Write};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use base16ct::HexDisplay;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use wladm_host::node::runtime::images::qualified;

use super::blob::Blob;

const INDEX: &str = "index.json";
const NAME: &str = "io.containerd.image.name";
const REFERENCE: &str = "org.opencontainers.image.ref.name";
const MARKER: &str = "oci-layout";

/// The files of an archive, by path.
#[derive(Debug, Default)]
pub(super) struct Layout(BTreeMap<PathBuf, Blob>);

/// One image, with its layers from the base up.
pub(super) struct Image {
    pub names: Vec<String>,
    pub config: Blob,
    pub layers: Vec<Blob>,
}

/// An entry of a Docker archive's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

/// The path of a blob in a layout.
pub(super) fn blob_path(digest: &str) -> PathBuf {
    format!("blobs/{}", digest.replace(':', "/")).into()
}

impl Layout {
    /// Reads an OCI or Docker archive, which may be compressed.
    pub(super) fn read(archive: &Blob) -> Result<Self> {
        ensure!(archive.size > 0, "it is empty");
        let files = Self::list(&archive.decompressed()?)?;
        if files.get(MARKER).is_ok() {
            return files.with_qualified_names();
        }
        let manifest = files.get("manifest.json").and_then(|file| file.json());
        let images: Vec<DockerImage> = manifest.context("it is neither an OCI nor a Docker image archive")?;
        let resolve = |image: DockerImage| {
            let layers = image.layers.iter().map(|path| files.get(path)).collect::<Result<_>>()?;
            Ok(Image {
                names: image.repo_tags.unwrap_or_default(),
                config: files.get(&image.config)?,
                layers,
            })
        };
        Self::of(&images.into_iter().map(resolve).collect::<Result<Vec<_>>>()?)
    }

    /// Lays out images with uncompressed layers. Their digests are then the diff IDs, which containerd verifies.
    pub(super) fn of(images: &[Image]) -> Result<Self> {
        let mut layout = Self::default();
        let mut manifests = Vec::new();
        for image in images {
            let config: Value = image.config.json()?;
            let digests =
                Vec::<String>::deserialize(&config["rootfs"]["diff_ids"]).context("rootfs.diff_ids")?;
            ensure!(digests.len() == image.layers.len(), "an image's layers do not match its configuration");
            let mut layers = Vec::new();
            for (digest, layer) in digests.iter().zip(&image.layers) {
                layers.push(layout.add("layer.v1.tar", digest, layer.decompressed()?));
            }
            let manifest = json!({
                "schemaVersion": 2,
                "mediaType": "application/vnd.oci.image.manifest.v1+json",
                "config": layout.add_json("config.v1+json", &image.config.text()?)?,
                "layers": layers,
            });
            let mut descriptor = layout.add_json("manifest.v1+json", &manifest.to_string())?;
            descriptor["platform"] = json!({"os": config["os"], "architecture": config["architecture"]});
            for name in &image.names {
                descriptor["annotations"] = json!({NAME: qualified(name)});
                manifests.push(descriptor.clone());
            }
        }
        ensure!(!manifests.is_empty(), "it has no image with a name: save the image by its tag, not its ID");
        let index = json!({"schemaVersion": 2, "manifests": manifests});
        for (path, document) in [(INDEX, index), (MARKER, json!({"imageLayoutVersion": "1.0.0"}))] {
            layout.0.insert(path.into(), Blob::spool(document.to_string().as_bytes())?);
        }
        Ok(layout)
    }

    /// Leaves out the blobs with these digests.
    pub(super) fn without(&self, digests: &BTreeSet<String>) -> Self {
        let mut files = self.0.clone();
        for digest in digests {
            files.remove(&blob_path(digest));
        }
        Self(files)
    }

    /// The bytes of all files.
    pub(super) fn size(&self) -> u64 {
        self.0.values().map(|blob| blob.size).sum()
    }

    /// A hash that identifies the images and their names.
    pub(super) fn id(&self) -> Result<String> {
        Ok(format!("{:x}", HexDisplay(&Sha256::digest(self.get(INDEX)?.text()?))))
    }

    /// The images' names, if each has one.
    pub(super) fn names(&self) -> Option<Vec<Value>> {
        let index: Value = self.get(INDEX).ok()?.json().ok()?;
        index["manifests"].as_array()?.iter().map(|entry| entry["annotations"].get(NAME).cloned()).collect()
    }

    /// Writes the layout as a tar archive.
    pub(super) fn write(&self, output: impl Write) -> std::io::Result<()> {
        let mut archive = tar::Builder::new(output);
        for (path, blob) in &self.0 {
            let mut header = tar::Header::new_gnu();
            header.set_size(blob.size);
            header.set_mode(0o644);
            archive.append_data(&mut header, path, blob.clone())?;
        }
        archive.into_inner()?.flush()
    }

    fn list(archive: &Blob) -> Result<Self> {
        let mut files = BTreeMap::new();
        let mut links = Vec::new();
        (&*archive.file).rewind()?;
        for entry in tar::Archive::new(&*archive.file).entries_with_seek()? {
            // The library's error quotes the file's bytes.
            let entry = entry.map_err(|_| anyhow!("it is not a complete tar archive"))?;
            let path = clean(&entry.path()?);
            if entry.header().entry_type().is_file() {
                let blob = Blob { offset: entry.raw_file_position(), size: entry.size(), ..archive.clone() };
                ensure!(blob.offset.saturating_add(blob.size) <= archive.size, "it is truncated");
                files.insert(path, blob);
            } else if let Some(target) = entry.link_name()? {
                // Docker stores a repeated layer as a symbolic link.
                links.push((clean(&path.with_file_name(&*target)), path));
            }
        }
        for (target, path) in links {
            files.extend(files.get(&target).cloned().map(|blob| (path, blob)));
        }
        Ok(Self(files))
    }

    /// containerd stores a short name such as skopeo's `web:1` as it is. No pod finds that name, and containers can then
    /// fail to start under the image's other names too.
    fn with_qualified_names(mut self) -> Result<Self> {
        let mut index: Value = self.get(INDEX)?.json().context(INDEX)?;
        let entries = index.get_mut("manifests").and_then(Value::as_array_mut);
        for entry in entries.context("index.json has no manifests")? {
            let annotations = &entry["annotations"];
            let name = match (annotations[NAME].as_str(), annotations[REFERENCE].as_str()) {
                (Some(name), _) => qualified(name),
                (None, Some(name)) if name.contains([':', '/']) => qualified(name),
                (None, Some(tag)) => bail!("an image has only the tag {tag:?}: save it as NAME:TAG"),
                (None, None) => continue,
            };
            entry["annotations"][NAME] = name.into();
        }
        self.0.insert(INDEX.into(), Blob::spool(index.to_string().as_bytes())?);
        Ok(self)
    }

    fn get(&self, path: &str) -> Result<Blob> {
        self.0.get(&clean(Path::new(path))).cloned().with_context(|| format!("{path} is missing"))
    }

    /// Adds a blob, and returns its descriptor.
    fn add(&mut self, kind: &str, digest: &str, blob: Blob) -> Value {
        let size = blob.size;
        self.0.insert(blob_path(digest), blob);
        json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size})
    }

    fn add_json(&mut self, kind: &str, text: &str) -> Result<Value> {
        let digest = format!("sha256:{:x}", HexDisplay(&Sha256::digest(text)));
        Ok(self.add(kind, &digest, Blob::spool(text.as_bytes())?))
    }
}

fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        if let Component::Normal(name) = part {
            clean.push(name);
        } else if part == Component::ParentDir {
            clean.pop();
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn docker_archive(tags: Value) -> Vec<u8> {
        let manifest =
            json!([{"Config": "c.json", "RepoTags": tags, "Layers": ["1/layer.tar", "./top.tar"]}]);
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        for (path, text) in [
            ("base.tar", "base"),
            ("top.tar", "top"),
            ("c.json", r#"{"rootfs": {"diff_ids": ["sha256:aa", "sha256:bb"]}}"#),
            ("manifest.json", &manifest.to_string()),
        ] {
            header.set_size(text.len() as u64);
            archive.append_data(&mut header, path, text.as_bytes()).unwrap();
        }
        header.set_size(0);
        header.set_entry_type(tar::EntryType::Symlink);
        archive.append_link(&mut header, "1/layer.tar", "../base.tar").unwrap();
        archive.into_inner().unwrap()
    }

    #[test]
    fn a_compressed_docker_archive_becomes_a_layout_without_the_layers_that_a_node_has() -> Result<()> {
        let archive = Blob::output_of(&mut Command::new("gzip"), &docker_archive(json!(["web:1"]))[..])?;
        let mut sent = Vec::new();
        Layout::read(&archive)?.without(&["sha256:aa".to_owned()].into()).write(&mut sent)?;
        let sent = Layout::read(&Blob::spool(&sent[..])?)?;
        assert!(sent.get("blobs/sha256/aa").is_err());
        assert_eq!(sent.get("blobs/sha256/bb")?.text()?, "top");
        let entry = &sent.get(INDEX)?.json::<Value>()?["manifests"][0];
        assert_eq!(entry["annotations"]["io.containerd.image.name"], "docker.io/library/web:1");
        let manifest: Value = sent.0[&blob_path(entry["digest"].as_str().unwrap())].json()?;
        assert_eq!(manifest["layers"][0]["size"], "base".len());
        Ok(())
    }

    #[test]
    fn an_oci_archive_gets_the_names_that_pods_look_up() {
        for (annotations, expected) in [
            (json!({REFERENCE: "web:1"}), Some("docker.io/library/web:1")),
            (json!({REFERENCE: "1", NAME: "localhost/web:1"}), Some("localhost/web:1")),
            (json!({REFERENCE: "1"}), None),
        ] {
            let index = json!({"manifests": [{"annotations": annotations}]}).to_string();
            let index = Blob::spool(index.as_bytes()).unwrap();
            let layout = Layout(BTreeMap::from([(PathBuf::from(INDEX), index)])).with_qualified_names();
            assert_eq!(
                layout.ok().map(|layout| layout.names().unwrap()),
                expected.map(|name| vec![json!(name)])
            );
        }
    }

    #[test]
    fn the_archives_of_each_engine_are_read_with_full_names() -> Result<()> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../wladm/testdata/images");
        for (file, expected) in [
            ("docker-containerd.tar", "docker.io/library/web:1"),
            ("docker-classic.tar", "docker.io/library/web:1"),
            ("podman-docker.tar", "localhost/web:1"),
            ("podman-oci.tar", "localhost/web:1"),
            ("buildah-docker.tar", "docker.io/library/web:1"),
            ("buildah-oci.tar", "docker.io/library/web:1"),
        ] {
            let layout = Layout::read(&Blob::open(&directory.join(file))?)?;
            assert_eq!(layout.names().unwrap()[0], expected, "{file}");
        }
        Ok(())
    }

    #[test]
    fn an_unusable_archive_is_rejected_with_its_cause() {
        let unnamed = docker_archive(Value::Null);
        for (bytes, cause) in [
            (&b""[..], "empty"),
            (b"FROM scratch", "not a complete tar"),
            (&[0; 1024], "neither an OCI nor a Docker"),
            (&unnamed[..514], "truncated"),
            (&unnamed, "by its tag"),
        ] {
            let error = Layout::read(&Blob::spool(bytes).unwrap()).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
