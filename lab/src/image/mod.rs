//! `wladm image`: builds and loads image archives, and lists and removes images.

mod build;
mod busybox;
mod dockerfile;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use wladm_host::image::pause;
use wladm_host::node::host::Host;
use wladm_host::node::runtime::{self, images};

use self::build::{BuildArgs, build};

/// The subcommands of `wladm image`.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Build an image from a directory with a Dockerfile, without a container engine.
    ///
    /// The Dockerfile may say FROM scratch or FROM busybox (which takes the busybox from PATH or beside wladm), and
    /// use COPY, ENV, LABEL, EXPOSE, USER, WORKDIR, ENTRYPOINT and CMD. `docker build` and `buildah` take the same
    /// directory.
    Build(BuildArgs),
    /// Load an image archive (OCI or docker) into this host's container runtime.
    ///
    /// Its images are pinned: garbage collection keeps them until `wladm image remove`.
    Load {
        /// The archive, as `wladm image build` or `docker save` write it; `-` is standard input.
        file: PathBuf,
    },
    /// List the images in this host's container runtime.
    #[command(alias = "ls")]
    List,
    /// Remove images from this host's container runtime, pinned or not.
    #[command(alias = "rm")]
    Remove {
        /// Each a name as in a pod, or an image ID.
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
    /// Write the pause image, for a runtime that wladm does not run.
    Pause {
        /// The image archive to write.
        #[arg(long, short, value_name = "FILE")]
        output: PathBuf,
    },
}

/// Runs `wladm image`.
pub fn run(command: ImageCommand) -> Result<()> {
    match command {
        ImageCommand::Build(args) => build(&args),
        ImageCommand::Load { file } => images::load(&Host::open()?, &file),
        ImageCommand::List => wladm_host::block_on(images::list(&Host::open()?)),
        ImageCommand::Remove { images } => wladm_host::block_on(images::remove(&Host::open()?, &images)),
        ImageCommand::Pause { output } => pause::write(&output, runtime::PAUSE_IMAGE),
    }
}
