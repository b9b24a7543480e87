//! The fields of a tar header, in the formats of V7, POSIX and GNU.

use std::ops::Range;

use anyhow::{Context, Result};

use super::{RECORD_BYTES, quoted};

pub(super) const MODE: Range<usize> = 100..108;
pub(super) const UID: Range<usize> = 108..116;
pub(super) const GID: Range<usize> = 116..124;
pub(super) const SIZE: Range<usize> = 124..136;
pub(super) const MTIME: Range<usize> = 136..148;
pub(super) const DEVICE_MAJOR: Range<usize> = 329..337;
pub(super) const DEVICE_MINOR: Range<usize> = 337..345;
const NAME: Range<usize> = 0..100;
const CHECKSUM: Range<usize> = 148..156;
const TYPE: usize = 156;
const LINK_NAME: Range<usize> = 157..257;
const MAGIC: Range<usize> = 257..263;
const PREFIX: Range<usize> = 345..500;

pub(super) struct Header(pub [u8; RECORD_BYTES]);

impl Header {
    /// Whether the checksum is right. Early writers added up signed bytes.
    pub(super) fn is_valid(&self) -> bool {
        let mut bytes = self.0;
        bytes[CHECKSUM].fill(b' ');

        let unsigned: i64 = bytes.iter().map(|byte| i64::from(*byte)).sum();
        let signed: i64 = bytes.iter().map(|byte| i64::from(byte.cast_signed())).sum();
        self.number(CHECKSUM).is_ok_and(|sum: i64| sum == unsigned || sum == signed)
    }

    pub(super) fn type_flag(&self) -> u8 {
        self.0[TYPE]
    }

    pub(super) fn is_gnu(&self) -> bool {
        self.0[MAGIC] == *b"ustar "
    }

    pub(super) fn path(&self) -> Vec<u8> {
        let name = until_nul(&self.0[NAME]);
        let prefix = until_nul(&self.0[PREFIX]);

        // GNU's format has other fields in the place of the prefix.
        if self.0[MAGIC] == *b"ustar\0" && !prefix.is_empty() {
            [prefix, name].join(&b'/')
        } else {
            name.to_vec()
        }
    }

    pub(super) fn link_path(&self) -> Vec<u8> {
        until_nul(&self.0[LINK_NAME]).to_vec()
    }

    pub(super) fn number<T: TryFrom<i128>>(&self, field: Range<usize>) -> Result<T> {
        number(&self.0[field])
    }
}

/// Reads a field of at most 12 bytes: octal digits or, if its highest bit is set, two's complement in the other bits.
pub(super) fn number<T: TryFrom<i128>>(field: &[u8]) -> Result<T> {
    let value = match field {
        [first @ 0x80..=0xff, rest @ ..] => {
            let high = i128::from((first << 1).cast_signed() >> 1);
            Some(rest.iter().fold(high, |value, byte| value << 8 | i128::from(*byte)))
        }
        _ => {
            let mut digits = until_nul(field.strip_prefix(b"\0").unwrap_or(field)).trim_ascii().iter();
            digits.try_fold(0, |value, digit| Some(value << 3 | i128::from(char::from(*digit).to_digit(8)?)))
        }
    };

    let value = value.and_then(|value| T::try_from(value).ok());
    value.with_context(|| format!("the header's number {} is invalid or out of range", quoted(field)))
}

pub(super) fn until_nul(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or_default()
}
