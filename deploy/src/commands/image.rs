//! `wladm image`: builds, loads and writes image archives.

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;

use crate::image::{BuildArgs, build, pause};
use crate::node::{Host, runtime};

/// What to do with images.
#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    /// Build an image from a directory with a Dockerfile, without a container engine.
    ///
    /// The Dockerfile may say FROM scratch or FROM busybox (then it starts from this machine's
    /// busybox-static) and anything but RUN. `docker build` and `buildah` take the same directory.
    Build(BuildArgs),
    /// Load an image archive (OCI or docker) into this host's container runtime.
    Load {
        /// The archive, as `wladm image build` or `docker save` write it.
        file: PathBuf,
    },
    /// Write the pause image, for a runtime that wladm does not run.
    Pause {
        /// File to write.
        #[arg(long, short, value_name = "FILE")]
        output: PathBuf,
    },
}

/// Carries it out.
pub(crate) fn run_command(command: ImageCommand) -> Result<()> {
    match command {
        ImageCommand::Build(args) => build(&args),
        ImageCommand::Load { file } => runtime::load_image(&Host::open()?, &file),
        ImageCommand::Pause { output } => pause::write(&output, runtime::PAUSE_IMAGE),
    }
}
