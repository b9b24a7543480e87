//! Label and field selectors.
#![cfg_attr(feature = "libfuzzer", no_main)]

use std::collections::BTreeMap;

use api::selector::{Fields, Labels};

windlass_api_fuzz::fuzz_target!(|text: &str| {
    if let Ok(labels) = Labels::parse(text) {
        let some =
            BTreeMap::from([("app".to_owned(), "web".to_owned()), ("tier".to_owned(), "7".to_owned())]);
        let _ = (labels.matches(&some), labels.matches(&BTreeMap::new()));
    }
    if let Ok(fields) = Fields::parse(text) {
        let object =
            serde_json::json!({"metadata": {"name": "web"}, "spec": {"nodeName": "n", "replicas": 3}});
        let _ = fields.matches_object(&object);
    }
});
