//! Decodes protobuf messages to JSON values.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::ProtobufError;
use super::wire::{WireValue, read_varint, wire_fields};
use crate::limits::{self, MAX_PARSED_DEPTH, Size};
use crate::schema::layout::{Layout, Part};
use crate::schema::{Field, Shape, Type};
use crate::time::Time;

pub(super) fn read_object(raw: &[u8], layout: &Layout) -> Result<Value, ProtobufError> {
    let object = read_message(raw, layout, &mut Progress::default())?;
    // Lists, maps and embedded JSON add depth beyond that of the messages.
    if crate::depth(&object) > MAX_PARSED_DEPTH {
        return Err(ProtobufError::Content(limits::too_deep()));
    }
    Ok(object)
}

/// The size decoded so far, for the limits.
#[derive(Default)]
struct Progress {
    size: Size,
    /// The number of messages around the current value.
    depth: usize,
}

impl Progress {
    fn check(&self, field: &str) -> Result<(), ProtobufError> {
        let excess =
            if self.depth >= MAX_PARSED_DEPTH { Some(limits::too_deep()) } else { self.size.excess() };
        excess.map_or(Ok(()), |message| Err(ProtobufError::Content(format!("{field}: {message}"))))
    }
}

fn read_message(raw: &[u8], layout: &Layout, progress: &mut Progress) -> Result<Value, ProtobufError> {
    let mut object = Map::new();
    progress.depth += 1;
    read_fields(raw, layout, [0; 3], 0, progress, &mut object)?;
    progress.depth -= 1;
    progress.size.containers += usize::from(!object.is_empty());
    Ok(Value::Object(object))
}

/// Whether Go's `omitempty` omits the value.
fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(_) => false,
    }
}

/// Decodes a message's fields into `object`. `tag_path` locates an embedded message, which is `level` deep.
fn read_fields(
    raw: &[u8],
    layout: &Layout,
    tag_path: [u8; 3],
    level: usize,
    progress: &mut Progress,
    object: &mut Map<String, Value>,
) -> Result<(), ProtobufError> {
    for part in wire_fields(raw) {
        let (number, part) = part?;
        let mut path = tag_path;
        path[level] = u8::try_from(number).unwrap_or(u8::MAX);
        match layout.by_tag_path(path) {
            Some(Part::Field(field)) => read_field(field, part, progress, object)?,
            Some(Part::BeginEmbedded) => {
                read_fields(part.bytes()?, layout, path, level + 1, progress, object)?
            }
            Some(Part::EndEmbedded) | None => {}
        }
    }
    Ok(())
}

fn read_field(
    field: &Field,
    part: WireValue<'_>,
    progress: &mut Progress,
    object: &mut Map<String, Value>,
) -> Result<(), ProtobufError> {
    let name = field.name.as_ref();
    progress.check(name)?;
    match &field.kind.shape {
        Shape::List(list) if field.kind.is_repeated() => {
            // Go writes no packed numbers, but reads them.
            if let (Shape::Bool | Shape::Int32 | Shape::Int64, WireValue::Bytes(mut packed)) =
                (&list.item.shape, part)
            {
                while !packed.is_empty() {
                    read_field(field, WireValue::Number(read_varint(&mut packed)?), progress, object)?;
                }
                return Ok(());
            }
            let item = read_value(&list.item, part, progress)?;
            match object.get_mut(name) {
                Some(Value::Array(items)) => items.push(item),
                _ => drop(object.insert(name.to_owned(), Value::Array(vec![item]))),
            }
        }
        Shape::Map(kind) => {
            let (mut key, mut entry) = (String::new(), Value::Null);
            for part in wire_fields(part.bytes()?) {
                match part? {
                    (1, text) => text.text()?.clone_into(&mut key),
                    (2, part) => entry = read_value(kind, part, progress)?,
                    _ => {}
                }
            }
            if entry.is_null() {
                entry = read_value(kind, WireValue::Bytes(&[]), progress)?;
            }
            match object.get_mut(name) {
                Some(Value::Object(entries)) => drop(entries.insert(key, entry)),
                _ => drop(object.insert(name.to_owned(), Value::from_iter([(key, entry)]))),
            }
        }
        _ => match read_value(&field.kind, part, progress)? {
            // Go sends every field that is not a pointer, so most are zero. The last occurrence counts.
            value if is_zero(&value) && !field.optional && !field.always => drop(object.remove(name)),
            value => drop(object.insert(name.to_owned(), value)),
        },
    }
    Ok(())
}

fn read_value(kind: &Type, part: WireValue<'_>, progress: &mut Progress) -> Result<Value, ProtobufError> {
    progress.size.values += 1;
    Ok(match &kind.shape {
        Shape::String => part.text()?.into(),
        Shape::Bool => (part.number()? != 0).into(),
        // Both sizes travel sign-extended to 64 bits.
        Shape::Int32 | Shape::Int64 => part.number()?.cast_signed().into(),
        Shape::Float => json!(part.float()?),
        Shape::Bytes => STANDARD.encode(part.bytes()?).into(),
        Shape::Quantity => read_wrapped_string(part)?.into(),
        Shape::IntOrString => read_int_or_string(part)?,
        Shape::Time | Shape::MicroTime => read_time(part, matches!(kind.shape, Shape::MicroTime))?,
        Shape::Raw | Shape::Json => read_json(part, progress)?,
        Shape::SchemaOr(schema) => read_schema_or(kind.spelling, schema, part, progress)?,
        Shape::Struct(fields) => read_message(part.bytes()?, fields.layout(), progress)?,
        // A named list of strings is wrapped in a message.
        Shape::List(list) => {
            let items = wire_fields(part.bytes()?).map(|item| read_value(&list.item, item?.1, progress));
            Value::Array(items.collect::<Result<_, _>>()?)
        }
        Shape::Map(_) => Value::Null,
    })
}

fn read_wrapped_string(part: WireValue<'_>) -> Result<&str, ProtobufError> {
    wire_fields(part.bytes()?).next().map_or(Ok(""), |first| first?.1.text())
}

fn read_int_or_string(part: WireValue<'_>) -> Result<Value, ProtobufError> {
    let (mut is_text, mut number, mut text) = (false, 0, "");
    for part in wire_fields(part.bytes()?) {
        match part? {
            (1, kind) => is_text = kind.number()? == 1,
            (2, part) => number = part.number()?.cast_signed(),
            (3, part) => text = part.text()?,
            _ => {}
        }
    }
    Ok(if is_text { text.into() } else { number.into() })
}

fn read_time(part: WireValue<'_>, micro: bool) -> Result<Value, ProtobufError> {
    let (mut seconds, mut nanos) = (0, 0);
    let raw = part.bytes()?;
    if raw.is_empty() {
        // Upstream's zero time.
        return Ok(Value::Null);
    }
    for part in wire_fields(raw) {
        match part? {
            (1, part) => seconds = part.number()?.cast_signed(),
            (2, part) => nanos = i32::try_from(part.number()?).unwrap_or(0),
            _ => {}
        }
    }
    let time = Time { seconds, nanos: nanos.min(999_999_999) }.text(micro);
    time.map(Value::from).ok_or_else(|| {
        ProtobufError::Content(format!("time {seconds}: year out of range: it must be 0000 to 9999 in UTC"))
    })
}

fn read_json(part: WireValue<'_>, progress: &mut Progress) -> Result<Value, ProtobufError> {
    let raw = wire_fields(part.bytes()?).next().map_or(Ok(&[][..]), |first| first?.1.bytes())?;
    if raw.is_empty() {
        return Ok(Value::Null);
    }
    let document = crate::decode::document(raw).map_err(|error| ProtobufError::Content(error.to_string()))?;
    progress.size.add(&document.object);
    progress.check("raw")?;
    Ok(document.object)
}

fn read_schema_or(
    spelling: &str,
    schema: &Type,
    part: WireValue<'_>,
    progress: &mut Progress,
) -> Result<Value, ProtobufError> {
    let is_bool = spelling.ends_with("OrBool");
    let (mut found, mut items) = (Value::Null, Vec::new());
    for part in wire_fields(part.bytes()?) {
        progress.check("items")?;
        match part? {
            (1, part) if is_bool => {
                found = if found.is_null() { (part.number()? != 0).into() } else { found }
            }
            (1, part) => found = read_value(schema, part, progress)?,
            (2, part) if is_bool => found = read_value(schema, part, progress)?,
            (2, part) if spelling.ends_with("OrStringArray") => items.push(part.text()?.into()),
            (2, part) => items.push(read_value(schema, part, progress)?),
            _ => {}
        }
    }
    Ok(if items.is_empty() { found } else { Value::Array(items) })
}
