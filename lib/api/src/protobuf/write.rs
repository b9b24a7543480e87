//! Transcodes JSON text to protobuf in one pass, with the field order and form of upstream's generated encoders.
//!
//! A message's fields are written as the JSON has them, and moved into wire order when the message ends. Unknown fields
//! are dropped, and a value of the wrong type counts as the zero value.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::ProtobufError;
use super::scanner::{Malformed, Quoted, Scanner};
use super::wire::{begin_bytes, end_bytes, put_bytes, put_float, put_number};
use crate::limits;
use crate::schema::layout::{Layout, Part};
use crate::schema::{Shape, Type};
use crate::time::Time;

/// Enough spans for the open messages of a Pod.
const INITIAL_SPANS: usize = 192;

/// The message of a JSON object. Fails if its messages nest more than `max_depth` deep.
pub(super) fn transcode(json: &[u8], kind: &Type, max_depth: usize) -> Result<Vec<u8>, ProtobufError> {
    let Shape::Struct(fields) = &kind.shape else { return Ok(Vec::new()) };
    let mut transcoder = Transcoder {
        json: Scanner::new(json),
        out: Vec::with_capacity(2 * json.len()),
        spans: Vec::with_capacity(INITIAL_SPANS),
        spans_in_use: 0,
        levels_left: max_depth,
    };
    match transcoder.message(fields.layout()) {
        Ok(()) if transcoder.json.peek() == 0 => Ok(transcoder.out),
        _ if transcoder.levels_left == 0 => Err(ProtobufError::Content(limits::too_deep())),
        _ => Err(ProtobufError::Content(format!("malformed JSON at byte {}", transcoder.json.offset))),
    }
}

struct Transcoder<'a> {
    json: Scanner<'a>,
    out: Vec<u8>,
    /// A stack with an entry for each step of each open message: where that field starts and ends in `out`.
    spans: Vec<(usize, usize)>,
    spans_in_use: usize,
    levels_left: usize,
}

impl Transcoder<'_> {
    fn message(&mut self, layout: &Layout) -> Result<(), Malformed> {
        self.levels_left = self.levels_left.checked_sub(1).ok_or(Malformed)?;
        let (start, first_span) = (self.out.len(), self.spans_in_use);
        self.spans_in_use += layout.steps.len();
        if self.spans.len() < self.spans_in_use {
            self.spans.resize(self.spans_in_use, (0, 0));
        }
        let (mut present, mut is_ordered) = (0_u64, true);
        self.each(b'{', b'}', |this| {
            let found = layout.by_name(&this.json.key()?.unescaped()?);
            let is_null = this.json.peek() == b'n';
            let Some((index, field)) = found.filter(|_| !is_null) else { return this.json.raw().map(drop) };
            let field_start = this.out.len();
            this.field(&field.kind, layout.steps[index].number)?;
            this.spans[first_span + index] = (field_start, this.out.len());
            is_ordered &= present >> index == 0;
            present |= 1 << index;
            Ok(())
        })?;
        if !is_ordered || layout.required & !present != 0 {
            let unordered = start..self.out.len();
            self.append_in_order(layout, present, first_span);
            self.out.drain(unordered);
        }
        self.spans_in_use = first_span;
        self.levels_left += 1;
        Ok(())
    }

    /// Appends a copy of the fields that are present, with the required steps between them.
    fn append_in_order(&mut self, layout: &Layout, present: u64, first_span: usize) {
        let (mut pending, mut embedded, mut level) = (present | layout.required, [0; 2], 0);
        while pending != 0 {
            let index = pending.trailing_zeros() as usize;
            pending &= pending - 1;
            let step = &layout.steps[index];
            match step.part {
                Part::Field(_) if present & (1 << index) == 0 => put_bytes(&mut self.out, step.number, b""),
                Part::Field(_) => {
                    let (start, end) = self.spans[first_span + index];
                    self.out.extend_from_within(start..end);
                }
                Part::BeginEmbedded => {
                    embedded[level] = begin_bytes(&mut self.out, step.number);
                    level += 1;
                }
                Part::EndEmbedded => {
                    level -= 1;
                    end_bytes(&mut self.out, embedded[level]);
                }
            }
        }
    }

    fn field(&mut self, kind: &Type, number: u8) -> Result<(), Malformed> {
        match &kind.shape {
            Shape::List(list) if kind.is_repeated() => self.items(&list.item, number),
            Shape::Map(entry) => self.each(b'{', b'}', |this| {
                this.delimited(number, |this| {
                    let key = this.json.key()?;
                    this.put_string(1, key)?;
                    this.value(entry, 2)
                })
            }),
            _ => self.value(kind, number),
        }
    }

    fn items(&mut self, item: &Type, number: u8) -> Result<(), Malformed> {
        self.each(b'[', b']', |this| this.value(item, number))
    }

    fn value(&mut self, kind: &Type, number: u8) -> Result<(), Malformed> {
        match &kind.shape {
            Shape::String => self.string(number)?,
            Shape::Bool => put_number(&mut self.out, number, (self.json.raw()? == b"true").into()),
            Shape::Int32 | Shape::Int64 => {
                put_number(&mut self.out, number, self.json.number::<i64>()?.cast_unsigned());
            }
            Shape::Float => put_float(&mut self.out, number, self.json.number()?),
            Shape::Bytes => self.delimited(number, Self::base64)?,
            Shape::Quantity => self.delimited(number, |this| this.string(1))?,
            Shape::IntOrString => self.delimited(number, Self::int_or_string)?,
            Shape::Time | Shape::MicroTime => self.delimited(number, Self::time)?,
            Shape::Raw | Shape::Json => {
                self.delimited(number, |this| this.json.raw().map(|raw| put_bytes(&mut this.out, 1, raw)))?;
            }
            Shape::SchemaOr(schema) => {
                self.delimited(number, |this| this.schema_or(kind.spelling, schema))?
            }
            Shape::Struct(fields) => self.delimited(number, |this| this.message(fields.layout()))?,
            Shape::List(list) => self.delimited(number, |this| this.items(&list.item, 1))?,
            // No built-in list or map holds maps.
            Shape::Map(_) => self.delimited(number, |this| this.json.raw().map(drop))?,
        }
        Ok(())
    }

    fn string(&mut self, number: u8) -> Result<(), Malformed> {
        let text = self.json.string()?;
        self.put_string(number, text)
    }

    fn put_string(&mut self, number: u8, text: Quoted<'_>) -> Result<(), Malformed> {
        self.delimited(number, |this| text.append_to(&mut this.out))
    }

    fn base64(&mut self) -> Result<(), Malformed> {
        let start = self.out.len();
        if STANDARD.decode_vec(self.json.string()?.unescaped()?, &mut self.out).is_err() {
            self.out.truncate(start);
        }
        Ok(())
    }

    fn int_or_string(&mut self) -> Result<(), Malformed> {
        let is_string = self.json.peek() == b'"';
        let (number, text): (i64, _) =
            if is_string { (0, self.json.string()?) } else { (self.json.number()?, Quoted::default()) };
        put_number(&mut self.out, 1, is_string.into());
        put_number(&mut self.out, 2, number.cast_unsigned());
        self.put_string(3, text)
    }

    fn time(&mut self) -> Result<(), Malformed> {
        // Upstream's zero time is null in JSON, and an empty message.
        if self.json.peek() == b'n' {
            return self.json.raw().map(drop);
        }
        let text = self.json.string()?.unescaped()?;
        let time = Time::parse(str::from_utf8(&text).map_err(|_| Malformed)?, false).unwrap_or_default();
        put_number(&mut self.out, 1, time.seconds.cast_unsigned());
        put_number(&mut self.out, 2, i64::from(time.nanos).cast_unsigned());
        Ok(())
    }

    fn schema_or(&mut self, spelling: &str, schema: &Type) -> Result<(), Malformed> {
        match self.json.peek() {
            first if spelling.ends_with("OrBool") => {
                put_number(&mut self.out, 1, (first != b'f').into());
                if first == b'{' { self.value(schema, 2) } else { self.json.raw().map(drop) }
            }
            b'[' if spelling.ends_with("OrStringArray") => self.items(&Type::STRING, 2),
            b'[' => self.items(schema, 2),
            _ => self.value(schema, 1),
        }
    }

    /// Calls `entry` at each entry of a JSON object or array.
    fn each(
        &mut self,
        open: u8,
        close: u8,
        mut entry: impl FnMut(&mut Self) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        let mut has_next = self.json.enter(open, close)?;
        while has_next {
            entry(self)?;
            has_next = self.json.has_next(close)?;
        }
        Ok(())
    }

    /// Makes a length-delimited field of what `content` appends.
    fn delimited(
        &mut self,
        number: u8,
        content: impl FnOnce(&mut Self) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        let start = begin_bytes(&mut self.out, number);
        content(self)?;
        end_bytes(&mut self.out, start);
        Ok(())
    }
}
