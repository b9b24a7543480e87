//! Image garbage collection: removes unused images when their filesystem fills up or they expire.
//! Upstream: `ImageGCManager`.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use nix::sys::statvfs::statvfs;
use tokio::time::Instant;
use tracing::{info, warn};

use super::{image_spec, image_status, name};
use crate::cri::message::{Image, ListContainersRequest, ListImagesRequest, RemoveImageRequest};
use crate::cri::{CriResult, Runtime, RuntimeError, config};
use crate::host::files::optional;
use crate::node::usage::image_filesystem;
use crate::spec::{self, has_terminal_phase};

/// When unused images are removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GcThresholds {
    /// Percent of the disk in use: above `high`, images are removed until `low` is reached.
    pub(crate) high: u8,
    pub(crate) low: u8,
    /// An image is kept at least this long: the pod it was pulled for may be about to start.
    pub(crate) min_age: Duration,
    /// An image that is unused for longer is removed whatever the disk usage.
    pub(crate) max_age: Option<Duration>,
}

/// The image garbage collector, which tracks when each image was last used.
#[derive(Default)]
pub(crate) struct ImageGc {
    used: HashMap<String, Instant>,
    /// When each image was first listed.
    detected: HashMap<String, Instant>,
    sandbox_image: Option<String>,
    /// Names the pinned images of a runtime that does not report pins, as containerd before 1.6.22.
    pinned_file: Option<PathBuf>,
}

impl ImageGc {
    /// A collector that never removes `sandbox_image`, the runtime's own sandbox image, or those in `pinned_file`.
    pub(crate) fn new(sandbox_image: Option<String>, pinned_file: Option<PathBuf>) -> Self {
        Self { sandbox_image, pinned_file, ..Self::default() }
    }

    /// The IDs of the sandbox and pinned images, and of those that unfinished pods name. The runtime shows neither a
    /// volume's image nor that of a container that is about to be created.
    async fn protected_ids(&self, runtime: &dyn Runtime, pods: &[Arc<Pod>]) -> CriResult<Vec<String>> {
        let mut ids = Vec::new();
        let mut names: BTreeSet<_> =
            config::sandbox_image(runtime).await?.into_iter().chain(self.sandbox_image.clone()).collect();
        if let Some(file) = &self.pinned_file {
            // An unreadable file fails the pass: nothing may be able to pull its images again.
            let unreadable =
                |error| RuntimeError::internal(format!("cannot read {}: {error}", file.display()));
            let text = optional(std::fs::read_to_string(file)).map_err(unreadable)?.unwrap_or_default();
            names.extend(text.split_whitespace().map(str::to_owned));
        }
        for pod_spec in pods.iter().filter(|pod| !has_terminal_phase(pod)).filter_map(|pod| pod.spec.as_ref())
        {
            let volumes =
                pod_spec.volumes.iter().flatten().filter_map(|one| one.image.as_ref()?.reference.clone());
            let images =
                volumes.chain(spec::all_containers(pod_spec).filter_map(|(_, one)| one.image.clone()));
            names.extend(images.filter_map(|image| process::contain(|| name::with_tag(&image).ok()).ok()?));
        }
        for image in names {
            match image_status(runtime, &image).await {
                // One pod's image name must not stop the collection for the node.
                Err(error)
                    if error.code == tonic::Code::InvalidArgument
                        || error.message.contains("invalid reference") => {}
                found => ids.extend(found?.map(|image| image.id)),
            }
        }
        Ok(ids)
    }

    /// Removes expired images, then the least recently used ones if the filesystem is above the high threshold.
    pub(crate) async fn run(
        &mut self,
        runtime: &dyn Runtime,
        pods: &[Arc<Pod>],
        thresholds: GcThresholds,
    ) -> CriResult<()> {
        let now = Instant::now();
        let mut unused = self.unused(runtime, now).await?;
        let since = |time: Instant| now.duration_since(time);
        unused.retain(|image| since(self.detected[&image.id]) > thresholds.min_age);
        let (expired, unused): (Vec<_>, Vec<_>) = unused
            .into_iter()
            .partition(|image| thresholds.max_age.is_some_and(|max| since(self.used[&image.id]) > max));
        if !expired.is_empty() {
            self.remove(runtime, pods, expired, u64::MAX).await?;
        }
        let directory = image_filesystem(runtime).await?;
        let Some(disk) = directory.and_then(|(path, _)| statvfs(&path).ok()) else { return Ok(()) };
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        let Some(excess) = excess(bytes(disk.blocks()), bytes(disk.blocks_available()), thresholds) else {
            return Ok(());
        };
        let freed = self.remove(runtime, pods, unused, excess).await?;
        if freed < excess {
            warn!(bytes = excess - freed, "image garbage collection could not free enough space");
        }
        Ok(())
    }

    /// Removes unused images of any age, except those of `pods`.
    pub(crate) async fn remove_unused(&mut self, runtime: &dyn Runtime, pods: &[Arc<Pod>]) -> CriResult<()> {
        let unused = self.unused(runtime, Instant::now()).await?;
        self.remove(runtime, pods, unused, u64::MAX).await.map(drop)
    }

    /// The images that are not pinned and have no container, the least recently used first.
    async fn unused(&mut self, runtime: &dyn Runtime, now: Instant) -> CriResult<Vec<Image>> {
        let mut images = runtime.list_images(ListImagesRequest::default()).await?.images;
        let containers = runtime.list_containers(ListContainersRequest::default()).await?.containers;
        let in_use: HashSet<_> =
            containers.into_iter().flat_map(|one| [one.image_ref, one.image_id]).collect();
        self.used.retain(|id, _| images.iter().any(|image| image.id == *id));
        self.detected.retain(|id, _| self.used.contains_key(id));
        images.retain(|image| {
            let seen = self.used.entry(image.id.clone()).or_insert(now);
            self.detected.entry(image.id.clone()).or_insert(*seen);
            let is_used =
                in_use.contains(&image.id) || image.repo_digests.iter().any(|digest| in_use.contains(digest));
            if is_used {
                *seen = now;
            }
            !is_used && !image.pinned
        });
        images.sort_by_key(|image| self.used[&image.id]);
        Ok(images)
    }

    /// Removes unprotected images until `bytes` are freed. Returns the bytes freed.
    async fn remove(
        &self,
        runtime: &dyn Runtime,
        pods: &[Arc<Pod>],
        mut images: Vec<Image>,
        bytes: u64,
    ) -> CriResult<u64> {
        let (spared, mut freed) = (self.protected_ids(runtime, pods).await?, 0_u64);
        images.retain(|image| !spared.contains(&image.id));
        for image in images {
            if freed >= bytes {
                break;
            }
            info!(image = image.id, bytes = image.size, "removing an unused image");
            match runtime.remove_image(RemoveImageRequest { image: Some(image_spec(&image.id)) }).await {
                Ok(_) => freed = freed.saturating_add(image.size),
                Err(error) => warn!(%error, "cannot remove an image"),
            }
        }
        Ok(freed)
    }
}

/// Bytes to free, if the disk is above the higher threshold. A threshold of 100 turns collection off.
fn excess(total: u64, free: u64, thresholds: GcThresholds) -> Option<u64> {
    let used = total.saturating_sub(free);
    let part = |percent: u8| (total / 100).saturating_mul(percent.into());
    (thresholds.high < 100 && used > part(thresholds.high)).then(|| used.saturating_sub(part(thresholds.low)))
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::cri::CriFuture;
    use crate::cri::message::*;

    const FULL: GcThresholds =
        GcThresholds { high: 0, low: 0, min_age: Duration::from_secs(120), max_age: None };
    const IMAGES: [&str; 5] = ["pause", "pinned", "named", "unused:1", "model:latest"];

    /// A containerd without containers that pins only the image `pinned`, and records removals.
    #[derive(Default)]
    struct Idle(Mutex<Vec<String>>);

    fn ready<T: Send + 'static>(response: T) -> CriFuture<'static, T> {
        Box::pin(async { Ok(response) })
    }

    fn image(id: &str) -> Image {
        Image { id: id.to_owned(), pinned: id == "pinned", ..Image::default() }
    }

    impl Runtime for Idle {
        fn status(&self, _: StatusRequest) -> CriFuture<'_, StatusResponse> {
            let info = [("config".to_owned(), r#"{"sandboxImage": "pause"}"#.to_owned())].into();
            ready(StatusResponse { info, ..Default::default() })
        }

        fn list_containers(&self, _: ListContainersRequest) -> CriFuture<'_, ListContainersResponse> {
            ready(ListContainersResponse::default())
        }

        fn list_images(&self, _: ListImagesRequest) -> CriFuture<'_, ListImagesResponse> {
            ready(ListImagesResponse { images: IMAGES.map(image).into() })
        }

        fn image_status(&self, request: ImageStatusRequest) -> CriFuture<'_, ImageStatusResponse> {
            ready(ImageStatusResponse {
                image: request.image.map(|spec| image(&spec.image)),
                ..Default::default()
            })
        }

        fn remove_image(&self, request: RemoveImageRequest) -> CriFuture<'_, RemoveImageResponse> {
            self.0.lock().push(request.image.unwrap().image);
            ready(RemoveImageResponse {})
        }

        fn image_fs_info(&self, _: ImageFsInfoRequest) -> CriFuture<'_, ImageFsInfoResponse> {
            let fs_id = Some(FilesystemIdentifier { mountpoint: env!("CARGO_MANIFEST_DIR").to_owned() });
            let image_filesystems = vec![FilesystemUsage { fs_id, ..Default::default() }];
            ready(ImageFsInfoResponse { image_filesystems, ..Default::default() })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sandbox_images_outlast_a_full_disk() {
        let (runtime, mut collector) = (Idle::default(), ImageGc::new(Some("named".to_owned()), None));
        collector.used.extend(IMAGES.map(|id| (id.to_owned(), Instant::now())));
        tokio::time::advance(FULL.min_age * 2).await;
        collector.run(&runtime, &[], FULL).await.unwrap();
        assert_eq!(*runtime.0.lock(), ["unused:1", "model:latest"]);
    }

    #[tokio::test]
    async fn disk_pressure_removes_young_images_but_not_that_of_a_volume() {
        let (runtime, mut collector) = (Idle::default(), ImageGc::new(Some("named".to_owned()), None));
        let pod = |phase: &str, image: &str| {
            let spec = serde_json::json!({"containers": [], "volumes": [{"name": "v", "image": {"reference": image}}]});
            let pod = serde_json::json!({"metadata": {}, "spec": spec, "status": {"phase": phase}});
            Arc::new(serde_json::from_value::<Pod>(pod).unwrap())
        };
        let pods = [pod("Running", "model"), pod("Failed", "unused:1")];
        collector.run(&runtime, &pods, FULL).await.unwrap();
        assert!(runtime.0.lock().is_empty(), "all are young");
        collector.remove_unused(&runtime, &pods).await.unwrap();
        assert_eq!(*runtime.0.lock(), ["unused:1"]);
    }

    #[test]
    fn a_threshold_of_100_turns_collection_off() {
        for (free, high, expected) in
            [(0, 100, None), (0, 99, Some(250)), (200, 85, None), (150, 85, Some(100))]
        {
            assert_eq!(
                excess(1050, free, GcThresholds { high, low: 80, ..FULL }),
                expected,
                "{free} free, {high}%"
            );
        }
    }

    #[tokio::test]
    async fn the_file_of_pinned_images_is_read_for_each_pass() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("pinned");
        let mut collector = ImageGc::new(None, Some(file.clone()));
        let mut pass = async || {
            let runtime = Idle::default();
            (collector.remove_unused(&runtime, &[]).await.is_ok(), runtime.0.lock().join(" "))
        };
        assert_eq!(pass().await, (true, "named unused:1 model:latest".to_owned()));
        std::fs::write(&file, "named\r\n\nmodel:latest\n").unwrap();
        assert_eq!(pass().await, (true, "unused:1".to_owned()));
        std::fs::write(&file, b"\xff").unwrap();
        assert_eq!(pass().await, (false, String::new()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_image_is_removed_whatever_the_disk_usage() {
        let (runtime, mut collector, hour) = (Idle::default(), ImageGc::default(), Duration::from_secs(3600));
        collector.used.extend(["pause", "pinned", "unused:1"].map(|id| (id.to_owned(), Instant::now())));
        tokio::time::advance(24 * hour).await;
        collector.used.insert("named".to_owned(), Instant::now());
        tokio::time::advance(hour).await;

        for (max_age, expected) in [(None, ""), (Some(24 * hour), "unused:1")] {
            collector.run(&runtime, &[], GcThresholds { high: 100, max_age, ..FULL }).await.unwrap();
            assert_eq!(runtime.0.lock().concat(), expected);
        }
    }
}
