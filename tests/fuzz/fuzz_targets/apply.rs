//! Configurations applied in turn by two managers, with an update in between.
#![cfg_attr(feature = "libfuzzer", no_main)]

use api::apply::{Manager, apply, track_update};
use api::{decode, yaml};
use serde_json::Value;
use windlass_api_fuzz::{allow_caught_panics, object, parts};

windlass_api_fuzz::fuzz_target!(init: allow_caught_panics(), |input: &[u8]| {
    let Some((resource, documents)) = parts(input) else { return };
    let api_version = resource.api_version();
    let mut live: Option<Value> = None;
    for (turn, text) in documents.iter().take(6).enumerate() {
        let name = ["one", "other"][turn % 2];
        let manager = Manager { name, api_version: &api_version, subresource: "", time: "2026-01-01T00:00:00Z" };
        if turn == 2
            && let Some(mut new) = object(resource, text)
        {
            track_update(&resource.schema, live.as_ref(), &mut new, &manager);
            live = Some(new);
            continue;
        }
        let Ok((config, _)) = yaml::read(text) else { continue };
        let Ok(mut applied) = apply(&resource.schema, live.as_ref(), &config, &manager, turn > 3) else { continue };
        if decode::prune(&mut applied, &resource.schema).is_err() {
            continue;
        }
        api::defaults::apply(resource, &mut applied);
        // Applying twice changes nothing, provided that the result can be stored: a null
        // where a list's key has a default adds an item each time, as upstream, and validation rejects it.
        let is_valid = |object| api::validation::validate(resource, "", object, None).is_empty();
        if is_valid(&applied)
            && let Ok(mut again) = apply(&resource.schema, Some(&applied), &config, &manager, false)
        {
            assert!(decode::prune(&mut again, &resource.schema).is_ok(), "the result fits as before");
            api::defaults::apply(resource, &mut again);
            if is_valid(&again) {
                assert_eq!(without_owners(&again), without_owners(&applied), "a second apply changes nothing");
            }
        }
        live = Some(applied);
    }
});

fn without_owners(object: &Value) -> Value {
    let mut object = object.clone();
    object["metadata"].as_object_mut().map(|metadata| metadata.remove("managedFields"));
    object
}
