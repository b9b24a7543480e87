//! The two encodings that clients use.

use anyhow::Context;
use api::json::JsonExt;
use bytes::Bytes;
use serde_json::Value;

/// The encoding of request and response bodies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Json,
    Protobuf,
}

impl Encoding {
    pub(super) const ALL: [Self; 2] = [Self::Json, Self::Protobuf];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Json => "JSON",
            Self::Protobuf => "protobuf",
        }
    }

    pub(super) fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/vnd.kubernetes.protobuf",
        }
    }

    /// Encodes an object of the core group.
    pub(super) fn encode(self, object: &Value) -> anyhow::Result<Bytes> {
        if self == Self::Json {
            return Ok(object.to_string().into());
        }
        let schema = api::schema::builtin("", "v1", object["kind"].str()).context("the kind is unknown")?;
        Ok(api::protobuf::encode(object, &schema).into())
    }

    /// Counts the watch events that end in `data`. `partial` carries an incomplete one to the next call.
    pub(super) fn count_events(self, partial: &mut Vec<u8>, data: &[u8]) -> usize {
        if self == Self::Json {
            return data.iter().filter(|byte| **byte == b'\n').count();
        }
        partial.extend_from_slice(data);
        let (mut rest, mut count) = (&partial[..], 0);
        while let Some((length, event)) = rest.split_first_chunk()
            && let Some(after) = event.get(u32::from_be_bytes(*length) as usize..)
        {
            (rest, count) = (after, count + 1);
        }
        let complete = partial.len() - rest.len();
        partial.drain(..complete);
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protobuf_events_are_counted_across_frames() {
        let stream = b"\0\0\0\x02\n\n\0\0\0\x01\n\0\0\0\x02\n";
        for size in 1..=stream.len() {
            let mut partial = Vec::new();
            let counts = stream.chunks(size).map(|data| Encoding::Protobuf.count_events(&mut partial, data));
            assert_eq!(counts.sum::<usize>(), 2, "frames of {size}");
        }
    }
}
