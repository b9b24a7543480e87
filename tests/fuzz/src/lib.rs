//! What the fuzz targets share: how an input names a kind and documents, and what must hold for every object.

#[cfg(not(feature = "libfuzzer"))]
pub mod replay;

use std::sync::Arc;

use api::Resource;
use api::decode::{self, FieldValidation};
#[cfg(feature = "libfuzzer")]
pub use libfuzzer_sys::fuzz_target;
use serde_json::Value;

/// The kind that the first line names, as `Pod`, and the documents after it, separated by lines of `---`.
pub fn parts(input: &[u8]) -> Option<(&'static Arc<Resource>, Vec<&[u8]>)> {
    let end = input.iter().position(|byte| *byte == b'\n')?;
    let kind = std::str::from_utf8(&input[..end]).ok()?;
    let resource = api::builtin().iter().find(|resource| resource.kind == kind)?;
    Some((resource, documents(&input[end + 1..])))
}

/// The documents between lines of `---`.
pub fn documents(mut text: &[u8]) -> Vec<&[u8]> {
    const LINE: &[u8] = b"\n---\n";
    let mut found = Vec::new();
    while let Some(at) = text.windows(LINE.len()).position(|window| window == LINE) {
        found.push(&text[..at]);
        text = &text[at + LINE.len()..];
    }
    found.push(text);
    found
}

/// Decodes and defaults an object as a create does before admission; `None` if it does not decode.
pub fn object(resource: &Resource, text: &[u8]) -> Option<Value> {
    let mut object = decode::json(text, &resource.schema, FieldValidation::Warn).ok()?.object;
    object["apiVersion"] = resource.api_version().into();
    object["kind"] = resource.kind.as_str().into();
    if !object["metadata"].is_object() {
        object["metadata"] = serde_json::json!({});
    }
    api::defaults::apply(resource, &mut object);
    Some(object)
}

/// Runs an object through the API server's write path, and asserts that defaulting is idempotent.
pub fn check(resource: &Resource, object: &Value, old: Option<&Value>) {
    let mut again = object.clone();
    api::defaults::apply(resource, &mut again);
    assert_eq!(&again, object, "defaults change nothing the second time");
    (resource.strategy.prepare)("", &mut again, old);
    let _ = api::validation::validate(resource, "", &again, old);
    let _ = (resource.strategy.warnings)(&again, old);
    let _ = api::printing::row(resource, &again, Some(1_800_000_000));
    let _ = api::yaml::print(&again);
}

/// The YAML library panics and `api::yaml` catches it, so only an uncaught panic is a crash.
pub fn allow_caught_panics() {
    std::panic::set_hook(Box::new(|panic| eprintln!("{panic}")));
}
