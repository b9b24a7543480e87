//! `ValidatingAdmissionPolicy`.

use std::collections::BTreeMap;

use api::cel;
use api::cel::policy::{OutOfBudget, Scope};
use api::cel::{BUDGET, Decision};
use serde::Serialize;
use serde_json::{Value, json};

use super::compiled::Validation;
use super::{Indexes, Invocation, find_matching};
use crate::admission::expressions::{self, Activation};
use crate::admission::manifests::Manifests;
use crate::admission::{Attributes, Context, Outcome, Plugin};
use crate::error::Error;
use crate::registry::is_review;

/// A longer result of `messageExpression` is ignored.
const MAX_MESSAGE_BYTES: usize = 5 * 1024;

/// The audit annotation that records denials.
const FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";
/// The denials that the annotation lists.
const MAX_AUDITED_FAILURES: usize = 50;
/// Longer audit annotation values are truncated.
const MAX_AUDIT_VALUE_CHARACTERS: usize = 10 * 1024;

/// The plugin.
#[derive(Default)]
pub(in super::super) struct Validating {
    pub(in super::super) manifests: Manifests,
    indexes: Indexes,
}

/// Why an object is rejected.
struct Denial {
    reason: String,
    message: String,
    /// Whether the policy could not be evaluated.
    is_error: bool,
    /// The index in the policy's `validations`.
    index: usize,
}

impl Denial {
    fn error(message: impl Into<String>) -> Self {
        Self { reason: String::new(), message: message.into(), is_error: true, index: 0 }
    }
}

/// The result of a policy: failed validations, failed audit annotations, and audit annotation values.
#[derive(Default)]
struct Evaluation {
    denials: Vec<Denial>,
    annotations: Vec<Denial>,
    /// Audit annotations by key.
    audit_values: Vec<(String, String)>,
}

/// A denial in the audit annotation.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Record<'a> {
    message: &'a str,
    policy: &'a str,
    binding: &'a str,
    expression_index: usize,
    validation_actions: &'a [String],
}

impl Plugin for Validating {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        !is_review(attributes.resource)
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, object: &Value) -> Outcome {
        let mut first = None;
        let mut deny = |policy: &str, binding: Option<&str>, denial: Denial| {
            let binding = binding.map(|name| format!(" with binding '{name}'")).unwrap_or_default();
            let message =
                format!("ValidatingAdmissionPolicy '{policy}'{binding} denied request: {}", denial.message);
            first.get_or_insert((message, denial.reason));
        };
        let mut audit_values: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut failures = Vec::new();
        for invocation in
            find_matching(context, attributes, object, &self.manifests, &self.indexes, "validating").await?
        {
            let invocation = match invocation {
                Ok(invocation) => invocation,
                Err(invalid) if invalid.policy.ignores_errors => continue,
                Err(invalid) => {
                    let binding = invalid.binding.as_ref().map(|binding| binding.name());
                    deny(&invalid.policy.name, binding, Denial::error(invalid.message()));
                    continue;
                }
            };
            let activation = Activation::new(context, attributes, &invocation.matched, object).await?;
            let (policy, binding) = (&invocation.policy, &invocation.binding);
            let mut evaluation = evaluate(context, attributes, &activation, &invocation);
            if policy.ignores_errors {
                evaluation.denials.retain(|denial| !denial.is_error);
                evaluation.annotations.clear();
            }
            for (key, value) in evaluation.audit_values {
                let values = audit_values.entry(format!("{}/{key}", policy.name)).or_default();
                if !values.contains(&value) {
                    values.push(value);
                }
            }
            for denial in evaluation.denials {
                let has_action =
                    |action: &str| binding.spec.validation_actions.iter().any(|own| own == action);
                if has_action("Audit") && failures.len() < MAX_AUDITED_FAILURES {
                    let record = serde_json::to_string(&Record {
                        message: &denial.message,
                        policy: &policy.name,
                        binding: binding.name(),
                        expression_index: denial.index,
                        validation_actions: &binding.spec.validation_actions,
                    });
                    failures.extend(record.ok());
                }
                if has_action("Warn") {
                    attributes.warnings.add(format!(
                        "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {}",
                        policy.name,
                        binding.name(),
                        denial.message
                    ));
                }
                if has_action("Deny") {
                    deny(&policy.name, Some(binding.name()), denial);
                }
            }
            for denial in evaluation.annotations {
                deny(&policy.name, Some(binding.name()), denial);
            }
        }

        if !failures.is_empty() {
            attributes.warnings.annotate(FAILURE_ANNOTATION, format!("[{}]", failures.join(",")));
        }
        // A policy yields a value for each of its bindings and parameters.
        for (key, values) in audit_values {
            attributes.warnings.annotate(key, values.join(", "));
        }
        match first {
            Some((message, reason)) => Err(rejection(attributes, object, &message, &reason)),
            None => Ok(()),
        }
    }
}

/// The rejection that the client sees.
fn rejection(attributes: &Attributes<'_>, object: &Value, message: &str, reason: &str) -> Error {
    let mut status = attributes.forbidden(object, message).status();
    let code = match reason {
        "Forbidden" => 403,
        "Unauthorized" => 401,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    };
    status["reason"] = if reason.is_empty() { "Invalid" } else { reason }.into();
    status["code"] = code.into();
    status["details"]["causes"] = json!([{"message": message}]);
    Error::Status(Box::new(status))
}

fn evaluate(
    context: &Context,
    attributes: &Attributes<'_>,
    activation: &Activation,
    invocation: &Invocation,
) -> Evaluation {
    let authorize = expressions::authorizer(context, attributes.user);
    let (policy, parameters) = (&*invocation.policy, &invocation.parameters);
    let only = |denial: Denial| Evaluation { denials: vec![denial], ..Evaluation::default() };
    match activation.conditions(parameters, attributes, &authorize).holds(&policy.conditions.0) {
        Ok(true) => {}
        Ok(false) => return Evaluation::default(),
        Err(why) => return only(Denial::error(why)),
    }
    let scope = activation.scope(parameters, &policy.variables, attributes, &authorize);
    // Message expressions have no `authorizer`.
    let plain = Scope::new(activation.values(parameters), &policy.variables, &|_| Decision::default());
    let (mut budget, mut evaluation) = (BUDGET, Evaluation::default());
    let mut failed = Vec::new();
    for (index, validation) in policy.validations.iter().enumerate() {
        match scope.evaluate(&validation.condition, &mut budget) {
            Err(problem) => return only(Denial::error(problem.to_string())),
            Ok(Ok(cel::Value::Bool(true))) => {}
            Ok(result) => failed.push((index, validation, result.err())),
        }
    }
    for (index, validation, problem) in failed {
        let denial = match problem {
            Some(why) => Denial::error(why),
            None => match message(validation, &plain, &mut budget) {
                Ok(message) => Denial { reason: validation.reason.clone(), message, is_error: false, index },
                Err(problem) => Denial::error(format!("failed messageExpression: {problem}")),
            },
        };
        evaluation.denials.push(Denial { index, ..denial });
    }
    let mut budget = BUDGET;
    for (key, annotation) in &policy.annotations {
        match plain.evaluate(annotation, &mut budget) {
            Err(problem) => return only(Denial::error(problem.to_string())),
            Ok(Err(why)) => evaluation.annotations.push(Denial::error(why)),
            Ok(Ok(cel::Value::String(text))) if !text.trim().is_empty() => {
                evaluation
                    .audit_values
                    .push((key.clone(), text.trim().chars().take(MAX_AUDIT_VALUE_CHARACTERS).collect()));
            }
            Ok(Ok(_)) => {}
        }
    }
    evaluation
}

/// The message of a failed validation.
fn message(validation: &Validation, scope: &Scope<'_>, budget: &mut u64) -> Result<String, OutOfBudget> {
    if let Some(message_expression) = &validation.message_expression
        && let Ok(cel::Value::String(text)) = scope.evaluate(message_expression, budget)?
    {
        let text = text.trim();
        if !text.is_empty() && text.len() <= MAX_MESSAGE_BYTES && !text.contains('\n') {
            return Ok(text.to_owned());
        }
    }
    Ok(match validation.message.as_str() {
        "" => format!("failed expression: {}", validation.condition.text.trim()),
        message => message.to_owned(),
    })
}
