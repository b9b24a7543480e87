//! `MutatingAdmissionPolicy`.

use std::sync::Arc;

use api::cel::BUDGET;
use api::cel::policy::Scope;
use api::json::JsonExt;
use api::patch::PatchError;
use api::{Resource, Schema, apply, decode, defaults, patch, schema};
use serde_json::{Value, json};

use super::compiled::Mutation;
use super::{Indexes, Invocation, find_matching};
use crate::admission::expressions::{self, Activation};
use crate::admission::manifests::Manifests;
use crate::admission::matching::accept_mutation;
use crate::admission::reinvocation::Reinvocation;
use crate::admission::{Attributes, Context, Operation};
use crate::error::Error;
use crate::registry::{bounds, is_review};

/// The plugin. The chain runs it after the built-in plugins and before the webhooks.
#[derive(Default)]
pub(in super::super) struct Mutating {
    pub(in super::super) manifests: Manifests,
    indexes: Indexes,
}

impl Mutating {
    pub(in super::super) const NAME: &str = "MutatingAdmissionPolicy";

    /// Applies the matching policies in order.
    pub(in super::super) async fn run(
        &self,
        context: &Context,
        attributes: &Attributes<'_>,
        object: &mut Value,
        round: &mut Reinvocation,
    ) -> Result<(), Error> {
        if is_review(attributes.resource) || attributes.operation == Operation::Delete {
            return Ok(());
        }
        let mut denials = Vec::new();
        for invocation in
            find_matching(context, attributes, object, &self.manifests, &self.indexes, "mutating").await?
        {
            let invocation = match invocation {
                Ok(invocation) => invocation,
                Err(invalid) if invalid.policy.ignores_errors => continue,
                Err(invalid) => {
                    let binding = invalid.binding.as_ref().map(|binding| binding.name());
                    denials.push(denial(&invalid.policy.name, binding, &invalid.message()));
                    continue;
                }
            };
            let (policy, binding) = (&invocation.policy, &invocation.binding);
            let metadata = &invocation.parameters["metadata"];
            let id = format!(
                "{}/{}/{}/{}",
                policy.name,
                binding.name(),
                metadata["namespace"].str(),
                metadata["name"].str()
            );
            if !round.includes(&id) {
                continue;
            }
            let mut activation = Activation::new(context, attributes, &invocation.matched, object).await?;
            let before = activation.object.clone();
            let (has_matched, errors) = apply_mutations(context, attributes, &mut activation, &invocation)?;
            if !policy.ignores_errors {
                denials.extend(errors.iter().map(|why| denial(&policy.name, Some(binding.name()), why)));
            }
            if has_matched {
                let has_changed = activation.object != before;
                round.record(id, has_changed, policy.is_reinvocable);
                if has_changed {
                    accept_mutation(context, attributes, &invocation.matched, &activation.object, object)
                        .await?;
                }
            }
        }
        round.end(object);
        if denials.is_empty() { Ok(()) } else { Err(rejection(attributes, object, &denials)) }
    }
}

fn denial(policy: &str, binding: Option<&str>, why: &str) -> String {
    match binding {
        Some(binding) => format!("policy '{policy}' with binding '{binding}' denied request: {why}"),
        None => format!("policy {policy:?} denied request: {why}"),
    }
}

/// The rejection that the client sees: the first denial, and all as causes.
fn rejection(attributes: &Attributes<'_>, object: &Value, denials: &[String]) -> Error {
    let mut status = attributes.forbidden(object, "admission request denied by policy").status();
    status["message"] = denials[0].as_str().into();
    status["reason"] = "Invalid".into();
    status["details"]["causes"] = denials.iter().map(|message| json!({"message": message})).collect();
    Error::Status(Box::new(status))
}

/// Applies a policy's mutations. Returns whether its match conditions held, and the evaluation errors.
fn apply_mutations(
    context: &Context,
    attributes: &Attributes<'_>,
    activation: &mut Activation,
    invocation: &Invocation,
) -> Result<(bool, Vec<String>), Error> {
    let authorize = expressions::authorizer(context, attributes.user);
    let (policy, parameters) = (&*invocation.policy, &invocation.parameters);
    match activation.conditions(parameters, attributes, &authorize).holds(&policy.conditions.0) {
        Ok(true) => {}
        Ok(false) => return Ok((false, Vec::new())),
        Err(why) => return Ok((false, vec![why])),
    }
    let mut errors = Vec::new();
    for mutation in &policy.mutations {
        if activation.object.is_null() {
            break;
        }
        let scope = activation.scope(parameters, &policy.variables, attributes, &authorize);
        let target = Target::of(&invocation.matched, &activation.object);
        match target.mutate(&scope, mutation, &activation.object)? {
            Ok(changed) => {
                bounds::check(&changed, Some(&activation.object))?;
                activation.object = changed;
            }
            Err(why) => errors.push(why),
        }
    }
    Ok((true, errors))
}

/// The schema of the mutated object: the resource's own, or that of a subresource's kind.
struct Target<'a> {
    resource: Option<&'a Resource>,
    schema: Arc<Schema>,
}

impl<'a> Target<'a> {
    fn of(resource: &'a Resource, object: &Value) -> Self {
        if object["kind"] == resource.kind {
            return Self { resource: Some(resource), schema: resource.schema.clone() };
        }
        let text = |name: &str| object[name].str();
        let kube_core::GroupVersion { group, version } = &api::group_version(text("apiVersion"));
        let schema = schema::builtin(group, version, text("kind"));
        Self { resource: None, schema: schema.unwrap_or_else(|| resource.schema.clone()) }
    }

    /// Applies one mutation. The inner error is subject to the policy's `failurePolicy`.
    fn mutate(
        &self,
        scope: &Scope<'_>,
        mutation: &Mutation,
        object: &Value,
    ) -> Result<Result<Value, String>, Error> {
        let value =
            scope.evaluate(&mutation.expression, &mut { BUDGET }).map_err(|problem| problem.to_string());
        let mut value = match value.and_then(|value| value?.to_json()) {
            Ok(value) => value,
            Err(why) => return Ok(Err(why)),
        };
        let mut changed = if mutation.is_patch {
            match patch::json(object, value.to_string().as_bytes()) {
                Ok(changed) => changed,
                // A failed `test` operation makes the patch a no-op.
                Err(PatchError::TestFailed(_)) => return Ok(Ok(object.clone())),
                Err(error) => return Ok(Err(format!("JSON Patch: {error}"))),
            }
        } else if !value.is_object() {
            return Ok(Err("error applying patch: the configuration is not an object".to_owned()));
        } else {
            for name in ["apiVersion", "kind"] {
                value[name] = object[name].clone();
            }
            match apply::overlay(&self.schema, object, &value) {
                Ok(changed) => changed,
                Err(why) => return Ok(Err(format!("error applying patch: {why}"))),
            }
        };
        // `accept_mutation` prunes custom resources.
        if self.schema.source.is_none() {
            decode::prune(&mut changed, &self.schema).map_err(Error::internal)?;
        }
        if let Some(resource) = self.resource {
            defaults::apply(resource, &mut changed);
        }
        Ok(Ok(changed))
    }
}
