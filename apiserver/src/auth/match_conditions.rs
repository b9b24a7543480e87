//! The `matchConditions` of an authorization webhook (upstream's `authorization/cel`).

use anyhow::ensure;
use api::cel::{Program, Type};
use serde_json::Value;

use super::expression::{compile, object_type, run};
use crate::error::aggregate;

const MAX_CONDITIONS: usize = 64;

/// Expressions over `request`, each with its source text.
#[derive(Default)]
pub(super) struct MatchConditions(Vec<(String, Program)>);

impl MatchConditions {
    /// Compiles and type-checks the expressions.
    pub(super) fn new(expressions: &[&str]) -> anyhow::Result<Self> {
        ensure!(
            expressions.len() <= MAX_CONDITIONS,
            "matchConditions: must have at most {MAX_CONDITIONS} items"
        );
        let mut programs = Vec::new();
        for (at, text) in expressions.iter().enumerate() {
            let path = format!("matchConditions[{at}].expression");
            ensure!(!expressions[..at].contains(text), "{path}: Duplicate value");
            let program = compile(text.trim(), "request", request_type(), &path)?;
            let result = program.result();
            ensure!(*result == Type::Simple("bool"), "{path}: must evaluate to bool but got {result}");
            programs.push(((*text).to_owned(), program));
        }
        Ok(Self(programs))
    }

    /// Evaluates the conditions on a SubjectAccessReview's `spec`. One that is false overrides the errors of others.
    pub(super) fn hold(&self, spec: &Value) -> Result<bool, String> {
        let mut errors = Vec::new();
        for (text, program) in &self.0 {
            match run(program, spec) {
                Ok(Value::Bool(false)) => return Ok(false),
                Ok(_) => {}
                Err(why) => {
                    errors.push(format!("cel evaluation error: expression '{text}' resulted in error: {why}"))
                }
            }
        }
        aggregate(errors).map_or(Ok(true), Err)
    }
}

fn request_type() -> Type {
    const TEXT: Type = Type::Simple("string");
    let fields = [("key", TEXT), ("operator", TEXT), ("values", Type::list(TEXT))];
    let requirements = Type::list(object_type("kubernetes.SelectorRequirement", &fields));
    let selector = [("rawSelector", TEXT), ("requirements", requirements)];
    let names = ["namespace", "verb", "group", "version", "resource", "subresource", "name"];
    let mut resource = names.map(|name| (name, TEXT)).to_vec();
    resource.push(("fieldSelector", object_type("kubernetes.FieldSelectorAttributes", &selector)));
    resource.push(("labelSelector", object_type("kubernetes.LabelSelectorAttributes", &selector)));
    let non_resource = [("path", TEXT), ("verb", TEXT)];
    let fields = [
        ("resourceAttributes", object_type("kubernetes.ResourceAttributes", &resource)),
        ("nonResourceAttributes", object_type("kubernetes.NonResourceAttributes", &non_resource)),
        ("user", TEXT),
        ("uid", TEXT),
        ("groups", Type::list(TEXT)),
        ("extra", Type::map(Type::list(TEXT))),
    ];
    object_type("kubernetes.SubjectAccessReviewSpec", &fields)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_false_condition_overrides_an_error() {
        let conditions = ["request.resourceAttributes.namespace == 'a'", "request.user == 'bob'"];
        let conditions = MatchConditions::new(&conditions).unwrap();
        assert_eq!(
            conditions.hold(&json!({"user": "bob", "resourceAttributes": {"namespace": "a"}})),
            Ok(true)
        );
        assert_eq!(conditions.hold(&json!({"user": "alice"})), Ok(false));
        assert!(conditions.hold(&json!({"user": "bob"})).unwrap_err().contains("no such key"));
    }
}
