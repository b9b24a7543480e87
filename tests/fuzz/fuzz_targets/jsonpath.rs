//! JSONPath templates.
#![cfg_attr(feature = "libfuzzer", no_main)]

use api::jsonpath::Template;

windlass_api_fuzz::fuzz_target!(|text: &str| {
    let Ok(template) = Template::parse(text) else { return };
    let object = serde_json::json!({
        "kind": "List", "items": [{"metadata": {"name": "a", "labels": {"x.y/z": "1"}}, "n": 1}, {"n": 2, "list": [1, 2, 3]}],
    });
    let _ = (template.render(&object), template.values(&object).map(|found| found.len()));
});
