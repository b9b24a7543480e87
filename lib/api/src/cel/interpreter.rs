//! The CEL interpreter: evaluates a checked tree and tracks its runtime cost.

use std::cell::Cell;
use std::sync::Arc;

use cel::common::ast::operators;

use super::ast::{Comprehension, Item, Kind, Node, Selection};
use super::containers::{List, Map};
use super::cost::{self, Bounds};
use super::library::{Check, Decision, Opaque};
use super::meter::{LimitExceeded, MAX_VALUE_DEPTH, Meter};
use super::value::{Entries, Key, Value};

/// Supplies an expression's variables (cel-go's `Activation`).
pub trait Variables<'a> {
    /// The value of a variable that the environment declares.
    fn get(&self, name: &str) -> Result<Value<'a>, String>;

    /// Decides an authorization check. The default denies.
    fn authorize(&self, _check: &Check) -> Decision {
        Decision::default()
    }
}

/// Why an evaluation failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RunError {
    /// The cost limit was exceeded.
    #[error("operation cancelled: actual cost limit exceeded")]
    TooExpensive,
    /// A runtime error, with upstream's message.
    #[error("{0}")]
    Failed(String),
}

impl From<LimitExceeded> for RunError {
    fn from(stop: LimitExceeded) -> Self {
        match stop {
            LimitExceeded::TooMuchWork => Self::TooExpensive,
            LimitExceeded::TooDeep => {
                Self::Failed(format!("value is nested more than {MAX_VALUE_DEPTH} levels deep"))
            }
        }
    }
}

type EvalResult<'a> = Result<Value<'a>, RunError>;

/// The state of one evaluation.
pub(super) struct Interpreter<'r, 'a> {
    variables: &'r dyn Variables<'a>,
    /// The variables of the enclosing comprehensions, innermost last.
    locals: Vec<Value<'a>>,
    cost: Cell<u64>,
    limit: u64,
    work: Meter,
}

impl<'r, 'a> Interpreter<'r, 'a> {
    pub(super) fn new(variables: &'r dyn Variables<'a>, limit: u64) -> Self {
        Self { variables, locals: Vec::new(), cost: Cell::new(0), limit, work: Meter::new(limit) }
    }

    /// The cost so far.
    pub(super) fn cost(&self) -> u64 {
        self.cost.get().max(self.work.cost())
    }

    fn charge(&self, cost: u64) -> Result<(), RunError> {
        self.cost.set(self.cost.get().saturating_add(cost));
        if self.cost.get() > self.limit { Err(RunError::TooExpensive) } else { Ok(()) }
    }

    pub(super) fn value(&mut self, node: &Node) -> EvalResult<'a> {
        self.work.spend(1)?;
        let value = self.evaluate(node)?;
        self.work.copied(&value)?;
        Ok(value)
    }

    fn evaluate(&mut self, node: &Node) -> EvalResult<'a> {
        match &node.kind {
            Kind::Constant(value) => Ok(value.clone()),
            Kind::Variable(name) => {
                self.charge(cost::ACCESS)?;
                self.work.bytes(name.len())?;
                self.variables.get(name).map_err(RunError::Failed)
            }
            Kind::Local(index) | Kind::Accumulator(index) => {
                self.charge(cost::ACCESS)?;
                Ok(self.locals[*index].clone())
            }
            Kind::Select { from, field, how } => self.select(from, field, *how),
            Kind::Call { name, arguments, .. } => match (*name, arguments.as_slice()) {
                (operators::LOGICAL_AND, [one, other]) => self.logic(one, other, false),
                (operators::LOGICAL_OR, [one, other]) => self.logic(one, other, true),
                (operators::CONDITIONAL, [condition, yes, no]) => match self.value(condition)? {
                    Value::Bool(true) => self.value(yes),
                    Value::Bool(false) => self.value(no),
                    _ => no_overload(),
                },
                (operators::NOT_STRICTLY_FALSE, [argument]) => match self.attempt(argument)? {
                    Ok(Value::Bool(false)) => Ok(Value::Bool(false)),
                    _ => Ok(Value::Bool(true)),
                },
                _ => self.call(node, arguments),
            },
            Kind::List(items) => {
                let mut values = Vec::with_capacity(items.len());
                for item in items {
                    values.extend(self.item(item)?);
                }
                self.charge(cost::LIST)?;
                Ok(Value::List(List::Own(values.into())))
            }
            Kind::Map(entries) => {
                let mut map = Entries::new();
                for (key, item) in entries {
                    let key = self.value(key)?;
                    self.work.keep(&key)?;
                    let key = key.key().ok_or(RunError::Failed("unsupported key type".to_owned()))?;
                    if let Some(value) = self.item(item)? {
                        map.insert(key, value);
                    }
                }
                self.charge(cost::MAP)?;
                Ok(Value::Map(Map::owned(map)))
            }
            Kind::Object(fields) => {
                let mut map = Entries::new();
                for (name, item) in fields {
                    self.work.bytes(2 * name.len())?;
                    if let Some(value) = self.item(item)? {
                        map.insert(Key::String(name.to_string().into()), value);
                    }
                }
                self.charge(cost::OBJECT)?;
                Ok(Value::Map(Map::owned(map)))
            }
            Kind::Comprehension(inner) => self.comprehension(inner),
        }
    }

    /// Evaluates a node. The inner error can be absorbed by `&&`, `||` or a comprehension; the outer one aborts.
    fn attempt(&mut self, node: &Node) -> Result<EvalResult<'a>, RunError> {
        let depth = self.locals.len();
        let result = self.value(node);
        self.locals.truncate(depth);
        match &result {
            Err(RunError::TooExpensive) => return Err(RunError::TooExpensive),
            Err(RunError::Failed(msg)) => self.work.bytes(msg.len())?,
            Ok(_) => {}
        }
        Ok(result)
    }

    /// Evaluates a literal's element; `None` for an absent optional one.
    fn item(&mut self, item: &Item) -> Result<Option<Value<'a>>, RunError> {
        let value = self.value(&item.value)?;
        self.work.keep(&value)?;
        Ok(match value {
            Value::Optional(value) if item.is_optional => value.map(|value| (*value).clone()),
            other => Some(other),
        })
    }

    fn select(&mut self, from: &Node, field: &str, how: Selection) -> EvalResult<'a> {
        let mut value = self.value(from)?;
        if how != Selection::Test {
            self.charge(cost::ACCESS)?;
        }
        let is_optional = matches!(value, Value::Optional(_)) || how == Selection::Optional;
        if let Value::Optional(inner) = value {
            value = match inner {
                Some(inner) => (*inner).clone(),
                None if how == Selection::Test => return Ok(Value::Bool(false)),
                None => return Ok(Value::Optional(None)),
            };
        }
        self.work.bytes(field.len())?;
        let found = match &value {
            Value::Map(map) => map.get(&Key::String(field.into())),
            Value::List(_) => return no_overload(),
            // Policies test for fields of a null `params` or `oldObject`.
            _ => None,
        };
        if let Some(found) = found.as_ref().filter(|_| how == Selection::Test) {
            self.work.copied(found)?;
        }
        Ok(match (how, found) {
            (Selection::Test, found) => Value::Bool(found.is_some()),
            (_, found) if is_optional => Value::Optional(found.map(Arc::new)),
            (_, Some(found)) => found,
            (_, None) => return Err(RunError::Failed(format!("no such key: {field}"))),
        })
    }

    /// Evaluates `&&` or `||`: an operand that equals `decisive` absorbs an error of the other.
    fn logic(&mut self, one: &Node, other: &Node, decisive: bool) -> EvalResult<'a> {
        let mut first_error = None;
        for side in [one, other] {
            match self.attempt(side)? {
                Ok(Value::Bool(value)) if value == decisive => return Ok(Value::Bool(decisive)),
                Ok(Value::Bool(_)) => {}
                Ok(_) => first_error = first_error.or(Some(RunError::Failed("no such overload".to_owned()))),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        first_error.map_or(Ok(Value::Bool(!decisive)), Err)
    }

    fn call(&mut self, node: &Node, arguments: &[Node]) -> EvalResult<'a> {
        let Kind::Call { name, function, overloads, .. } = &node.kind else {
            unreachable!("calls come here")
        };
        let mut values = Vec::with_capacity(arguments.len());
        // Move the accumulator instead of copying it, once the other arguments have been evaluated.
        let accumulator = match arguments {
            [Node { kind: Kind::Accumulator(index), .. }, ..]
                if matches!(*name, operators::ADD | "cel.@mapInsert") =>
            {
                self.charge(cost::ACCESS)?;
                values.push(Value::Null);
                Some(*index)
            }
            _ => None,
        };
        for argument in &arguments[values.len()..] {
            values.push(self.value(argument)?);
        }
        if let Some(index) = accumulator {
            values[0] = std::mem::replace(&mut self.locals[index], Value::Null);
        }
        if let ("check", [receiver, Value::String(verb)]) = (*name, values.as_slice()) {
            self.charge(cost::CHECK)?;
            let Value::Thing(opaque) = receiver else { return no_overload() };
            let Opaque::Check(check) = &**opaque else { return no_overload() };
            let decision = self.variables.authorize(&Check { verb: verb.to_string(), ..check.clone() });
            return Ok(Value::opaque(Opaque::Decision(decision)));
        }
        let is_fitting = |of: &&&super::functions::Overload| of.arguments.len() == values.len();
        let kind = overloads.iter().find(is_fitting).map_or("", |overload| overload.cost);
        let size = |value: &Value<'_>| Bounds::exactly(if kind.is_empty() { 1 } else { value.size() });
        let mut sizes: Vec<_> = values.iter().map(size).collect();
        if let ("range", Some(Value::Int(end))) = (kind, values.first()) {
            // The cost of `lists.range` depends on its argument's value.
            sizes[0] = Bounds::exactly(u64::try_from(*end).unwrap_or_default());
        }
        self.charge(cost::of_call(kind, &sizes).0.max)?;
        self.work.call(name, &values, accumulator.is_some())?;
        function(&mut values).map_err(RunError::Failed)
    }

    fn comprehension(&mut self, inner: &Comprehension) -> EvalResult<'a> {
        let depth = self.locals.len();
        let range = self.value(&inner.range)?;
        let keys = match &range {
            Value::List(_) => Vec::new(),
            Value::Map(map) => map.keys(),
            _ => return no_overload(),
        };
        for key in &keys {
            self.work.spend(1)?;
            self.work.bytes(if let Key::String(key) = key { key.len() } else { 0 })?;
        }
        // Produce items lazily, since the loop may end early.
        let items: Box<dyn Iterator<Item = [Option<Value<'a>>; 2]> + '_> = match &range {
            Value::List(list) if inner.has_two_vars => {
                Box::new(list.iter().zip(0..).map(|(item, at)| [Some(Value::Int(at)), Some(item)]))
            }
            Value::List(list) => Box::new(list.iter().map(|item| [Some(item), None])),
            Value::Map(map) if inner.has_two_vars => Box::new(
                keys.into_iter()
                    .filter_map(|key| map.get(&key).map(|value| [Some(key.value()), Some(value)])),
            ),
            _ => Box::new(keys.into_iter().map(|key| [Some(key.value()), None])),
        };
        let init = self.value(&inner.init)?;
        self.locals.push(init);
        let mut first_error = None;
        for item in items {
            self.locals.truncate(depth + 1);
            for value in item.into_iter().flatten() {
                self.work.copied(&value)?;
                self.locals.push(value);
            }
            match self.value(&inner.condition)? {
                Value::Bool(true) => {}
                _ => break,
            }
            match self.attempt(&inner.step)? {
                Ok(value) => self.locals[depth] = value,
                // A later item may still decide `all` or `exists`.
                Err(error) if matches!(self.locals[depth], Value::Bool(_)) => {
                    first_error = first_error.or(Some(error))
                }
                Err(error) => return Err(error),
            }
        }
        self.locals.truncate(depth + 1);
        let is_decided = first_error.is_some() && self.is_decided(inner, depth);
        let result = match first_error {
            Some(error) if !is_decided => Err(error),
            _ => self.value(&inner.result),
        };
        self.locals.truncate(depth);
        result
    }

    /// Whether the accumulator differs from its initial constant.
    fn is_decided(&self, inner: &Comprehension, depth: usize) -> bool {
        let Kind::Constant(init) = &inner.init.kind else { return false };
        !self.locals[depth].equals(init)
    }
}

fn no_overload<'a>() -> EvalResult<'a> {
    Err(RunError::Failed("no such overload".to_owned()))
}
