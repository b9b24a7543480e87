//! The maps that say where in a sparse file an entry's data belongs.

use std::ops::Range;

use anyhow::{Context, Result, ensure};

use super::super::BLOCK_BYTES;
use super::header::{Header, number};
use super::{RECORD_BYTES, decimal};

/// A map precedes its data, and so is held in memory: 64 MiB at most.
const MAX_EXTENTS: usize = 1 << 22;
const MAX_DIGITS: usize = 20;
/// In GNU's format, a list of extents ends with a byte that says whether a record with more of them follows.
const GNU_HEADER_MAP: Range<usize> = 386..483;
const GNU_RECORD_MAP: Range<usize> = 0..505;
const GNU_REAL_SIZE: Range<usize> = 483..495;
const GNU_FIELD_BYTES: usize = 12;
const MALFORMED: &str = "its map of holes is malformed";

/// Reads the archive's next record.
type NextRecord<'a> = &'a mut dyn FnMut() -> Result<[u8; RECORD_BYTES]>;

/// Where a regular file has data.
pub struct Layout {
    /// With the holes.
    pub size: u64,
    /// In ascending order, and none is empty.
    pub extents: Vec<Range<u64>>,
}

impl Layout {
    /// A file that is all hole.
    pub(super) fn new(size: u64) -> Self {
        Self { size, extents: Vec::new() }
    }

    /// From offsets and lengths in turn.
    pub(super) fn from_numbers(size: u64, numbers: &[u64]) -> Result<Self> {
        let (pairs, rest) = numbers.as_chunks::<2>();
        ensure!(rest.is_empty(), MALFORMED);

        let mut layout = Self::new(size);
        for [offset, length] in pairs {
            layout.push(*offset, *length)?;
        }
        Ok(layout)
    }

    /// Reads the map of GNU's own format, which begins in the header.
    pub(super) fn read_gnu(header: &Header, next: NextRecord<'_>) -> Result<Self> {
        let mut layout = Self::new(header.number::<i64>(GNU_REAL_SIZE)?.try_into().ok().context(MALFORMED)?);
        let mut map = header.0[GNU_HEADER_MAP].to_vec();

        for _ in 0..MAX_EXTENTS {
            let (pairs, is_continued) = map.as_chunks::<{ 2 * GNU_FIELD_BYTES }>();
            for pair in pairs.iter().take_while(|pair| pair[GNU_FIELD_BYTES] != 0) {
                layout.push(number(&pair[..GNU_FIELD_BYTES])?, number(&pair[GNU_FIELD_BYTES..])?)?;
            }
            if is_continued == [0] {
                break;
            }
            map = next()?[GNU_RECORD_MAP].to_vec();
        }
        Ok(layout)
    }

    /// Reads the map of version 1.0, which precedes the data: a count, and then offsets and lengths, each on a line.
    pub(super) fn read_lines(size: u64, next: NextRecord<'_>) -> Result<Self> {
        let mut record = next()?.into_iter();
        let mut line = || {
            let mut digits = Vec::new();
            loop {
                match record.next() {
                    None => record = next()?.into_iter(),
                    Some(b'\n') => return decimal(&digits).context(MALFORMED),
                    Some(digit) => digits.push(digit),
                }
                ensure!(digits.len() <= MAX_DIGITS, MALFORMED);
            }
        };

        let count = line()?;
        ensure!(count <= MAX_EXTENTS as u64, "it has more than {MAX_EXTENTS} holes");
        let mut layout = Self::new(size);
        for _ in 0..count {
            layout.push(line()?, line()?)?;
        }
        Ok(layout)
    }

    /// The map of version 1.0. Its last extent is empty, and gives GNU tar the file's size.
    pub(super) fn to_lines(&self) -> String {
        let mut lines = format!("{}\n", self.extents.len() + 1);
        for extent in self.extents.iter().chain([&(self.size..self.size)]) {
            lines += &format!("{}\n{}\n", extent.start, extent.end - extent.start);
        }
        lines
    }

    pub(super) fn push(&mut self, offset: u64, length: u64) -> Result<()> {
        let end = offset.checked_add(length).filter(|end| *end <= self.size).context(MALFORMED)?;
        if length > 0 {
            ensure!(self.extents.last().is_none_or(|last| last.end <= offset), MALFORMED);
            ensure!(self.extents.len() < MAX_EXTENTS, "it has more than {MAX_EXTENTS} holes");
            self.extents.push(offset..end);
        }
        Ok(())
    }

    pub(crate) fn data_bytes(&self) -> u64 {
        self.extents.iter().map(|extent| extent.end - extent.start).sum()
    }

    /// How many blocks of [`BLOCK_BYTES`] have data.
    pub(crate) fn blocks(&self) -> u64 {
        let mut count = 0;
        let mut counted_until = 0;
        for extent in &self.extents {
            let end = extent.end.div_ceil(BLOCK_BYTES);
            count += end - (extent.start / BLOCK_BYTES).max(counted_until);
            counted_until = end;
        }
        count
    }
}
