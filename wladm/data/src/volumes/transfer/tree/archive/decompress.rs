//! Recognizes an archive's compression, and decodes it in bounded memory.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use anyhow::{Result, bail};
use flate2::bufread::GzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use super::super::super::wire::CHUNK_BYTES;
use super::RECORD_BYTES;
use super::header::Header;

/// The largest window of any level of xz or zstd, and that of `zstd --long`.
const MAX_WINDOW_MIB: u32 = 128;
/// What the xz decoder may use besides its window.
const XZ_STATE_MIB: u32 = 1;

/// Returns the tar stream that `input` has, plain or compressed.
pub(super) fn decompress<'a>(input: &'a mut dyn Read) -> Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    (&mut *input).take(RECORD_BYTES as u64).read_to_end(&mut start)?;

    let compression = Compression::detect(&start)?;
    let input = BufReader::with_capacity(CHUNK_BYTES, Cursor::new(start).chain(input));
    Ok(match compression {
        None => Box::new(input),
        Some(compression) => {
            let member = Some(Member::begin(compression, input)?);
            Box::new(BufReader::with_capacity(CHUNK_BYTES, Members { compression, member }))
        }
    })
}

#[derive(Clone, Copy)]
enum Compression {
    Gzip,
    Xz,
    Zstd,
}

impl Compression {
    fn detect(start: &[u8]) -> Result<Option<Self>> {
        // The name of an archive's first file may look like a magic number.
        if start.try_into().is_ok_and(|record| Header(record).is_valid()) {
            return Ok(None);
        }

        let other = match start {
            [] => bail!("the tar archive is empty: check the program that writes it"),
            [0x1f, 0x8b, ..] => return Ok(Some(Self::Gzip)),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => return Ok(Some(Self::Xz)),
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                return Ok(Some(Self::Zstd));
            }
            [b'P', b'K', 3, 4, ..] | [b'7', b'z', 0xbc, 0xaf, ..] => {
                bail!("it is a zip or 7z file, and not a tar archive: unpack it, and import the directory")
            }
            [b'B', b'Z', b'h', ..] => "bzip2",
            [0x04, 0x22, 0x4d, 0x18, ..] => "lz4",
            [b'L', b'Z', b'I', b'P', ..] => "lzip",
            [0x89, b'L', b'Z', b'O', ..] => "lzop",
            [0x5d, 0, 0, ..] => "lzma",
            [0x1f, 0x9d, ..] => "compress",
            _ => return Ok(None),
        };
        bail!("it is compressed with {other}, and not with gzip, xz or zstd: decompress it into --from -")
    }

    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Xz => "xz",
            Self::Zstd => "zstd",
        }
    }

    fn damaged(self, cause: impl Display) -> io::Error {
        io::Error::other(format!("the {} data is damaged or cut short: {cause}", self.name()))
    }

    fn too_large(self) -> io::Error {
        let name = self.name();
        io::Error::other(format!(
            "the {name} data needs over {MAX_WINDOW_MIB} MiB of memory: decompress it into --from -"
        ))
    }
}

/// Decodes one member after the other, as parallel compressors write them. Zeros may follow each: bsdtar pads what it
/// writes to a pipe.
struct Members<R: BufRead> {
    compression: Compression,
    /// `None` at the end of the input.
    member: Option<Member<R>>,
}

impl<R: BufRead> Read for Members<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = self.member.as_mut().filter(|_| !buffer.is_empty()) {
            match member.read(buffer) {
                Ok(0) => {}
                Err(error) if error.kind() == ErrorKind::OutOfMemory => {
                    return Err(self.compression.too_large());
                }
                result => return result.map_err(|error| self.compression.damaged(error)),
            }

            if let Some(mut input) = self.member.take().map(Member::into_input)
                && skip_zeros(&mut input)?
            {
                self.member = Some(Member::begin(self.compression, input)?);
            }
        }
        Ok(0)
    }
}

/// A member of gzip, a stream of xz or a frame of zstd.
enum Member<R: BufRead> {
    Gzip(Box<GzDecoder<R>>),
    Xz(Box<XzReader<R>>),
    Zstd(Box<FrameDecoder>, R),
    /// A skippable frame of zstd.
    Skipped(R),
}

impl<R: BufRead> Member<R> {
    fn begin(compression: Compression, mut input: R) -> io::Result<Self> {
        let mut frame = match compression {
            Compression::Gzip => return Ok(Self::Gzip(Box::new(GzDecoder::new(input)))),
            Compression::Xz => {
                let kibibytes = (MAX_WINDOW_MIB + XZ_STATE_MIB) << 10;
                return Ok(Self::Xz(Box::new(XzReader::new_mem_limit(input, false, kibibytes))));
            }
            Compression::Zstd => Box::new(FrameDecoder::new()),
        };

        frame.set_max_window_size(u64::from(MAX_WINDOW_MIB) << 20);
        match frame.init(&mut input) {
            Ok(()) => Ok(Self::Zstd(frame, input)),
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                length, ..
            })) => {
                io::copy(&mut (&mut input).take(length.into()), &mut io::sink())?;
                Ok(Self::Skipped(input))
            }
            Err(FrameDecoderError::WindowSizeTooBig { .. }) => Err(compression.too_large()),
            Err(error) => Err(compression.damaged(error)),
        }
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Gzip(decoder) => decoder.read(buffer),
            Self::Xz(decoder) => decoder.read(buffer),
            Self::Zstd(frame, input) => read_frame(frame, input, buffer),
            Self::Skipped(_) => Ok(0),
        }
    }

    fn into_input(self) -> R {
        match self {
            Self::Gzip(decoder) => decoder.into_inner(),
            Self::Xz(decoder) => decoder.into_inner(),
            Self::Zstd(_, input) | Self::Skipped(input) => input,
        }
    }
}

fn read_frame(frame: &mut FrameDecoder, input: &mut dyn Read, buffer: &mut [u8]) -> io::Result<usize> {
    while frame.can_collect() == 0 && !frame.is_finished() {
        frame.decode_blocks(&mut *input, BlockDecodingStrategy::UptoBlocks(1)).map_err(io::Error::other)?;
    }
    let count = frame.read(buffer)?;

    // The library leaves this comparison to its user.
    let is_wrong = |sum| Some(sum) != frame.get_calculated_checksum();
    if count == 0 && frame.get_checksum_from_data().is_some_and(is_wrong) {
        return Err(io::Error::other("its checksum is wrong"));
    }
    Ok(count)
}

/// Returns whether anything follows the zeros.
fn skip_zeros(input: &mut dyn BufRead) -> io::Result<bool> {
    loop {
        let buffer = input.fill_buf()?;
        let zeros = buffer.iter().take_while(|byte| **byte == 0).count();
        if zeros == 0 {
            return Ok(!buffer.is_empty());
        }
        input.consume(zeros);
    }
}
