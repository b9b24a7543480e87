//! The protobuf wire format: tags, varints and the four wire types in use.

use super::ProtobufError;

/// A field's value as it is on the wire.
#[derive(Clone, Copy, Debug)]
pub(super) enum WireValue<'a> {
    Number(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Fixed32,
}

impl<'a> WireValue<'a> {
    pub(super) fn number(self) -> Result<u64, ProtobufError> {
        match self {
            Self::Number(number) => Ok(number),
            other => Err(ProtobufError::WireType(other.wire_type())),
        }
    }

    pub(super) fn float(self) -> Result<f64, ProtobufError> {
        match self {
            Self::Fixed64(bits) => Ok(f64::from_bits(bits)),
            other => Err(ProtobufError::WireType(other.wire_type())),
        }
    }

    pub(super) fn bytes(self) -> Result<&'a [u8], ProtobufError> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            other => Err(ProtobufError::WireType(other.wire_type())),
        }
    }

    pub(super) fn text(self) -> Result<&'a str, ProtobufError> {
        std::str::from_utf8(self.bytes()?)
            .map_err(|_| ProtobufError::Content("a string field is not valid UTF-8".to_owned()))
    }

    fn wire_type(self) -> u8 {
        match self {
            Self::Number(_) => 0,
            Self::Fixed64(_) => 1,
            Self::Bytes(_) => 2,
            Self::Fixed32 => 5,
        }
    }
}

/// Iterates over a message's fields, with their numbers.
pub(super) fn wire_fields(
    mut rest: &[u8],
) -> impl Iterator<Item = Result<(u64, WireValue<'_>), ProtobufError>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let part = read_field(&mut rest);
        if part.is_err() {
            rest = &[];
        }
        Some(part)
    })
}

fn read_field<'a>(rest: &mut &'a [u8]) -> Result<(u64, WireValue<'a>), ProtobufError> {
    let tag = read_varint(rest)?;
    if tag >> 3 == 0 {
        return Err(ProtobufError::Content(format!("illegal tag 0 (wire type {tag})")));
    }
    let part = match tag & 7 {
        0 => WireValue::Number(read_varint(rest)?),
        1 => {
            let bytes = take(rest, 8)?;
            WireValue::Fixed64(u64::from_le_bytes(bytes.try_into().map_err(|_| ProtobufError::Truncated)?))
        }
        2 => {
            let length = usize::try_from(read_varint(rest)?).map_err(|_| ProtobufError::Truncated)?;
            WireValue::Bytes(take(rest, length)?)
        }
        5 => {
            take(rest, 4)?;
            WireValue::Fixed32
        }
        other => return Err(ProtobufError::WireType(u8::try_from(other).unwrap_or(7))),
    };
    Ok((tag >> 3, part))
}

fn take<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a [u8], ProtobufError> {
    let (taken, others) = rest.split_at_checked(length).ok_or(ProtobufError::Truncated)?;
    *rest = others;
    Ok(taken)
}

pub(super) fn read_varint(rest: &mut &[u8]) -> Result<u64, ProtobufError> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = take(rest, 1)?[0];
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(ProtobufError::Content("integer overflow".to_owned()))
}

#[inline]
fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

pub(crate) fn put_number(out: &mut Vec<u8>, field: u8, number: u64) {
    put_varint(out, u64::from(field) << 3);
    put_varint(out, number);
}

pub(crate) fn put_float(out: &mut Vec<u8>, field: u8, number: f64) {
    put_varint(out, u64::from(field) << 3 | 1);
    out.extend(number.to_bits().to_le_bytes());
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    put_length(out, field, bytes.len());
    out.extend_from_slice(bytes);
}

/// Writes the tag and the length of a field whose bytes follow.
#[inline]
pub(super) fn put_length(out: &mut Vec<u8>, field: u8, length: usize) {
    put_varint(out, u64::from(field) << 3 | 2);
    put_varint(out, length as u64);
}

/// Begins a field of unknown length. Returns the offset of its bytes, for [`end_bytes`].
#[inline]
pub(super) fn begin_bytes(out: &mut Vec<u8>, field: u8) -> usize {
    put_length(out, field, 0);
    out.len()
}

/// Fills in the length of the field whose bytes begin at `start`. They move if it needs more than one byte.
#[inline]
pub(super) fn end_bytes(out: &mut Vec<u8>, start: usize) {
    let (end, mut length, mut at) = (out.len(), out.len() - start, start - 1);
    if length >= 0x80 {
        let extra = size_of_varint(length) - 1;
        out.resize(end + extra, 0);
        out.copy_within(start..end, start + extra);
    }
    while length >= 0x80 {
        out[at] = length as u8 | 0x80;
        (at, length) = (at + 1, length >> 7);
    }
    out[at] = length as u8;
}

/// The size of a field with that many bytes and a number below 16.
pub(super) fn size_of_bytes(length: usize) -> usize {
    1 + size_of_varint(length) + length
}

fn size_of_varint(number: usize) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}
