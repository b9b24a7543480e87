//! Compiles a CEL expression and evaluates it on an object.
#![cfg_attr(feature = "libfuzzer", no_main)]

use std::collections::BTreeMap;

use api::cel::{Environment, Program, Type, Value, Variables};
use serde_json::Value as Json;
use windlass_api_fuzz::documents;

struct Object(Json);

impl<'a> Variables<'a> for &'a Object {
    fn get(&self, _: &str) -> Result<Value<'a>, String> {
        Ok(Value::of(&self.0, &Json::Null))
    }
}

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let documents = documents(input);
    let Ok(text) = std::str::from_utf8(documents[0]) else { return };
    let environment =
        Environment { variables: BTreeMap::from([("self".to_owned(), Type::Dyn)]), has_patches: false };
    let Ok(executable) = Program::compile(text, &environment) else { return };
    let _ = executable.worst_cost(None);
    let object = documents.get(1).and_then(|text| serde_json::from_slice(text).ok());
    let object = Object(object.unwrap_or_default());
    let (result, _) = executable.run(&&object);
    let _ = result.map(|result| result.to_json());
});
