//! The images in a host's containerd: loading pins them, as nothing could pull them again after garbage collection.

mod importer;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use proto::cri::image_service_client::ImageServiceClient;
use proto::cri::runtime_service_client::RuntimeServiceClient;
use proto::cri::{
    ImageSpec, ImageStatusRequest, ListContainersRequest, ListImagesRequest, RemoveImageRequest,
};

use self::importer::Importer;
pub use self::importer::with_platform_fallback;
use super::{Containerd, PAUSE_ARCHIVE, PAUSE_IMAGE, connect, snapshotters};
use crate::node::host::Host;
use crate::{command, files};

/// The names of the loaded images, one in each line. The kubelet reads it, as containerd before 1.6.22 reports no pins.
pub const PINNED: &str = "/var/lib/windlass/images/pinned";
const PIN_LABEL: &str = "io.cri-containerd.pinned=pinned";

/// Imports an archive, or standard input for `-`, and pins its images.
pub fn load(host: &Host, archive: &Path) -> Result<()> {
    import(host, archive)?.iter().for_each(|name| println!("Loaded {name}"));
    Ok(())
}

/// The names of all images in containerd.
pub fn names(host: &Host) -> Result<BTreeSet<String>> {
    Ok(command::run("ctr", &ctr(own(host)?.socket, &["list", "--quiet"]))?
        .lines()
        .map(str::to_owned)
        .collect())
}

/// Imports an archive, which may be compressed, pins its images and returns their names.
pub fn import(host: &Host, archive: &Path) -> Result<Vec<String>> {
    let containerd = own(host)?;
    let snapshotter = snapshotters::chosen(host);
    let importer = Importer::new("ctr", containerd.socket, snapshotter.as_deref())?;
    let names = importer.import(archive, &host.path(containerd.root))?;

    change_pins(host, |pins| pins.extend(names.iter().cloned()))?;
    for name in &names {
        command::run("ctr", &ctr(containerd.socket, &["label", name, PIN_LABEL]))?;
    }
    sync_snapshots(host, containerd)?;
    Ok(names)
}

/// Unpacks the pause image for a snapshotter, unless that has it, and syncs it to disk.
pub fn unpack_pause(host: &Host, snapshotter: &str) -> Result<()> {
    let containerd = own(host)?;
    let importer = Importer::new("ctr", containerd.socket, Some(snapshotter))?;
    importer.import(Path::new(PAUSE_ARCHIVE), &host.path(containerd.root))?;
    sync_snapshots(host, containerd)
}

/// containerd syncs its record of a snapshot but not the files, which a power cut would leave empty for good.
fn sync_snapshots(host: &Host, containerd: Containerd) -> Result<()> {
    let roots = snapshotters::roots(host).into_values().map(|root| host.path(root));
    for root in roots.filter(|root| root.exists()).chain([host.path(containerd.root)]) {
        File::open(&root)
            .and_then(|root| Ok(nix::unistd::syncfs(root)?))
            .with_context(|| format!("cannot sync {}", root.display()))?;
    }
    Ok(())
}

/// Prints a line for each name of each image.
pub async fn list(host: &Host) -> Result<()> {
    let mut client = ImageServiceClient::new(connect(host).await?);
    let (pins, mut rows) = (read_pins(host)?, BTreeSet::new());
    for image in client.list_images(ListImagesRequest::default()).await?.into_inner().images {
        let mut names = if image.repo_tags.is_empty() { image.repo_digests } else { image.repo_tags };
        let is_pinned = image.pinned || names.iter().any(|name| pins.contains(name) || name == PAUSE_IMAGE);
        let id: String = image.id.trim_start_matches("sha256:").chars().take(12).collect();
        let size = format!("{:.1} MB", image.size as f64 / 1e6);
        names.extend(names.is_empty().then(|| "<none>".to_owned()));
        rows.extend(names.into_iter().map(|name| (name, id.clone(), size.clone(), is_pinned)));
    }
    let width = rows.iter().map(|row| row.0.len()).max().unwrap_or_default();
    println!("{:width$}  {:12}  {:>10}  PINNED", "IMAGE", "ID", "SIZE");
    for (name, id, size, is_pinned) in rows {
        println!("{name:width$}  {id:12}  {size:>10}  {}", if is_pinned { "yes" } else { "no" });
    }
    Ok(())
}

/// Removes each name, and the image with its last name. An ID stands for all names.
pub async fn remove(host: &Host, names: &[String]) -> Result<()> {
    let (containerd, channel) = (own(host)?, connect(host).await?);
    let (mut images, mut runtime) =
        (ImageServiceClient::new(channel.clone()), RuntimeServiceClient::new(channel));
    for name in names {
        let spec = |image: &str| Some(ImageSpec { image: image.to_owned(), ..ImageSpec::default() });
        let status = images.image_status(ImageStatusRequest { image: spec(name), verbose: false }).await?;
        let image = status.into_inner().image;
        let image =
            image.with_context(|| format!("this host has no image {name}; `wladm image list` shows them"))?;
        let tag = image.repo_tags.iter().find(|tag| **tag == qualified(name));
        let removed = tag.map_or(&image.repo_tags[..], std::slice::from_ref);
        ensure!(!removed.iter().any(|tag| tag == PAUSE_IMAGE), "every pod needs {PAUSE_IMAGE}");
        if let Some(tag) = tag.filter(|_| image.repo_tags.len() > 1) {
            command::run("ctr", &ctr(containerd.socket, &["remove", tag]))?;
        } else {
            let containers =
                runtime.list_containers(ListContainersRequest::default()).await?.into_inner().containers;
            let is_this =
                |reference: &String| *reference == image.id || image.repo_digests.contains(reference);
            if let Some(user) =
                containers.iter().find(|one| is_this(&one.image_ref) || is_this(&one.image_id))
            {
                let label = |name: &str| {
                    user.labels.get(&format!("io.kubernetes.pod.{name}")).cloned().unwrap_or_default()
                };
                anyhow::bail!(
                    "the pod {}/{} uses {name}: delete it first",
                    label("namespace"),
                    label("name")
                );
            }
            images.remove_image(RemoveImageRequest { image: spec(&image.id) }).await?;
        }
        change_pins(host, |pins| pins.retain(|pin| !removed.contains(pin)))?;
        println!("Removed {}", tag.unwrap_or(name));
    }
    Ok(())
}

/// The arguments of `ctr` that import the pause image.
pub(crate) fn import_pause(host: &Host, containerd: Containerd) -> Vec<String> {
    // The flags for a snapshotter differ by version, so the agent unpacks the image for it.
    let unpack = snapshotters::chosen(host).map(|_| "--no-unpack");
    ctr(containerd.socket, &Vec::from_iter(["import"].into_iter().chain(unpack).chain([PAUSE_ARCHIVE])))
}

/// A name as the runtime stores it, with registry and tag.
pub fn qualified(name: &str) -> String {
    let registry =
        name.split_once('/').filter(|(first, _)| first.contains(['.', ':']) || *first == "localhost");
    let (registry, path) = registry.unwrap_or(("docker.io", name));
    let library = if registry == "docker.io" && !path.contains('/') { "library/" } else { "" };
    format!("{registry}/{library}{path}{}", if path.contains(':') { "" } else { ":latest" })
}

fn own(host: &Host) -> Result<Containerd> {
    Containerd::on(host).context("this cluster uses containerRuntimeEndpoint: use that runtime's own tool")
}

/// The arguments of a `ctr images` command in the kubelet's namespace.
fn ctr(socket: &str, command: &[&str]) -> Vec<String> {
    let common = ["--address", socket, "--namespace", "k8s.io", "images"];
    common.iter().chain(command).map(|word| (*word).to_owned()).collect()
}

fn read_pins(host: &Host) -> Result<BTreeSet<String>> {
    Ok(files::read_optional(&host.path(PINNED))?.unwrap_or_default().lines().map(str::to_owned).collect())
}

fn change_pins(host: &Host, change: impl FnOnce(&mut BTreeSet<String>)) -> Result<()> {
    // Loads may run at the same time.
    let path = host.path(PINNED);
    let directory = File::open(path.parent().context("a file is in a directory")?);
    let _lock = directory
        .and_then(|one| one.lock().map(|()| one))
        .with_context(|| format!("cannot lock {PINNED}"))?;
    let mut pins = read_pins(host)?;
    change(&mut pins);
    files::write_public(&path, pins.into_iter().map(|name| name + "\n").collect::<String>()).map(drop)
}
