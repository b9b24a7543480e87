//! The protobuf layout of a built-in struct: its fields in wire order, indexed by JSON name and by number.

use std::collections::BTreeMap;

use super::{Field, Shape};

/// Twice the maximum number of steps, so that a probe soon ends at an empty bucket.
const BUCKETS: usize = 128;
/// Not the index of any step.
const EMPTY_BUCKET: u8 = u8::MAX;

/// The precomputed tables of one message type.
pub(crate) struct Layout {
    /// In the order of the wire; at most 64.
    pub(crate) steps: Vec<Step>,
    /// A bit for each step that Go writes even if the JSON has nothing for it.
    pub(crate) required: u64,
    /// A hash table of indexes into `steps`, with linear probing.
    by_name: [u8; BUCKETS],
}

/// A field, or one end of an embedded struct, which is inline in JSON and a message of its own in protobuf.
pub(crate) struct Step {
    pub(crate) number: u8,
    pub(crate) part: Part,
    tag_path: [u8; 3],
}

/// What a [`Step`] writes.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    Field(&'static Field),
    BeginEmbedded,
    EndEmbedded,
}

/// The layout of a CRD's struct, whose fields have no numbers.
pub(super) static UNNUMBERED: Layout = Layout::EMPTY;

impl Layout {
    const EMPTY: Self = Self { steps: Vec::new(), required: 0, by_name: [EMPTY_BUCKET; BUCKETS] };

    pub(super) fn new(fields: &'static [Field]) -> Self {
        let mut parts = BTreeMap::new();
        for field in fields {
            // Kind and apiVersion have no number: they travel in the envelope.
            let Some(last) = field.tag_path.iter().rposition(|number| *number > 0) else { continue };
            let other = parts.insert(field.tag_path, (field.tag_path[last], Part::Field(field)));
            assert!(other.is_none(), "{} shares its protobuf number with another field", field.name);
            for level in 0..last {
                for (padding, part) in [(0, Part::BeginEmbedded), (u8::MAX, Part::EndEmbedded)] {
                    let mut tag_path = field.tag_path;
                    tag_path[level + 1..].fill(padding);
                    parts.insert(tag_path, (tag_path[level], part));
                }
            }
        }
        assert!(parts.len() <= 64, "encoding keeps track of a message's steps in 64 bits");
        let mut layout = Self::EMPTY;
        for (tag_path, (number, part)) in parts {
            layout.push(Step { number, part, tag_path });
        }
        layout
    }

    /// Looks up a field and the index of its step by its name in JSON.
    pub(crate) fn by_name(&self, name: &[u8]) -> Option<(usize, &'static Field)> {
        let mut bucket = first_bucket(name);
        loop {
            let index = usize::from(self.by_name[bucket]);
            match self.steps.get(index)?.part {
                Part::Field(field) if field.name.as_bytes() == name => return Some((index, field)),
                _ => bucket = (bucket + 1) % BUCKETS,
            }
        }
    }

    /// Looks up a field or an embedded struct by its zero-padded numbers.
    pub(crate) fn by_tag_path(&self, tag_path: [u8; 3]) -> Option<Part> {
        let key = |[a, b, c]: [u8; 3]| u32::from_be_bytes([0, a, b, c]);
        let index = self.steps.binary_search_by_key(&key(tag_path), |step| key(step.tag_path)).ok()?;
        Some(self.steps[index].part)
    }

    fn push(&mut self, step: Step) {
        let index = self.steps.len();
        let mut is_required = true;
        if let Part::Field(field) = step.part {
            let mut bucket = first_bucket(field.name.as_bytes());
            while self.by_name[bucket] != EMPTY_BUCKET {
                bucket = (bucket + 1) % BUCKETS;
            }
            self.by_name[bucket] = index as u8;
            // Go always encodes a struct that is not a pointer.
            is_required = matches!(field.kind.shape, Shape::Struct(_)) && !field.optional;
        }
        self.required |= u64::from(is_required) << index;
        self.steps.push(step);
    }
}

fn first_bucket(name: &[u8]) -> usize {
    let [first, .., last] = *name else { return 0 };
    (name.len() * 29 + usize::from(first) * 11 + usize::from(last)) % BUCKETS
}
