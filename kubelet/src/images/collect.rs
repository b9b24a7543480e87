//! Removes images that nothing uses when their disk fills up.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use nix::sys::statvfs::{Statvfs, statvfs};
use tracing::{info, warn};

use crate::cri::message::{
    ImageFsInfoRequest, ImageSpec, ImageStatusRequest, ListContainersRequest, ListImagesRequest,
    RemoveImageRequest,
};
use crate::cri::{Runtime, RuntimeError, config};

/// An image is kept at least this long: the pod it was pulled for may be about to start.
const YOUNG: SignedDuration = SignedDuration::from_mins(2);

/// Percent of the disk in use: above `high`, images are removed until `low` is reached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thresholds {
    /// Begin here.
    pub(crate) high: u8,
    /// End here.
    pub(crate) low: u8,
}

/// Remembers when each image was used last.
#[derive(Default)]
pub(crate) struct Collector {
    used: HashMap<String, Timestamp>,
    sandbox_image: Option<String>,
}

impl Collector {
    /// A collector that spares this image, beside the one that the runtime names for sandboxes.
    pub(crate) fn sparing(sandbox_image: Option<String>) -> Self {
        Self { sandbox_image, ..Self::default() }
    }

    /// IDs of the sandbox images. No container shows that they are used, and no pod starts without them.
    async fn sandbox_images(&self, runtime: &dyn Runtime) -> Result<Vec<String>, RuntimeError> {
        let mut ids = Vec::new();
        for image in [config::sandbox_image(runtime).await?, self.sandbox_image.clone()].into_iter().flatten()
        {
            let request = ImageStatusRequest {
                image: Some(ImageSpec { image, ..ImageSpec::default() }),
                verbose: false,
            };
            ids.extend(runtime.image_status(request).await?.image.map(|image| image.id));
        }
        Ok(ids)
    }

    /// Looks at the disk, and removes what was not used for the longest time if it is too full.
    pub(crate) async fn run(
        &mut self,
        runtime: &dyn Runtime,
        thresholds: Thresholds,
    ) -> Result<(), RuntimeError> {
        let now = Timestamp::now();
        let images = runtime.list_images(ListImagesRequest::default()).await?.images;
        let containers = runtime.list_containers(ListContainersRequest::default()).await?.containers;
        let in_use: HashSet<_> =
            containers.into_iter().flat_map(|one| [one.image_ref, one.image_id]).collect();
        for image in &images {
            let seen = self.used.entry(image.id.clone()).or_insert(now);
            if in_use.contains(&image.id) || image.repo_digests.iter().any(|digest| in_use.contains(digest)) {
                *seen = now;
            }
        }
        self.used.retain(|id, _| images.iter().any(|image| image.id == *id));
        let Some(mut excess) = excess(runtime, thresholds).await? else { return Ok(()) };
        let mut unused: Vec<_> =
            images.into_iter().filter(|image| !image.pinned && self.used[&image.id] + YOUNG < now).collect();
        let spared = self.sandbox_images(runtime).await?;
        unused.retain(|image| !spared.contains(&image.id));
        unused.sort_by_key(|image| self.used[&image.id]);
        for image in unused {
            if excess <= 0 {
                return Ok(());
            }
            info!(image = image.id, bytes = image.size, "removing an image that nothing uses");
            let spec = ImageSpec { image: image.id, ..ImageSpec::default() };
            match runtime.remove_image(RemoveImageRequest { image: Some(spec) }).await {
                Ok(_) => excess -= i64::try_from(image.size).unwrap_or(i64::MAX),
                Err(error) => warn!(%error, "cannot remove an image"),
            }
        }
        if excess > 0 {
            warn!(bytes = excess, "the image disk is too full, and no more images can be removed");
        }
        Ok(())
    }
}

/// The filesystem that holds the images, if the runtime names one that the kubelet can see.
pub(crate) async fn filesystem(runtime: &dyn Runtime) -> Result<Option<Statvfs>, RuntimeError> {
    let info = runtime.image_fs_info(ImageFsInfoRequest {}).await?;
    let disk = info.image_filesystems.into_iter().find_map(|usage| usage.fs_id);
    Ok(disk.and_then(|disk| statvfs(Path::new(&disk.mountpoint)).ok()))
}

/// Bytes to free, if the image disk is above the higher threshold.
async fn excess(runtime: &dyn Runtime, thresholds: Thresholds) -> Result<Option<i64>, RuntimeError> {
    let Some(disk) = filesystem(runtime).await? else { return Ok(None) };
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(disk.fragment_size())).unwrap_or(i64::MAX);
    let (total, free) = (bytes(disk.blocks()), bytes(disk.blocks_available()));
    let used = total - free;
    let part = |percent: u8| total / 100 * i64::from(percent);
    Ok((used > part(thresholds.high)).then(|| used - part(thresholds.low)))
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::cri::Answer;
    use crate::cri::message::*;

    const IMAGES: [&str; 3] = ["pause", "named", "unused"];

    /// A containerd without containers that pins nothing, and records removals.
    #[derive(Default)]
    struct Idle(Mutex<Vec<String>>);

    fn ready<T: Send + 'static>(response: T) -> Answer<'static, T> {
        Box::pin(async { Ok(response) })
    }

    fn image(id: &str) -> Image {
        Image { id: id.to_owned(), ..Image::default() }
    }

    impl Runtime for Idle {
        fn status(&self, _: StatusRequest) -> Answer<'_, StatusResponse> {
            let info = [("config".to_owned(), r#"{"sandboxImage": "pause"}"#.to_owned())].into();
            ready(StatusResponse { info, ..Default::default() })
        }

        fn list_containers(&self, _: ListContainersRequest) -> Answer<'_, ListContainersResponse> {
            ready(ListContainersResponse::default())
        }

        fn list_images(&self, _: ListImagesRequest) -> Answer<'_, ListImagesResponse> {
            ready(ListImagesResponse { images: IMAGES.map(image).into() })
        }

        fn image_status(&self, request: ImageStatusRequest) -> Answer<'_, ImageStatusResponse> {
            ready(ImageStatusResponse {
                image: request.image.map(|spec| image(&spec.image)),
                ..Default::default()
            })
        }

        fn remove_image(&self, request: RemoveImageRequest) -> Answer<'_, RemoveImageResponse> {
            self.0.lock().push(request.image.unwrap().image);
            ready(RemoveImageResponse {})
        }

        fn image_fs_info(&self, _: ImageFsInfoRequest) -> Answer<'_, ImageFsInfoResponse> {
            let fs_id = Some(FilesystemIdentifier { mountpoint: env!("CARGO_MANIFEST_DIR").to_owned() });
            let image_filesystems = vec![FilesystemUsage { fs_id, ..Default::default() }];
            ready(ImageFsInfoResponse { image_filesystems, ..Default::default() })
        }
    }

    #[tokio::test]
    async fn sandbox_images_outlast_a_full_disk() {
        let (runtime, mut collector) = (Idle::default(), Collector::sparing(Some("named".to_owned())));
        collector.used.extend(IMAGES.map(|id| (id.to_owned(), Timestamp::UNIX_EPOCH)));
        collector.run(&runtime, Thresholds { high: 0, low: 0 }).await.unwrap();
        assert_eq!(*runtime.0.lock(), ["unused"]);
    }
}
