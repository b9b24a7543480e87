//! Times and durations: a time that is accepted is stored in a form that is accepted again.
#![cfg_attr(feature = "libfuzzer", no_main)]

use api::decode::{self, FieldValidation};
use serde_json::{Value, json};

windlass_api_fuzz::fuzz_target!(|text: &str| {
    let _ = api::duration::parse(text).map(|duration| api::duration::human(duration.as_secs()));
    let _ = decode::time_error(text);
    let events = api::resource::find("", "v1", "events").expect("events are built in");
    let read =
        |event: &Value| decode::json(event.to_string().as_bytes(), &events.schema, FieldValidation::Strict);
    for field in ["lastTimestamp", "eventTime"] {
        let Ok(stored) = read(&json!({field: text})) else { continue };
        let again = read(&stored.object).expect("what is stored can be read");
        assert_eq!(again.object, stored.object, "the stored form is canonical");
        let _ = api::printing::row(events, &stored.object, Some(1_800_000_000));
    }
});
