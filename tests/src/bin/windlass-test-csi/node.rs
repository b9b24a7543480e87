//! The Node service: bind mounts from the volume to the staging path, and from there to each target.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use nix::mount::{MsFlags, mount, umount};
use proto::csi::node_server::Node;
use proto::csi::node_service_capability::{Rpc, Type, rpc};
use proto::csi::*;
use tonic::{Request, Response, Status};

use crate::{Driver, Reply};

const CAPABILITIES: [rpc::Type; 3] =
    [rpc::Type::StageUnstageVolume, rpc::Type::GetVolumeStats, rpc::Type::ExpandVolume];

impl Driver {
    /// Logs a call that has succeeded, and returns its empty response.
    fn done<T: Default>(&self, call: &str, volume: &str) -> Reply<T> {
        let mut log = File::options().append(true).create(true).open(self.directory.join("calls"))?;
        log.write_all(format!("{volume} {} {call}\n", self.node).as_bytes())?;
        Ok(Response::new(T::default()))
    }
}

fn is_mounted(path: &str) -> io::Result<bool> {
    Ok(process::mounts::points(process::mounts::MOUNT_INFO)?.contains(&path.into()))
}

fn bind(source: &Path, target: &str) -> io::Result<()> {
    if is_mounted(target)? {
        return Ok(());
    }
    if source.is_dir() {
        fs::create_dir_all(target)?
    } else {
        drop(File::create(target)?)
    }
    Ok(mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

fn unbind(target: &str) -> io::Result<()> {
    if is_mounted(target)? { Ok(umount(target)?) } else { Ok(()) }
}

#[tonic::async_trait]
impl Node for Driver {
    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Reply<NodeGetInfoResponse> {
        let segments = [(format!("{}/node", self.name), self.node.clone())].into();
        let (node_id, accessible_topology) = (self.node.clone(), Some(Topology { segments }));
        Ok(Response::new(NodeGetInfoResponse { node_id, max_volumes_per_node: 8, accessible_topology }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Reply<NodeGetCapabilitiesResponse> {
        let capability =
            |one: rpc::Type| NodeServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: one.into() })) };
        Ok(Response::new(NodeGetCapabilitiesResponse { capabilities: CAPABILITIES.map(capability).into() }))
    }

    async fn node_stage_volume(
        &self,
        request: Request<NodeStageVolumeRequest>,
    ) -> Reply<NodeStageVolumeResponse> {
        let request = request.into_inner();
        if request.publish_context.get("node") != Some(&self.node) {
            return Err(Status::failed_precondition("the volume is not attached to this node"));
        }
        if request.secrets.get("password").is_none_or(|password| password != "open") {
            return Err(Status::permission_denied("wrong password"));
        }
        let hang = self.directory.join(format!("{}.hang", request.volume_id));
        while let Ok(mut file) = File::options().write(true).open(&hang) {
            file.write_all(b"hanging")?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let volume = self.directory.join(&request.volume_id);
        if volume.metadata()?.is_dir() {
            bind(&volume, &request.staging_target_path)?;
        }
        self.done("stage", &request.volume_id)
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Reply<NodeUnstageVolumeResponse> {
        unbind(&request.get_ref().staging_target_path)?;
        self.done("unstage", &request.get_ref().volume_id)
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Reply<NodePublishVolumeResponse> {
        let NodePublishVolumeRequest { volume_id, staging_target_path: staged, target_path, .. } =
            request.into_inner();
        let volume = self.directory.join(&volume_id);
        if !volume.metadata()?.is_dir() || staged.is_empty() {
            bind(&volume, &target_path)?;
        } else if is_mounted(&staged)? {
            bind(Path::new(&staged), &target_path)?;
        } else {
            return Err(Status::failed_precondition("the volume is not staged"));
        }
        self.done("publish", &volume_id)
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Reply<NodeUnpublishVolumeResponse> {
        unbind(&request.get_ref().target_path)?;
        self.done("unpublish", &request.get_ref().volume_id)
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> Reply<NodeGetVolumeStatsResponse> {
        let used = fs::read_dir(&request.get_ref().volume_path)?.count().try_into().unwrap_or(i64::MAX);
        let usage =
            vec![VolumeUsage { used, unit: volume_usage::Unit::Inodes.into(), ..VolumeUsage::default() }];
        Ok(Response::new(NodeGetVolumeStatsResponse { usage, volume_condition: None }))
    }

    async fn node_expand_volume(
        &self,
        request: Request<NodeExpandVolumeRequest>,
    ) -> Reply<NodeExpandVolumeResponse> {
        self.done("expand", &request.get_ref().volume_id)
    }
}
