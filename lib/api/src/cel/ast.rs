//! The checked syntax tree: every node has its type, and names and overloads are resolved.

use std::sync::Arc;

use cel::common::ast::LiteralValue;

use super::functions::Overload;
use super::library::Function;
use super::types::Type;
use super::value::Value;

/// A typed subexpression.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) kind: Kind,
    pub(super) of: Type,
}

#[derive(Debug)]
pub(super) enum Kind {
    Constant(Value<'static>),
    /// A variable of the environment.
    Variable(Arc<str>),
    /// A comprehension's variable, by its index on the stack of locals.
    Local(usize),
    /// A macro's accumulator, by its index on the stack of locals.
    Accumulator(usize),
    Select {
        from: Box<Node>,
        field: Arc<str>,
        how: Selection,
    },
    Call {
        name: &'static str,
        function: Function,
        overloads: Vec<&'static Overload>,
        arguments: Vec<Node>,
    },
    List(Vec<Item>),
    Map(Vec<(Node, Item)>),
    /// An object of a named type.
    Object(Vec<(Arc<str>, Item)>),
    Comprehension(Box<Comprehension>),
}

/// How a field is selected.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Selection {
    /// `a.b`: fails if the field is absent.
    Value,
    /// `has(a.b)`.
    Test,
    /// `a.?b`.
    Optional,
}

/// A value in a list, map or object.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) value: Node,
    /// Written with `?`: omitted if the value is an empty optional.
    pub(super) is_optional: bool,
}

/// An expanded macro. It pushes the accumulator, then its one or two variables, onto the stack of locals.
#[derive(Debug)]
pub(super) struct Comprehension {
    pub(super) range: Node,
    pub(super) has_two_vars: bool,
    pub(super) init: Node,
    pub(super) condition: Node,
    pub(super) step: Node,
    pub(super) result: Node,
    /// Whether this is `cel.bind`, which only names a value.
    pub(super) is_binding: bool,
}

impl Node {
    /// The placeholder for a subexpression with an error.
    pub(super) const ERROR: Self = Self { kind: Kind::Constant(Value::Null), of: Type::Error };

    pub(super) fn constant(literal: &LiteralValue) -> Self {
        let (value, name) = match literal {
            LiteralValue::Boolean(value) => (Value::Bool(*value.inner()), "bool"),
            LiteralValue::Bytes(value) => (Value::Bytes(value.inner().to_vec().into()), "bytes"),
            LiteralValue::Double(value) => (Value::Double(*value.inner()), "double"),
            LiteralValue::Int(value) => (Value::Int(*value.inner()), "int"),
            LiteralValue::Null => (Value::Null, "null"),
            LiteralValue::String(value) => (Value::String(value.inner().to_owned().into()), "string"),
            LiteralValue::UInt(value) => (Value::Uint(*value.inner()), "uint"),
        };
        Self { kind: Kind::Constant(value), of: Type::Simple(name) }
    }

    /// Calls `apply` on every node, in post-order.
    pub(super) fn visit(&mut self, apply: &mut dyn FnMut(&mut Self)) {
        match &mut self.kind {
            Kind::Constant(_) | Kind::Variable(_) | Kind::Local(_) | Kind::Accumulator(_) => {}
            Kind::Select { from, .. } => from.visit(apply),
            Kind::Call { arguments, .. } => arguments.iter_mut().for_each(|argument| argument.visit(apply)),
            Kind::List(items) => items.iter_mut().for_each(|item| item.value.visit(apply)),
            Kind::Map(entries) => entries.iter_mut().for_each(|(key, item)| {
                key.visit(apply);
                item.value.visit(apply);
            }),
            Kind::Object(fields) => fields.iter_mut().for_each(|(_, item)| item.value.visit(apply)),
            Kind::Comprehension(inner) => {
                for part in [
                    &mut inner.range,
                    &mut inner.init,
                    &mut inner.condition,
                    &mut inner.step,
                    &mut inner.result,
                ] {
                    part.visit(apply);
                }
            }
        }
        apply(self);
    }
}
