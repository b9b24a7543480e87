//! Parses a JSONPath template into nodes and steps.

use std::iter::Peekable;
use std::str::Chars;

use super::{Node, Operand, Result, Step, fail};

/// The maximum nesting of ranges, and of filters.
const MAX_NESTING: usize = 32;

type Input<'a> = Peekable<Chars<'a>>;

fn check_nesting(depth: usize) -> Result<()> {
    if depth > MAX_NESTING { fail(format!("nested more than {MAX_NESTING} levels deep")) } else { Ok(()) }
}

/// Parses nodes up to `{end}` or the end of the input. `ranges` is the number of enclosing ranges.
pub(super) fn parse_nodes(chars: &mut Input<'_>, ranges: usize) -> Result<Vec<Node>> {
    check_nesting(ranges)?;
    let inside_range = ranges > 0;
    let mut found = Vec::new();
    let mut text = String::new();
    while let Some(ch) = chars.next() {
        if ch != '{' {
            text.push(ch);
            continue;
        }
        if !text.is_empty() {
            found.push(Node::Text(std::mem::take(&mut text)));
        }
        let action = read_action(chars)?;
        match action.trim() {
            "end" => {
                return if inside_range { Ok(found) } else { fail("not in range, nothing to end") };
            }
            action => match action.strip_prefix("range ") {
                Some(path) => found.push(Node::Range(parse_path(path, 0)?, parse_nodes(chars, ranges + 1)?)),
                None if action.starts_with(['"', '\'']) => found.push(Node::Text(unquote(action)?)),
                None => found.push(Node::Path(parse_path(action, 0)?)),
            },
        }
    }
    if inside_range {
        return fail("unterminated range");
    }
    if !text.is_empty() {
        found.push(Node::Text(text));
    }
    Ok(found)
}

/// Reads up to the closing brace; braces in quotes do not count.
fn read_action(chars: &mut Input<'_>) -> Result<String> {
    let (mut text, mut quote) = (String::new(), None);
    while let Some(ch) = chars.next() {
        match (quote, ch) {
            (None, '}') => return Ok(text),
            (None, '"' | '\'') => quote = Some(ch),
            (Some(open), ch) if open == ch => quote = None,
            (Some(_), '\\') => {
                text.push(ch);
                text.extend(chars.next());
                continue;
            }
            _ => {}
        }
        text.push(ch);
    }
    fail("unclosed action")
}

fn unquote(text: &str) -> Result<String> {
    let mut chars = text.chars();
    let quote = chars.next();
    let mut found = String::new();
    while let Some(ch) = chars.next() {
        match ch {
            '\\' => found.push(match chars.next() {
                Some('n') => '\n',
                Some('t') => '\t',
                Some('r') => '\r',
                Some(other) => other,
                None => return fail("unterminated quoted string"),
            }),
            ch if Some(ch) == quote => return Ok(found),
            ch => found.push(ch),
        }
    }
    fail("unterminated quoted string")
}

/// Parses a path. `filters` is the number of enclosing filters.
fn parse_path(text: &str, filters: usize) -> Result<Vec<Step>> {
    check_nesting(filters)?;
    let mut chars = text.trim().chars().peekable();
    let mut steps = Vec::new();
    while let Some(ch) = chars.next() {
        match ch {
            '$' => steps.push(Step::Root),
            '@' => {}
            '.' if chars.peek() == Some(&'.') => {
                chars.next();
                steps.push(Step::Recursive(read_name(&mut chars)));
            }
            '.' => match read_name(&mut chars).as_str() {
                "" => {}
                "*" => steps.push(Step::Wildcard),
                field => steps.push(Step::Field(field.to_owned())),
            },
            '[' => steps.push(parse_subscript(&read_brackets(&mut chars)?, filters)?),
            ch if ch.is_alphanumeric() => {
                steps.push(Step::Field(format!("{ch}{}", read_name(&mut chars))));
            }
            other => return fail(format!("unrecognized character in action: {other:?}")),
        }
    }
    Ok(steps)
}

fn read_name(chars: &mut Input<'_>) -> String {
    let mut name = String::new();
    while let Some(ch) = chars.next_if(|ch| !matches!(ch, '.' | '[' | ' ' | ')' | '=' | '!' | '<' | '>')) {
        // A dot that belongs to the name is escaped.
        if ch == '\\' { name.extend(chars.next()) } else { name.push(ch) }
    }
    name
}

fn read_brackets(chars: &mut Input<'_>) -> Result<String> {
    let (mut text, mut depth, mut quote) = (String::new(), 1, None);
    for ch in chars.by_ref() {
        match (quote, ch) {
            (None, '[') => depth += 1,
            (None, ']') => depth -= 1,
            (None, '"' | '\'') => quote = Some(ch),
            (Some(open), ch) if open == ch => quote = None,
            _ => {}
        }
        if depth == 0 {
            return Ok(text);
        }
        text.push(ch);
    }
    fail("unterminated array")
}

fn parse_subscript(text: &str, filters: usize) -> Result<Step> {
    if text == "*" {
        return Ok(Step::Wildcard);
    }
    if let Some(filter) = text.strip_prefix("?(").and_then(|rest| rest.strip_suffix(')')) {
        return parse_filter(filter, filters + 1);
    }
    if text.starts_with(['"', '\'']) {
        return Ok(Step::Names(text.split(',').map(|name| unquote(name.trim())).collect::<Result<_>>()?));
    }
    let number = |text: &str| -> Result<Option<i64>> {
        let text = text.trim();
        if text.is_empty() {
            Ok(None)
        } else {
            text.parse().map(Some).or_else(|_| fail(format!("invalid array index {text}")))
        }
    };
    let parts: Vec<_> = text.split(':').collect();
    Ok(match parts.as_slice() {
        [index] => Step::Index(number(index)?.map_or_else(|| fail("an empty array index"), Ok)?),
        [start, end] => Step::Slice(number(start)?, number(end)?, 1),
        [start, end, stride] => Step::Slice(number(start)?, number(end)?, number(stride)?.unwrap_or(1)),
        _ => return fail(format!("invalid array index {text}")),
    })
}

fn parse_filter(text: &str, filters: usize) -> Result<Step> {
    for operator in ["==", "!=", "<=", ">=", "<", ">"] {
        let Some((left, right)) = text.split_once(operator) else { continue };
        let right = right.trim();
        let operand = if right.starts_with(['"', '\'']) {
            Operand::Literal(unquote(right)?.into())
        } else if right.starts_with(['@', '$', '.']) {
            Operand::Path(parse_path(right, filters)?)
        } else {
            Operand::Literal(serde_json::from_str(right).unwrap_or_else(|_| right.into()))
        };
        return Ok(Step::Filter(parse_path(left, filters)?, Some((operator.to_owned(), operand))));
    }
    Ok(Step::Filter(parse_path(text, filters)?, None))
}
