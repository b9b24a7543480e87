//! The CEL expressions of authentication and authorization configurations, which have one variable each.

use std::sync::Arc;

use anyhow::{anyhow, ensure};
use api::cel::{self, Environment, Object, Program, Type, Variables};
use serde_json::Value;

/// Compiles an expression over `variable`. Errors begin with `path`, its field in the file.
pub(super) fn compile(text: &str, variable: &str, of: Type, path: &str) -> anyhow::Result<Program> {
    ensure!(!text.is_empty(), "{path}: Required value");
    let environment = Environment { variables: [(variable.to_owned(), of)].into(), ..Environment::default() };
    Program::compile(text, &environment).map_err(|why| anyhow!("{path}: compilation failed: {why}"))
}

/// Evaluates an expression with `input` as its variable.
pub(super) fn run(program: &Program, input: &Value) -> Result<Value, String> {
    program.run(&SingleVariable(input)).0.map_err(|why| why.to_string())?.to_json()
}

/// Declares an object type with exactly these fields.
pub(super) fn object_type(name: &str, fields: &[(&str, Type)]) -> Type {
    let fields = fields.iter().map(|(name, of)| ((*name).to_owned(), of.clone())).collect();
    Type::Object(Arc::new(Object { name: name.to_owned(), fields: Some(fields) }))
}

/// The only variable of an expression.
struct SingleVariable<'a>(&'a Value);

impl<'a> Variables<'a> for SingleVariable<'a> {
    fn get(&self, _: &str) -> Result<cel::Value<'a>, String> {
        Ok(cel::Value::of(self.0, &Value::Null))
    }
}
