//! The CEL libraries for strings, regular expressions and named formats.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::pattern::{find_all, is_match};
use super::{EvalResult, Function, Opaque, format, no_overload, time, url};
use crate::cel::value::Value;
use crate::formats as names;

/// A named string format, with the function that lists a string's violations.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    pub(super) name: &'static str,
    check: fn(&str) -> Vec<String>,
}

const FORMATS: &[Format] = &[
    Format { name: "dns1123Label", check: names::dns_label },
    Format { name: "dns1123Subdomain", check: names::dns_subdomain },
    Format { name: "dns1035Label", check: names::dns_1035_label },
    Format { name: "qualifiedName", check: names::qualified_name },
    Format { name: "dns1123LabelPrefix", check: |text| names::dns_label(&names::mask_trailing_dash(text)) },
    Format {
        name: "dns1123SubdomainPrefix",
        check: |text| names::dns_subdomain(&names::mask_trailing_dash(text)),
    },
    Format {
        name: "dns1035LabelPrefix",
        check: |text| names::dns_1035_label(&names::mask_trailing_dash(text)),
    },
    Format { name: "labelValue", check: names::label_value },
    Format { name: "uri", check: |text| url::Url::parse(text).err().into_iter().collect() },
    Format {
        name: "uuid",
        check: |text| {
            let is_hex =
                |part: &str, length| part.len() == length && part.bytes().all(|b| b.is_ascii_hexdigit());
            let parts: Vec<_> = text.split('-').collect();
            let fits =
                parts.len() == 5 && parts.iter().zip([8, 4, 4, 4, 12]).all(|(part, len)| is_hex(part, len));
            error_unless(fits || is_hex(text, 32), "does not match the UUID format")
        },
    },
    Format { name: "byte", check: |text| error_unless(decode(text).is_some(), "invalid base64") },
    Format {
        name: "date",
        check: |text| error_unless(text.len() == 10 && time::parse(text).is_some(), "invalid date"),
    },
    Format {
        name: "datetime",
        check: |text| error_unless(text.len() > 10 && time::parse(text).is_some(), "invalid datetime"),
    },
];

fn error_unless(fits: bool, msg: &str) -> Vec<String> {
    if fits { Vec::new() } else { vec![msg.to_owned()] }
}

macro_rules! named_format {
    ($name:literal) => {
        (concat!("format.", $name), |_| {
            let format = FORMATS.iter().find(|format| format.name == $name).expect("it is in the table");
            Ok(Value::opaque(Opaque::Format(*format)))
        })
    };
}

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    named_format!("dns1123Label"),
    named_format!("dns1123Subdomain"),
    named_format!("dns1035Label"),
    named_format!("qualifiedName"),
    named_format!("dns1123LabelPrefix"),
    named_format!("dns1123SubdomainPrefix"),
    named_format!("dns1035LabelPrefix"),
    named_format!("labelValue"),
    named_format!("uri"),
    named_format!("uuid"),
    named_format!("byte"),
    named_format!("date"),
    named_format!("datetime"),
    ("format.named", |args| match args {
        [Value::String(name)] => {
            let found = FORMATS.iter().find(|format| format.name == *name);
            Ok(found
                .map_or(Value::Optional(None), |format| Value::some(Value::opaque(Opaque::Format(*format)))))
        }
        _ => no_overload(),
    }),
    ("validate", |args| match (super::receiver(args), &args[1]) {
        (Some(Opaque::Format(format)), Value::String(text)) => {
            let errors: Vec<_> = (format.check)(text).into_iter().map(Value::text).collect();
            let is_valid = errors.is_empty();
            Ok(if is_valid { Value::Optional(None) } else { Value::some(Value::list(errors)) })
        }
        _ => no_overload(),
    }),
    ("contains", |args| test_strings(args, |text, part| Ok(text.contains(part)))),
    ("startsWith", |args| test_strings(args, |text, part| Ok(text.starts_with(part)))),
    ("endsWith", |args| test_strings(args, |text, part| Ok(text.ends_with(part)))),
    ("matches", |args| test_strings(args, |text, pattern| is_match(pattern, text))),
    ("find", |args| match args {
        [Value::String(text), Value::String(pattern)] => {
            Ok(Value::text(find_all(pattern, text, 1)?.pop().unwrap_or_default()))
        }
        _ => no_overload(),
    }),
    ("findAll", |args| {
        let (text, pattern, max) = match args {
            [Value::String(text), Value::String(pattern)] => (text, pattern, -1),
            [Value::String(text), Value::String(pattern), Value::Int(max)] => (text, pattern, *max),
            _ => return no_overload(),
        };
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        Ok(Value::list(find_all(pattern, text, max)?.into_iter().map(Value::text).collect()))
    }),
    ("lowerAscii", |args| map_string(args, str::to_ascii_lowercase)),
    ("upperAscii", |args| map_string(args, str::to_ascii_uppercase)),
    ("trim", |args| map_string(args, |text| text.trim().to_owned())),
    ("strings.quote", |args| map_string(args, quote)),
    ("jsonpatch.escapeKey", |args| map_string(args, |text| text.replace('~', "~0").replace('/', "~1"))),
    ("charAt", |args| match args {
        [Value::String(text), Value::Int(at)] => {
            let index = usize::try_from(*at).ok().filter(|index| *index <= text.chars().count());
            let index = index.ok_or_else(|| out_of_range(*at))?;
            Ok(Value::text(text.chars().nth(index).map(String::from).unwrap_or_default()))
        }
        _ => no_overload(),
    }),
    ("substring", |args| match args {
        [Value::String(text), Value::Int(start)] => substring(text, *start, text.chars().count() as i64),
        [Value::String(text), Value::Int(start), Value::Int(end)] => substring(text, *start, *end),
        _ => no_overload(),
    }),
    ("replace", |args| match args {
        [Value::String(text), Value::String(old), Value::String(new)] => {
            Ok(Value::text(text.replace(&**old, new)))
        }
        [Value::String(text), Value::String(old), Value::String(new), Value::Int(max)] => {
            let max = usize::try_from(*max).unwrap_or(usize::MAX);
            Ok(Value::text(text.replacen(&**old, new, max)))
        }
        _ => no_overload(),
    }),
    ("split", |args| match args {
        [Value::String(text), Value::String(separator)] => Ok(split(text, separator, usize::MAX)),
        [Value::String(text), Value::String(separator), Value::Int(max)] => {
            Ok(split(text, separator, usize::try_from(*max).unwrap_or(usize::MAX)))
        }
        _ => no_overload(),
    }),
    ("join", |args| {
        let (list, separator) = match args {
            [Value::List(list)] => (list, ""),
            [Value::List(list), Value::String(separator)] => (list, &**separator),
            _ => return no_overload(),
        };
        let parts = list.iter().map(|item| match item {
            Value::String(text) => Ok(text.into_owned()),
            other => Err(format!("join: invalid input: {}", super::convert::to_string(&other))),
        });
        Ok(Value::text(parts.collect::<Result<Vec<_>, _>>()?.join(separator)))
    }),
    ("format", format::format),
];

pub(in crate::cel) fn decode(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

pub(in crate::cel) fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

fn out_of_range(at: i64) -> String {
    format!("index out of range: {at}")
}

fn test_strings<'a>(args: &[Value<'a>], predicate: fn(&str, &str) -> Result<bool, String>) -> EvalResult<'a> {
    match args {
        [Value::String(text), Value::String(other)] => predicate(text, other).map(Value::Bool),
        _ => no_overload(),
    }
}

fn map_string<'a>(args: &[Value<'a>], change: fn(&str) -> String) -> EvalResult<'a> {
    match args {
        [Value::String(text)] => Ok(Value::text(change(text))),
        _ => no_overload(),
    }
}

fn substring<'a>(text: &str, start: i64, end: i64) -> EvalResult<'a> {
    if start > end && start <= text.chars().count() as i64 {
        return Err(format!("invalid substring range. start: {start}, end: {end}"));
    }
    let length = text.chars().count();
    let index = |at: i64| {
        let index = usize::try_from(at).ok().filter(|index| *index <= length);
        index.ok_or_else(|| out_of_range(at))
    };
    let (start, end) = (index(start)?, index(end)?);
    Ok(Value::text(text.chars().skip(start).take(end - start).collect::<String>()))
}

fn split<'a>(text: &str, separator: &str, max: usize) -> Value<'a> {
    let part = |part: &str| Value::text(part.to_owned());
    if separator.is_empty() {
        // Split into characters; the last part takes the rest.
        let mut ends: Vec<_> =
            text.char_indices().map(|(at, _)| at).skip(1).take(max.saturating_sub(1)).collect();
        ends.push(text.len());
        let starts = std::iter::once(0).chain(ends.clone());
        let parts = starts.zip(ends).filter(|(start, end)| start < end && max > 0);
        return Value::list(parts.map(|(start, end)| part(&text[start..end])).collect());
    }
    Value::list(text.splitn(max, separator).map(part).collect())
}

fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for ch in text.chars() {
        match ch {
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{b}' => quoted.push_str("\\v"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\\' | '"' => quoted.extend(['\\', ch]),
            _ => quoted.push(ch),
        }
    }
    quoted + "\""
}

/// The character index of the first or last occurrence of `part`, searching from `from`.
pub(super) fn find(text: &str, part: &str, from: Option<i64>, is_last: bool) -> Result<i64, String> {
    let length = text.chars().count() as i64;
    if part.is_empty() {
        return Ok(from.unwrap_or(if is_last { length } else { 0 }));
    }
    let start = from.unwrap_or(if is_last { (length - 1).max(0) } else { 0 });
    if start < 0 {
        return Err(out_of_range(start));
    }
    if start >= length {
        return Ok(-1);
    }
    let byte = |character: usize| text.char_indices().nth(character).map_or(text.len(), |(at, _)| at);
    let start = start as usize;
    let found = if is_last {
        text[..byte(start + part.chars().count())].rfind(part)
    } else {
        let from = byte(start);
        text[from..].find(part).map(|at| from + at)
    };
    Ok(found.map_or(-1, |at| text[..at].chars().count() as i64))
}
