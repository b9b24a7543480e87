//! The Ethernet link between two guests.
//!
//! QEMU spins while the socket that it sends to is full, as another QEMU's is for as long as its guest boots. So
//! each sends to a relay, which always reads and, like a switch, drops what its queue cannot hold.

use std::fs;
use std::net::Shutdown;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use anyhow::{Context, Result};

const MAX_QUEUED_FRAMES: usize = 4096;
const MAX_FRAME_BYTES: usize = 1 << 16;

/// One direction of the link. It ends on drop.
pub(super) struct Relay(UnixDatagram);

impl Relay {
    /// Forwards the datagrams that arrive at `input` to `peer`, which need not exist.
    pub(super) fn start(input: &Path, peer: PathBuf) -> Result<Self> {
        if input.exists() {
            fs::remove_file(input)?;
        }
        let socket = UnixDatagram::bind(input).with_context(|| format!("cannot bind {}", input.display()))?;
        let (reader, writer) = (socket.try_clone()?, UnixDatagram::unbound()?);
        let (queue, frames) = mpsc::sync_channel(MAX_QUEUED_FRAMES);
        std::thread::spawn(move || {
            let mut frame = vec![0; MAX_FRAME_BYTES];
            while let Ok(length @ 1..) = reader.recv(&mut frame) {
                queue.try_send(frame[..length].to_vec()).ok();
            }
        });
        std::thread::spawn(move || {
            for frame in frames {
                // It fails while the peer is powered off.
                writer.send_to(&frame, &peer).ok();
            }
        });
        Ok(Self(socket))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.0.shutdown(Shutdown::Read).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_does_not_read_blocks_no_sender_and_later_gets_the_queued_frames_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let (input, output) = (directory.path().join("in"), directory.path().join("out"));
        let peer = UnixDatagram::bind(&output).unwrap();
        let _relay = Relay::start(&input, output).unwrap();
        let sender = UnixDatagram::unbound().unwrap();
        for number in 0..2 * MAX_QUEUED_FRAMES {
            sender.send_to(&number.to_le_bytes(), &input).unwrap();
        }
        for number in 0..MAX_QUEUED_FRAMES {
            let mut frame = [0; size_of::<usize>()];
            peer.recv(&mut frame).unwrap();
            assert_eq!(usize::from_le_bytes(frame), number);
        }
    }
}
