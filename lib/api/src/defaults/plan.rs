//! A defaulting plan for each type: its defaults, and the fields that lead to more. Built once, so that the walk over
//! an object skips subtrees without defaults.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, PoisonError, RwLock};

use serde_json::Value;

use super::computed::{self, Compute};
use super::table::{self, Constant, Entry, Gated};
use crate::schema::{Field, Shape, Struct, StructRef, Type};

/// What a walk over an object does.
pub(super) enum Pass<'a> {
    /// Fills in defaults.
    Fill,
    /// Collects the fields of disabled feature gates that are set.
    Find(&'a mut Vec<&'static Gated>),
    /// Drops these fields.
    Drop(&'a [&'static Gated]),
}

/// The defaulting plan of one struct.
pub(super) struct Plan {
    compute: Option<Compute>,
    /// Each constant, with the zero value that counts as absent if the Go field is not a pointer.
    constants: Vec<(&'static Constant, Option<Value>)>,
    entry: Option<&'static Entry>,
    members: Vec<(String, Step)>,
}

/// The defaulting plan of a field, item or map value.
#[derive(Clone)]
enum Step {
    Struct(Arc<Plan>),
    Each(Box<Step>),
    ResourceList,
}

/// Plans by the struct's address; `None` if it has no defaults.
type Plans = HashMap<usize, Option<Arc<Plan>>>;

/// The plan for objects of a built-in type.
pub(super) fn for_type(kind: &Type) -> Option<Arc<Plan>> {
    static PLANS: LazyLock<RwLock<Plans>> = LazyLock::new(RwLock::default);
    let Shape::Struct(StructRef::BuiltIn(entry)) = &kind.shape else { return None };
    let fields = StructRef::BuiltIn(entry);
    let fields = fields.get();
    let known = PLANS.read().unwrap_or_else(PoisonError::into_inner).get(&address(fields)).cloned();
    known.unwrap_or_else(|| build_plan(fields, &mut PLANS.write().unwrap_or_else(PoisonError::into_inner)))
}

fn address(fields: &Struct) -> usize {
    std::ptr::from_ref(fields).addr()
}

fn build_plan(fields: &Struct, plans: &mut Plans) -> Option<Arc<Plan>> {
    if let Some(known) = plans.get(&address(fields)) {
        return known.clone();
    }
    plans.insert(address(fields), None); // Ends recursion; no recursive type has defaults.
    let with_zero = |constant: &'static Constant| {
        let field = find(fields, constant.field)?;
        Some((constant, (!field.optional).then(|| field.kind.zero())))
    };
    let entry = table::entry(fields.package, fields.name);
    let constants = entry.into_iter().flat_map(|entry| &entry.constants).filter_map(with_zero).collect();
    let members = fields
        .fields
        .iter()
        .filter_map(|field| Some((field.name.to_string(), build_step(&field.kind, plans)?)));
    let members = members.collect();
    let plan = Plan { compute: computed::for_type(fields.package, fields.name), constants, entry, members };
    let is_empty = plan.compute.is_none() && entry.is_none() && plan.members.is_empty();
    let plan = (!is_empty).then(|| Arc::new(plan));
    plans.insert(address(fields), plan.clone());
    plan
}

/// Finds the field at a dotted path, as `spec.suspend`.
fn find<'a>(fields: &'a Struct, path: &str) -> Option<&'a Field> {
    let Some((first, rest)) = path.split_once('.') else { return fields.field(path) };
    match &fields.field(first)?.kind.shape {
        Shape::Struct(inner) => find(inner.get(), rest),
        _ => None,
    }
}

fn build_step(kind: &Type, plans: &mut Plans) -> Option<Step> {
    match &kind.shape {
        Shape::Struct(StructRef::BuiltIn(entry)) => {
            build_plan(StructRef::BuiltIn(entry).get(), plans).map(Step::Struct)
        }
        Shape::List(list) => build_step(&list.item, plans).map(|step| Step::Each(Box::new(step))),
        Shape::Map(_) if kind.spelling.ends_with("ResourceList") => Some(Step::ResourceList),
        Shape::Map(value) => build_step(value, plans).map(|step| Step::Each(Box::new(step))),
        _ => None,
    }
}

impl Plan {
    /// Runs a pass over a value, recursively.
    pub(super) fn walk(&self, value: &mut Value, pass: &mut Pass<'_>) {
        if !value.is_object() {
            return;
        }
        let gated = self.entry.into_iter().flat_map(|entry| &entry.gated);
        match pass {
            Pass::Fill => self.fill(value),
            Pass::Find(found) => {
                for field in
                    gated.filter(|gated| !lookup(value, gated.field).is_null() && gated.is_disabled())
                {
                    if !field.is_among(found) {
                        found.push(field);
                    }
                }
            }
            Pass::Drop(fields) => {
                gated.filter(|gated| gated.is_among(fields)).for_each(|gated| drop_field(value, gated.field));
            }
        }
        for (name, step) in &self.members {
            if let Some(member) = value.get_mut(name) {
                step.walk(member, pass);
            }
        }
    }

    fn fill(&self, value: &mut Value) {
        if let Some(compute) = self.compute {
            compute(value);
        }
        for (constant, zero) in &self.constants {
            if !constant.condition.as_ref().is_none_or(|(field, expected)| value[field] == *expected) {
                continue;
            }
            // Indexing mutably allocates a key, even one that is present.
            let current = lookup(value, constant.field);
            if (current.is_null() || zero.as_ref() == Some(current))
                && !self.entry.is_some_and(|entry| entry.is_disabled(constant.field))
            {
                *constant.field.split('.').fold(&mut *value, |value, name| &mut value[name]) =
                    constant.value.clone();
            }
        }
    }
}

/// The value at a dotted path; null if it is absent.
fn lookup<'a>(value: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(value, |value, name| &value[name])
}

/// Drops a field. For `a.b`, also drops `a` if it becomes empty.
fn drop_field(value: &mut Value, path: &str) {
    let Some(fields) = value.as_object_mut() else { return };
    let Some((outer, inner)) = path.split_once('.') else {
        fields.remove(path);
        return;
    };
    let dropped = fields
        .get_mut(outer)
        .and_then(Value::as_object_mut)
        .is_some_and(|nested| nested.remove(inner).is_some());
    if dropped && fields[outer].as_object().is_some_and(|nested| nested.is_empty()) {
        fields.remove(outer);
    }
}

impl Step {
    fn walk(&self, value: &mut Value, pass: &mut Pass<'_>) {
        match (self, value) {
            (Self::Struct(plan), value) => plan.walk(value, pass),
            (Self::Each(step), Value::Array(items)) => {
                items.iter_mut().for_each(|item| step.walk(item, pass))
            }
            (Self::Each(step), Value::Object(items)) => {
                items.values_mut().for_each(|item| step.walk(item, pass));
            }
            (Self::ResourceList, amounts) if matches!(pass, Pass::Fill) => computed::round_up(amounts),
            _ => {}
        }
    }
}
