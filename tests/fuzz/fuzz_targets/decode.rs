//! A request body of any kind, as JSON and as YAML: decoded, defaulted, validated and printed.
#![cfg_attr(feature = "libfuzzer", no_main)]

use api::decode::{self, FieldValidation};
use windlass_api_fuzz::{allow_caught_panics, check, object, parts};

windlass_api_fuzz::fuzz_target!(init: allow_caught_panics(), |input: &[u8]| {
    let Some((resource, documents)) = parts(input) else { return };
    let text = documents[0];
    let _ = decode::type_of(text);
    let _ = decode::yaml(text, &resource.schema, FieldValidation::Strict);
    if let Some(object) = object(resource, text) {
        let mut pruned = object.clone();
        let unknown = decode::prune(&mut pruned, &resource.schema).map(|(unknown, _)| unknown);
        assert_eq!(unknown, Ok(Vec::new()), "decoded objects fit");
        assert_eq!(pruned, object, "what was decoded stays as it is");
        check(resource, &object, None);
    }
});
