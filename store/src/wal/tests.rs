//! What comes back from a log after crashes and damage.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use nix::sched::{CloneFlags, unshare};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::segment::HEADER;
use super::{Load, Wal, WalError, segment_path};
use crate::disk::RealDisk;

/// A log with its frames and their positions.
type Opened = Result<(Wal, Vec<(u64, Vec<u8>)>), WalError>;

fn open(directory: &Path) -> Opened {
    open_sized(directory, 1 << 16)
}

fn open_sized(directory: &Path, size: u64) -> Opened {
    let mut frames = Vec::new();
    let wal = Wal::open(Arc::new(RealDisk), directory, size, |position, frame| {
        frames.push((position, frame));
        Ok::<_, WalError>(())
    })?;
    Ok((wal, frames))
}

fn frame(number: u64) -> Vec<u8> {
    // Never zero, several sectors long.
    vec![number as u8 | 1; 1_500]
}

fn append(wal: &mut Wal, number: u64) {
    wal.append(number, Load::Idle, |buffer| buffer.extend(frame(number))).unwrap();
}

/// A log of five frames, and where each begins.
fn five_frames(directory: &Path) -> [u64; 6] {
    let (mut wal, frames) = open(directory).unwrap();
    assert!(frames.is_empty());
    let mut starts = [0; 6];
    for number in 1..=5 {
        append(&mut wal, number);
        starts[number as usize] = wal.current.end();
    }
    starts
}

fn overwrite(directory: &Path, offset: u64, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(segment_path(directory, 1)).unwrap();
    file.write_all_at(bytes, offset).unwrap();
}

#[test]
fn a_write_that_a_crash_tore_is_cut_off() {
    let whole = |count: u64| (1..=count).map(|number| (number, frame(number))).collect::<Vec<_>>();
    let directory = tempfile::tempdir().unwrap();
    let starts = five_frames(directory.path());
    assert_eq!(open(directory.path()).unwrap().1, whole(5));
    // Lost sectors at the beginning, in the middle and at the end of the last frame.
    let last = starts[4];
    for (from, to) in [(last, last + 512), (last + 600, last + 1_200), (last + 1_000, starts[5])] {
        let sectors =
            from.next_multiple_of(512)..to.next_multiple_of(512).max(from.next_multiple_of(512) + 512);
        let directory = tempfile::tempdir().unwrap();
        five_frames(directory.path());
        overwrite(directory.path(), sectors.start, &vec![0; (sectors.end - sectors.start) as usize]);
        let (mut wal, frames) = open(directory.path()).unwrap();
        assert_eq!(frames, whole(4), "without {sectors:?}");
        // And the log goes on from there.
        append(&mut wal, 5);
        assert_eq!(open(directory.path()).unwrap().1, whole(5));
    }
}

#[test]
fn corruption_of_durable_frames_is_rejected() {
    // A flipped byte anywhere in a frame that others follow, or in the last one if it was whole.
    for (place, offset) in [(0, 0), (0, 5), (1, 9), (2, 700), (4, 800)] {
        let directory = tempfile::tempdir().unwrap();
        let starts = five_frames(directory.path());
        overwrite(directory.path(), starts[place] + offset, &[0xEE]);
        match open(directory.path()) {
            Err(WalError::Damaged { offset, .. }) => assert_eq!(offset, starts[place]),
            other => panic!("frame {place}, byte {offset}: {:?}", other.map(|(_, frames)| frames.len())),
        }
    }
    // A whole sector wiped, with good frames after it, is no torn write either.
    let directory = tempfile::tempdir().unwrap();
    five_frames(directory.path());
    overwrite(directory.path(), 0, &[0; 512]);
    assert!(matches!(open(directory.path()), Err(WalError::Damaged { offset: 0, .. })));
}

#[test]
fn the_last_frame_stays_until_there_is_another() {
    let directory = tempfile::tempdir().unwrap();
    let (mut wal, _) = open_sized(directory.path(), 4_000).unwrap();
    (1..=6).for_each(|number| append(&mut wal, number));
    wal.rotate().unwrap();
    wal.release(u64::MAX);
    let positions = |frames: Vec<(u64, Vec<u8>)>| frames.iter().map(|(at, _)| *at).collect::<Vec<_>>();
    assert_eq!(positions(open(directory.path()).unwrap().1), [4, 5, 6]);
    append(&mut wal, 7);
    wal.release(u64::MAX);
    assert_eq!(positions(open(directory.path()).unwrap().1), [7]);
}

#[test]
fn released_segments_are_deleted_and_a_missing_one_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let (mut wal, _) = open_sized(directory.path(), 4_000).unwrap();
    (1..=12).for_each(|number| append(&mut wal, number));
    // Three frames to a segment: 1-3, 4-6, 7-9, 10-12.
    assert_eq!(wal.finished.len(), 3);
    wal.release(5);
    assert_eq!(wal.finished.len(), 2);
    let (_, frames) = open(directory.path()).unwrap();
    assert_eq!(
        frames.iter().map(|(position, _)| *position).collect::<Vec<_>>(),
        (4..=12).collect::<Vec<_>>()
    );
    std::fs::remove_file(segment_path(directory.path(), 3)).unwrap();
    assert!(
        matches!(open(directory.path()), Err(WalError::Missing(path)) if path == segment_path(directory.path(), 3))
    );
}

/// Earlier releases write only the frames, and must be able to read the log after a rollback.
#[test]
fn the_files_do_not_depend_on_the_load() {
    let [busy, mixed] = [Load::Busy, Load::Idle].map(|mostly| {
        let (directory, mut random) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(0));
        let mut frame_bytes = 0;
        for _restart in 0..10 {
            let (mut wal, _) = open(directory.path()).unwrap();
            for number in 1..=12 {
                let load = if random.random_bool(0.7) { mostly } else { Load::Busy };
                let length = [1, 100, 492, 1_500, 5_000, 17_000][random.random_range(0..6)];
                wal.append(1, load, |buffer| buffer.extend(vec![number; length])).unwrap();
                frame_bytes += HEADER + length;
            }
            wal.drop_preallocated();
        }

        let files = Vec::from_iter(
            (1..).map_while(|number| std::fs::read(segment_path(directory.path(), number)).ok()),
        );
        let before_zeros =
            |file: &Vec<u8>| file.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        assert_eq!(files.iter().map(before_zeros).sum::<usize>(), frame_bytes);
        files
    });
    assert!(busy.len() > 1 && busy == mixed);
}

/// Needs root.
#[test]
fn an_idle_member_writes_less_than_a_page_for_a_small_frame() {
    const FRAMES: u64 = 200;
    let directory = tempfile::tempdir().unwrap();
    let shell = |script: &str| {
        let output = Command::new("sh").args(["-ec", script]).current_dir(&directory).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let written = || {
        let stat = shell("cat /sys/dev/block/$(mountpoint -d disk)/stat");
        stat.split_whitespace().nth(6).unwrap().parse::<u64>().unwrap() * 512
    };
    // The mount and its loop device end with this thread. No timer commits the journal.
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    shell("mount --make-rprivate /; mkdir disk; mkfs.ext4 -q -b 4096 image 32m");
    shell("mount -o loop,noinit_itable,commit=3600 image disk");
    let disk = directory.path().join("disk");
    let (mut wal, _) = open_sized(&disk, 4 << 20).unwrap();
    let before = written();
    (0..FRAMES).for_each(|_| wal.append(1, Load::Idle, |buffer| buffer.extend([1; 900])).unwrap());
    let bytes = (written() - before) / FRAMES;
    drop(wal);
    // The copy is what a power cut would leave.
    shell("cp image copy; umount -l disk; mount -o loop copy disk");
    let frames = open(&disk).unwrap().1.len() as u64;
    shell("umount -l disk");
    assert!(bytes < 4_096 && frames == FRAMES, "{frames} frames of {bytes} bytes");
}
