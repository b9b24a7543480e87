//! Decodes YAML documents, JSON streams and lists into objects, with errors that name file, line and cause.

use anyhow::{Result, anyhow, bail};
use input::yaml_hint;
use serde_json::Value;

/// Integers up to this size are exact in a float.
const EXACT_FLOATS: f64 = 9e15;

/// A value, and the part of the file that holds it.
struct Document<'a> {
    value: Value,
    text: &'a str,
    /// The number of the part's first line.
    line: usize,
}

/// Decodes the objects of a manifest file, with lists flattened.
pub(crate) fn objects(text: &str, source: &str) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for Document { value, text, line } in parse(text, source)? {
        flatten(value, &mut objects).map_err(|Malformed { path, message }| {
            anyhow!("error parsing {source}: line {}: {message}", line + locate(text, &path))
        })?;
    }
    Ok(objects)
}

/// Decodes a text that must hold exactly one document, such as a patch.
pub(crate) fn single(text: &str, source: &str) -> Result<Value> {
    let mut documents = parse(text, source)?.into_iter();
    match (documents.next(), documents.next()) {
        (Some(only), None) => Ok(only.value),
        (_, Some(second)) => bail!("error parsing {source}: line {}: a second document", second.line),
        _ => bail!("error parsing {source}: it is empty"),
    }
}

fn parse<'a>(text: &'a str, source: &str) -> Result<Vec<Document<'a>>> {
    let mut documents = Vec::new();
    for (line, part) in split(text) {
        let json = part.trim_start().starts_with(['{', '[']).then(|| json_stream(part, line));
        match json {
            Some(Ok(stream)) => documents.extend(stream),
            json => match (api::yaml::documents(part), json) {
                (Ok(values), _) => {
                    warn_of_duplicates(part, line, source);
                    documents.extend(values.into_iter().map(|value| Document { value, text: part, line }));
                }
                // YAML in flow style also starts with a brace, but seldom with a quoted key.
                (Err(_), Some(Err(error))) if part.trim_start()[1..].trim_start().starts_with(['"', '{']) => {
                    let message = error.to_string();
                    let cause = message.split(" at line ").next().unwrap_or_default();
                    bail!("error parsing {source}: json: line {}: {cause}", line + error.line().max(1) - 1)
                }
                _ => {
                    bail!("error parsing {source}: error converting YAML to JSON: {}", yaml_error(part, line))
                }
            },
        }
    }
    documents.iter_mut().for_each(|document| make_integers(&mut document.value));
    Ok(documents)
}

/// The parts between `---` lines, each with the number of its first line.
fn split(text: &str) -> Vec<(usize, &str)> {
    let (mut parts, mut first, mut start, mut end) = (Vec::new(), 1, 0, 0);
    let mut follows_directive = false;
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        let rest = line.trim_start_matches('\u{feff}').strip_prefix("---").map(str::trim_start);
        let is_separator = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('#'));
        // A directive such as `%YAML 1.1` needs the separator that follows it.
        follows_directive |= line.starts_with('%');
        if is_separator && !line.trim_end().contains('\r') && !follows_directive {
            parts.push((first, &text[start..end]));
            (first, start) = (number + 1, end + line.len());
        }
        end += line.len();
    }
    parts.push((first, &text[start..]));
    // Files that were concatenated keep their byte order marks.
    parts.into_iter().map(|(line, part)| (line, part.trim_start_matches('\u{feff}'))).collect()
}

fn json_stream(text: &str, mut line: usize) -> Result<Vec<Document<'_>>, serde_json::Error> {
    let mut stream = serde_json::Deserializer::from_str(text).into_iter();
    let (mut documents, mut start) = (Vec::new(), 0);
    while let Some(value) = stream.next() {
        let part = &text[start..stream.byte_offset()];
        documents.push(Document { value: value?, text: part, line });
        line += part.matches('\n').count();
        start = stream.byte_offset();
    }
    Ok(documents)
}

/// Returns the parser's error, with its line number counted from the start of the file.
fn yaml_error(part: &str, line: usize) -> String {
    let padding = "\n".repeat(line - 1);
    let error =
        |text: &str| api::yaml::documents(&format!("{padding}{text}")).err().map(|error| error.to_string());
    let message = error(part).unwrap_or_default();
    if message.starts_with("yaml: line ") {
        let hint = yaml_hint(part, &message);
        return message + hint;
    }
    // The parser names no line for anchors, tags and keys: it is the first one that gives this error.
    let ends: Vec<_> = part.match_indices('\n').map(|(at, _)| at + 1).collect();
    let offset = ends.partition_point(|&end| error(&part[..end]).as_ref() != Some(&message));
    format!(
        "yaml: line {}: {}{}",
        line + offset,
        message.trim_start_matches("yaml: "),
        yaml_hint(part, &message)
    )
}

/// Warns of duplicate keys. As in kubectl the last wins, so a forgotten `---` loses a whole object.
fn warn_of_duplicates(part: &str, line: usize, source: &str) {
    // The parser also reports keys that override merged ones, which is their purpose.
    if part.contains("<<:") {
        return;
    }
    let duplicates = api::yaml::read(part.as_bytes()).ok().and_then(|(_, duplicates)| duplicates);
    for duplicate in duplicates.unwrap_or_default().lines().skip(1) {
        let (place, message) = duplicate.split_once(": ").unwrap_or_default();
        let number: usize = place.trim_start_matches(|c: char| !c.is_ascii_digit()).parse().unwrap_or(1);
        eprintln!("Warning: {source}: line {}: {message}; the last value is used", line - 1 + number);
    }
}

/// Converts whole floats to integers: Go writes `3.0` as `3`, so kubectl accepts it for an integer field.
fn make_integers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(make_integers),
        Value::Object(fields) => fields.values_mut().for_each(make_integers),
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < EXACT_FLOATS);
            if let Some(whole) = whole {
                *value = (whole as i64).into();
            }
        }
        _ => {}
    }
}

/// A value of the wrong type.
struct Malformed {
    /// The keys that lead to the value, for finding its line.
    path: Vec<String>,
    message: String,
}

fn flatten(mut value: Value, objects: &mut Vec<Value>) -> Result<(), Malformed> {
    let item_kind = value["kind"].as_str().and_then(|kind| kind.strip_suffix("List")).map(str::to_owned);
    let Some(item_kind) = item_kind.filter(|kind| kind.is_empty() || value["items"].is_array()) else {
        check(&value)?;
        objects.push(value);
        return Ok(());
    };
    expect(&value, &["items"], "a list", Value::is_array)?;
    let Value::Array(items) = value["items"].take() else { return Ok(()) };
    for (index, mut item) in items.into_iter().enumerate() {
        // The items of a list from the API leave their type to the list.
        if item.is_object() && !item_kind.is_empty() && item["kind"].is_null() {
            item["kind"] = item_kind.clone().into();
            item["apiVersion"] = value["apiVersion"].clone();
        }
        flatten(item, objects).map_err(|inner| Malformed {
            path: vec!["items".to_owned()],
            message: format!("items[{index}]: {}", inner.message),
        })?;
    }
    Ok(())
}

/// Checks the fields that the client itself reads or rewrites. The server checks the others.
fn check(object: &Value) -> Result<(), Malformed> {
    if !object.is_object() {
        let message = format!("expected an object with apiVersion and kind, found {}", describe(object));
        return Err(Malformed { path: Vec::new(), message });
    }
    expect(object, &["metadata"], "a map", Value::is_object)?;
    for path in [&["apiVersion"][..], &["kind"], &["metadata", "name"], &["metadata", "namespace"]] {
        expect(object, path, "a string", Value::is_string)?;
    }
    for map in ["labels", "annotations"] {
        expect(object, &["metadata", map], "a map", Value::is_object)?;
        for key in object["metadata"][map].as_object().into_iter().flat_map(|map| map.keys()) {
            expect(object, &["metadata", map, key], "a string", Value::is_string)?;
        }
    }
    Ok(())
}

fn expect(object: &Value, path: &[&str], wanted: &str, fits: fn(&Value) -> bool) -> Result<(), Malformed> {
    let value = path.iter().fold(object, |value, key| &value[key]);
    if value.is_null() || fits(value) {
        return Ok(());
    }
    let hint =
        if fits(&"".into()) && (value.is_number() || value.is_boolean()) { "; put it in quotes" } else { "" };
    let message = format!("{} must be {wanted}, found {}{hint}", path.join("."), describe(value));
    Err(Malformed { path: path.iter().map(|&key| key.to_owned()).collect(), message })
}

fn describe(value: &Value) -> &'static str {
    match value {
        Value::Null => "nothing",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "a map",
    }
}

/// Returns the line offset of the last of the nested keys, or else of the deepest one found.
fn locate(text: &str, path: &[String]) -> usize {
    let lines: Vec<_> =
        text.lines().map(|line| if line.trim_start().starts_with('#') { "" } else { line }).collect();
    let mut at = lines.iter().position(|line| !line.trim().is_empty()).unwrap_or(0);
    for (depth, key) in path.iter().enumerate() {
        let spellings = [format!("{key}:"), format!("{key}\":"), format!("{key}':")];
        let has_key = |index: &usize| spellings.iter().any(|spelling| lines[*index].contains(spelling));
        let mut matches = (at..lines.len()).filter(has_key);
        // Nested objects have a `metadata` too; the outermost is the least indented.
        let indentation = |index: &usize| lines[*index].len() - lines[*index].trim_start().len();
        at = if depth == 0 { matches.min_by_key(indentation) } else { matches.next() }.unwrap_or(at);
    }
    at
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_layouts_give_the_same_objects() {
        let expected = [json!({"kind": "A", "size": 3}), json!({"kind": "B", "text": "🚀"})];
        for text in [
            "kind: A\nsize: 3\n---\nkind: B\ntext: 🚀",
            "---\r\n# none\r\n--- # first\r\nkind: A\r\nsize: 3.0\r\n---\r\n---\r\nkind: B\r\ntext: 🚀\r\n...\r\n",
            "kind: A\nsize: 3\n---\n\u{feff}kind: B\ntext: \"\\U0001F680\"\n",
            "%YAML 1.1\n---\nkind: A\nsize: 0x3\n--- {kind: B, text: 🚀}\n",
            "{\n\t\"kind\": \"A\", \"size\": 3e0}{\"kind\": \"B\", \"text\": \"\\ud83d\\ude80\"}",
            "{kind: A, size: 3}\n---\n{\"kind\": \"B\", \"text\": \"\\ud83d\\ude80\"}\n",
            "kind: List\nitems:\n- {kind: A, size: 3}\n- kind: List\n  items: [{kind: B, text: 🚀}]\n- kind: List\n",
        ] {
            assert_eq!(objects(text, "f").unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn errors_name_the_line_of_the_file() {
        for (text, end) in [
            ("a: 1\n---\nb: 1\n\tc: 2\n", "line 4: found a tab character that violates indentation"),
            ("a:\n\tb: 1\n", "(YAML is indented with spaces, not tabs)"),
            ("```yaml\na: 1\n```\n", "(remove the Markdown fence)"),
            ("a\0:\0 \0b\0\n\0", "(if the file is in UTF-16 or UTF-32, save it as UTF-8)"),
            ("a: b: c\n", "line 1: mapping values are not allowed in this context"),
            ("a: 1\n---\nb: 1\nc: *x\nd: 1\n", "line 4: unknown anchor 'x' referenced"),
            ("{\"a\": 1}\n{\"a\":\n 1 \"b\": 2}", "json: line 3: expected `,` or `}`"),
            ("a: 1\n---\n# list\n- a\n", "line 4: expected an object with apiVersion and kind, found a list"),
            ("metadata: x\n", "line 1: metadata must be a map, found a string"),
            (
                "metadata:\n  annotations:\n  - a: b\n",
                "line 2: metadata.annotations must be a map, found a list",
            ),
            (
                "spec:\n  metadata: {labels: {v: a}}\nmetadata:\n  labels:\n    v: 1.0\n",
                "line 5: metadata.labels.v must be a string, found a number; put it in quotes",
            ),
            (
                "{}\n{\"metadata\":\n{\"namespace\": false}}",
                "line 3: metadata.namespace must be a string, found a boolean; put it in quotes",
            ),
            ("kind: List\nitems: [{}, {kind: []}]", "line 2: items[1]: kind must be a string, found a list"),
        ] {
            let error = objects(text, "f").unwrap_err().to_string();
            assert!(error.starts_with("error parsing f: ") && error.ends_with(end), "{error}");
        }
    }
}
