//! An object and a patch of it, read as each kind of patch.
#![cfg_attr(feature = "libfuzzer", no_main)]

use api::{decode, patch};
use serde_json::Value;
use windlass_api_fuzz::{check, object, parts};

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let Some((resource, documents)) = parts(input) else { return };
    let [first, second, ..] = documents[..] else { return };
    let Some(old) = object(resource, first) else { return };
    let mut results: Vec<Value> = patch::json(&old, second).into_iter().collect();
    if let Ok(decoded) = decode::document(second) {
        results.push(patch::merge(&old, &decoded.object));
        results.extend(patch::strategic(&old, &decoded.object, &resource.schema));
    }
    for mut new in results {
        if decode::prune(&mut new, &resource.schema).is_ok() && new["metadata"].is_object() {
            api::defaults::apply(resource, &mut new);
            check(resource, &new, Some(&old));
        }
    }
});
