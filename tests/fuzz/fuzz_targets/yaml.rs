//! YAML streams: what is read can be printed, and reads the same again.
#![cfg_attr(feature = "libfuzzer", no_main)]

use serde_json::Value;
use windlass_api_fuzz::allow_caught_panics;

windlass_api_fuzz::fuzz_target!(init: allow_caught_panics(), |text: &str| {
    for value in api::yaml::documents(text).unwrap_or_default() {
        // Only objects are ever printed.
        let value = serde_json::json!({"spec": value});
        let printed = api::yaml::print(&value);
        if is_exact(&value) && api::depth(&value) <= api::limits::MAX_DEPTH && printed.len() < 1 << 20 {
            let again = api::yaml::read(printed.as_bytes()).expect("our own output is YAML");
            assert_eq!(again.0, value, "{printed}");
        }
    }
});

/// As upstream does, the printer writes a whole float as an integer, and leaves the key `<<` unquoted.
fn is_exact(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().all(is_exact),
        Value::Object(fields) => !fields.contains_key("<<") && fields.values().all(is_exact),
        scalar => !scalar.is_f64(),
    }
}
