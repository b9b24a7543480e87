//! Resolves a simple JSONPath, as `.spec.a` or `.spec['a-b']`, in a schema.

use serde_json::Value;

/// Returns the path as a field path and the schema there, or upstream's error.
pub(super) fn resolve<'s>(
    path: &str,
    root: &'s Value,
    allows_brackets: bool,
) -> Result<(String, &'s Value), String> {
    let (mut formatted, mut schema, mut rest) = (String::new(), root, path);
    while !rest.is_empty() {
        let name = if let Some(after) = rest.strip_prefix('.') {
            let end = after.find(['.', '[', ']']).unwrap_or(after.len());
            let (name, after) = after.split_at(end);
            if name.is_empty() {
                return Err("unexpected end of JSON path".to_owned());
            }
            rest = after;
            name.to_owned()
        } else if let Some(after) = rest.strip_prefix('[') {
            if !allows_brackets {
                return Err("array notation is not allowed".to_owned());
            }
            let quoted = after.strip_prefix('\'').ok_or_else(|| {
                let end = after.find(['.', '[', ']']).unwrap_or(after.len()).max(1).min(after.len());
                format!("expected single quoted string but got {}", &after[..end])
            })?;
            let (name, after) = unquote(quoted)?;
            rest = after.strip_prefix(']').ok_or("unexpected end of JSON path")?;
            name
        } else {
            let end = rest.find(['.', '[', ']']).unwrap_or(rest.len());
            return Err(format!("expected [ or . but got: {}", &rest[..end]));
        };
        match (schema["properties"].as_object(), &schema["additionalProperties"]) {
            (Some(fields), _) => {
                schema = fields.get(&name).ok_or("does not refer to a valid field")?;
                if !formatted.is_empty() {
                    formatted.push('.');
                }
                formatted.push_str(&name);
            }
            (None, others @ Value::Object(_)) => {
                schema = others;
                formatted.push_str(&format!("[{name}]"));
            }
            _ => return Err("does not refer to a valid field".to_owned()),
        }
    }
    Ok((formatted, schema))
}

/// Unescapes a string up to its closing quote, and returns it with the rest.
fn unquote(text: &str) -> Result<(String, &str), String> {
    let (mut plain, mut chars) = (String::new(), text.char_indices());
    while let Some((offset, ch)) = chars.next() {
        match ch {
            '\'' => return Ok((plain, &text[offset + 1..])),
            '\\' => match chars.next().map(|(_, escaped)| escaped) {
                Some(escaped @ ('\'' | '\\')) => plain.push(escaped),
                Some('n') => plain.push('\n'),
                Some('t') => plain.push('\t'),
                Some('r') => plain.push('\r'),
                other => {
                    let ch = other.map(String::from).unwrap_or_default();
                    return Err(format!("invalid string literal: invalid escape char \\{ch}"));
                }
            },
            _ => plain.push(ch),
        }
    }
    Err("unexpected end of JSON path".to_owned())
}
