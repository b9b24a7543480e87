//! `-o go-template`, with the two functions that kubectl adds to Go's.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use gotmpl::{MissingKey, Template, TemplateError, Value};

pub(super) fn parse(text: &str, allows_missing: bool) -> Result<Template> {
    let template = Template::new("output")
        .missing_key(if allows_missing { MissingKey::Invalid } else { MissingKey::Error })
        .func("exists", |arguments| Ok(Value::Bool(exists(arguments).is_some())))
        .func("index", index)
        .func("base64decode", base64_decode);
    template.parse(text).map_err(|error| anyhow!("error parsing template {text}, {error}"))
}

pub(super) fn render(text: &str, allows_missing: bool, data: &serde_json::Value) -> Result<String> {
    let rendered = parse(text, allows_missing)?.execute_to_string(&convert(data));
    rendered.map_err(|error| anyhow!("error executing template {text:?}: {error}"))
}

fn convert(json: &serde_json::Value) -> Value {
    use serde_json::Value as Json;
    match json {
        Json::Null => Value::Nil,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => {
            number.as_i64().map_or_else(|| Value::Float(number.as_f64().unwrap_or_default()), Value::Int)
        }
        Json::String(text) => text.as_str().into(),
        Json::Array(items) => items.iter().map(convert).collect::<Vec<_>>().into(),
        Json::Object(fields) => {
            fields.iter().map(|(key, value)| (key.clone(), convert(value))).collect::<BTreeMap<_, _>>().into()
        }
    }
}

/// The template function `exists`: looks up keys and indexes in its first argument.
fn exists(arguments: &[Value]) -> Option<&Value> {
    let (root, path) = arguments.split_first()?;
    path.iter().try_fold(root, |value, step| match (value, step) {
        (Value::Map(fields), Value::String(key)) => fields.get(key),
        (Value::List(items), Value::Int(index)) => items.get(usize::try_from(*index).ok()?),
        _ => None,
    })
}

/// Go's `index`, which unlike the library's also takes a value without any key.
fn index(arguments: &[Value]) -> gotmpl::Result<Value> {
    match arguments {
        [] | [Value::Nil] => Err(TemplateError::Exec("index of untyped nil".to_owned())),
        [root, keys @ ..] => keys.iter().try_fold(root.clone(), |value, key| value.index(key)),
    }
}

fn base64_decode(arguments: &[Value]) -> gotmpl::Result<Value> {
    let failed = |why: String| TemplateError::Exec(format!("base64decode: {why}"));
    let [Value::String(text)] = arguments else { return Err(failed("expected one string".to_owned())) };
    let bytes = BASE64_STANDARD.decode(text.as_bytes()).map_err(|error| failed(error.to_string()))?;
    let binary = |_| failed("the data is binary; use -o jsonpath and `base64 -d`".to_owned());
    Ok(String::from_utf8(bytes).map_err(binary)?.into())
}
