//! Container images as files: OCI layout in a tar archive, which containerd, docker, podman and
//! skopeo read.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};

/// One layer of files. Times and owners are fixed, so that the same input makes the same image.
pub struct Layer {
    tar: Builder<Vec<u8>>,
}

/// The `config` of an OCI image: what its containers run, and how.
#[derive(Clone, Debug, Default)]
pub struct ImageConfig {
    /// The binary and its first arguments.
    pub entrypoint: Vec<String>,
    /// Further arguments, which the user of the image may replace.
    pub command: Vec<String>,
    /// Environment variables, as `NAME=value`.
    pub environment: Vec<String>,
    /// The user, by name or as `65535:65535`; root if empty.
    pub user: String,
    /// The working directory; `/` if empty.
    pub working_dir: String,
    /// Exposed ports, as `80/tcp`.
    pub ports: Vec<String>,
    /// The image's labels.
    pub labels: BTreeMap<String, String>,
}

impl Default for Layer {
    fn default() -> Self {
        Self { tar: Builder::new(Vec::new()) }
    }
}

impl Layer {
    /// Adds a file; `path` is relative to the image's root, as all paths here.
    pub fn file(&mut self, path: &str, content: &[u8], mode: u32) -> Result<()> {
        let mut header = header(EntryType::Regular, mode);
        header.set_size(content.len() as u64);
        Ok(self.tar.append_data(&mut header, path, content)?)
    }

    /// Adds a directory.
    pub fn directory(&mut self, path: &str, mode: u32) -> Result<()> {
        Ok(self.tar.append_data(&mut header(EntryType::Directory, mode), path, std::io::empty())?)
    }

    /// Adds a symbolic link.
    pub fn link(&mut self, path: &str, target: &Path) -> Result<()> {
        Ok(self.tar.append_link(&mut header(EntryType::Symlink, 0o777), path, target)?)
    }
}

fn header(kind: EntryType, mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(0);
    header
}

struct Blob {
    descriptor: Value,
    content: Vec<u8>,
}

impl Blob {
    fn new(kind: &str, content: Vec<u8>) -> Self {
        let descriptor = json!({
            "mediaType": format!("application/vnd.oci.image.{kind}"),
            "digest": format!("sha256:{}", digest(&content)),
            "size": content.len(),
        });
        Self { descriptor, content }
    }

    fn path(&self) -> String {
        format!("blobs/sha256/{}", digest(&self.content))
    }
}

fn digest(content: &[u8]) -> String {
    crate::text::hex(&Sha256::digest(content))
}

/// Writes an image of one layer. `name` may be short, as `web:1`.
pub fn write(path: &Path, name: &str, layer: Layer, settings: ImageConfig) -> Result<()> {
    let name = full_name(name);
    let layer = Blob::new("layer.v1.tar", layer.tar.into_inner()?);
    let config = Blob::new("config.v1+json", serde_json::to_vec(&config(&layer, settings))?);
    let manifest = Blob::new(
        "manifest.v1+json",
        serde_json::to_vec(&json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": config.descriptor,
            "layers": [layer.descriptor],
        }))?,
    );
    let mut entry = manifest.descriptor.clone();
    entry["annotations"] = json!({
        "io.containerd.image.name": name,
        "org.opencontainers.image.ref.name": name.rsplit_once(':').map_or("latest", |(_, tag)| tag),
    });
    let index = json!({ "schemaVersion": 2, "manifests": [entry] });
    // Docker before version 25 reads this one instead of the index.
    let docker = json!([{ "Config": config.path(), "RepoTags": [name], "Layers": [layer.path()] }]);

    let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    let mut archive = Layer { tar: Builder::new(Vec::new()) };
    archive.file("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#, 0o644)?;
    archive.file("index.json", &serde_json::to_vec(&index)?, 0o644)?;
    archive.file("manifest.json", &serde_json::to_vec(&docker)?, 0o644)?;
    for blob in [&manifest, &config, &layer] {
        archive.file(&blob.path(), &blob.content, 0o644)?;
    }
    std::io::Write::write_all(&mut &file, &archive.tar.into_inner()?)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// This machine's architecture, as OCI images name it.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn config(layer: &Blob, settings: ImageConfig) -> Value {
    let mut environment = settings.environment;
    if !environment.iter().any(|one| one.starts_with("PATH=")) {
        environment.insert(0, "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin".to_owned());
    }
    let ports: BTreeMap<String, Value> = settings.ports.into_iter().map(|port| (port, json!({}))).collect();
    json!({
        "architecture": architecture(),
        "os": "linux",
        "config": {
            "Entrypoint": settings.entrypoint,
            "Cmd": settings.command,
            "Env": environment,
            "User": settings.user,
            "WorkingDir": settings.working_dir,
            "ExposedPorts": ports,
            "Labels": settings.labels,
        },
        "rootfs": { "type": "layers", "diff_ids": [layer.descriptor["digest"]] },
    })
}

/// The name a container runtime files an image under: with registry and tag, as
/// `docker.io/library/web:1` for `web:1`.
pub(crate) fn full_name(name: &str) -> String {
    let tagged = match name.rsplit('/').next() {
        Some(last) if last.contains(':') => name.to_owned(),
        _ => format!("{name}:latest"),
    };
    match tagged.split_once('/') {
        None => format!("docker.io/library/{tagged}"),
        Some((first, _)) if first.contains(['.', ':']) || first == "localhost" => tagged,
        Some(_) => format!("docker.io/{tagged}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_mean_what_they_mean_to_docker() {
        let cases = [
            ("web", "docker.io/library/web:latest"),
            ("web:1", "docker.io/library/web:1"),
            ("me/web:1", "docker.io/me/web:1"),
            ("localhost/web", "localhost/web:latest"),
            ("10.0.0.1:5000/web", "10.0.0.1:5000/web:latest"),
            ("windlass.local/pause:1", "windlass.local/pause:1"),
        ];
        for (short, full) in cases {
            assert_eq!(full_name(short), full);
        }
    }
}
