//! CEL types, and their unification for the type checker.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

/// The type of an expression or variable.
#[derive(Clone, Debug, PartialEq)]
pub enum Type {
    /// Known only when the expression runs.
    Dyn,
    /// The type of an expression with an error; it matches everything, so that one error is reported once.
    Error,
    /// A primitive as `int`, or an opaque type as `kubernetes.Quantity`.
    Simple(&'static str),
    /// A parameterized type: `list`, `map`, `optional_type` or `type`.
    Of(&'static str, Arc<[Type]>),
    /// An object type.
    Object(Arc<Object>),
    /// A type variable: a parameter of an overload, or the item type of an empty list.
    Open(Open),
}

/// A type variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Open {
    /// A type parameter as written in `functions.txt`.
    Parameter(char),
    /// A fresh variable, numbered within one expression.
    Place(u32),
}

/// A type with fields.
#[derive(Debug)]
pub struct Object {
    /// The name in error messages.
    pub name: String,
    /// The field types; `None` if any field is allowed.
    pub fields: Option<BTreeMap<String, Type>>,
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Type {
    pub(super) const BOOL: Self = Self::Simple("bool");
    pub(super) const INT: Self = Self::Simple("int");
    pub(super) const STRING: Self = Self::Simple("string");

    /// `list(item)`.
    pub fn list(item: Self) -> Self {
        Self::Of("list", [item].into())
    }

    /// `map(string, value)`.
    pub fn map(value: Self) -> Self {
        Self::Of("map", [Self::STRING, value].into())
    }

    /// `optional_type(value)`.
    pub fn optional(value: Self) -> Self {
        Self::Of("optional_type", [value].into())
    }

    /// The type parameters, if this is the parameterized type `name`.
    pub(super) fn params(&self, name: &str) -> Option<&[Self]> {
        match self {
            Self::Of(other, inner) if *other == name => Some(inner),
            _ => None,
        }
    }

    pub(super) fn is_dyn_or_error(&self) -> bool {
        matches!(self, Self::Dyn | Self::Error)
    }

    /// Whether values of this type have size one in cost estimates.
    pub(super) fn is_scalar(&self) -> bool {
        match self {
            Self::Simple(name) => {
                matches!(*name, "bool" | "int" | "uint" | "double" | "duration" | "timestamp")
            }
            _ => self.params("optional_type").is_some_and(|inner| inner[0].is_scalar()),
        }
    }

    fn can_be_null(&self) -> bool {
        match self {
            Self::Simple(name) => {
                !matches!(*name, "bool" | "int" | "uint" | "double" | "string" | "bytes" | "type")
            }
            Self::Object(_) => true,
            _ => self.params("optional_type").is_some(),
        }
    }

    /// Whether this type is equal to `other` or less specific.
    fn is_wider(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Dyn | Self::Open(_), _) => true,
            (_, Self::Dyn | Self::Open(_)) => false,
            (Self::Of("type", _), Self::Of("type", _)) => true,
            (Self::Of(a, inner), Self::Of(b, others)) => {
                a == b && inner.iter().zip(others.iter()).all(|(one, other)| one.is_wider(other))
            }
            _ => self == other,
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dyn => f.write_str("dyn"),
            Self::Error => f.write_str("!error!"),
            Self::Simple(name) => f.write_str(name),
            Self::Object(object) => f.write_str(&object.name),
            Self::Open(Open::Parameter(name)) => write!(f, "{name}"),
            Self::Open(Open::Place(number)) => write!(f, "_var{number}"),
            Self::Of(name, inner) => {
                let inner: Vec<_> = inner.iter().map(ToString::to_string).collect();
                write!(f, "{name}({})", inner.join(", "))
            }
        }
    }
}

/// The types of a list's items, or of a map's keys or values.
#[derive(Default)]
pub(super) struct Joined {
    pub(super) first: Option<Type>,
    /// The common type of all elements so far.
    pub(super) all: Option<Type>,
    pub(super) is_mixed: bool,
}

/// The maximum steps of one operation on types; a parameterized type takes [`NESTED_STEPS`]. This bounds the size and
/// depth of types, which `{x: x}` would double each time.
const MAX_TYPE_STEPS: u32 = 512;
const NESTED_STEPS: u32 = 3;

/// The bindings of type variables.
#[derive(Debug, Default)]
pub(super) struct Substitutions {
    types: HashMap<Open, Type>,
    /// The bindings that the current unification has replaced, for undoing it.
    trail: Vec<(Open, Option<Type>)>,
    /// The steps that the current operation has taken.
    steps: Cell<u32>,
    is_too_complex: Cell<bool>,
    built: Cell<usize>,
}

impl Substitutions {
    pub(super) fn set(&mut self, open: Open, known: Type) {
        self.trail.push((open, self.types.insert(open, known)));
    }

    /// Whether an operation ran out of steps, or more than `max_built` types were built. Results are invalid then.
    pub(super) fn is_too_complex(&self, max_built: usize) -> bool {
        self.is_too_complex.get() || self.built.get() > max_built
    }

    /// Counts a step, and returns whether the operation may continue.
    fn step(&self, at: &Type) -> bool {
        let steps = if matches!(at, Type::Of(..)) { NESTED_STEPS } else { 1 };
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() > MAX_TYPE_STEPS {
            self.is_too_complex.set(true);
        }
        !self.is_too_complex.get()
    }

    /// Substitutes bound type variables. With `to_dyn`, unbound ones become `dyn`.
    pub(super) fn resolve(&self, of: &Type, to_dyn: bool) -> Type {
        self.steps.set(0);
        self.resolved(of, to_dyn).unwrap_or_else(|| of.clone())
    }

    /// Substitutes recursively; `None` if the type is unchanged and can be shared.
    fn resolved(&self, of: &Type, to_dyn: bool) -> Option<Type> {
        if !self.step(of) {
            return Some(Type::Error);
        }
        match of {
            Type::Open(open) => match self.types.get(open) {
                Some(known) => self.resolved(known, to_dyn).or_else(|| Some(known.clone())),
                None => to_dyn.then_some(Type::Dyn),
            },
            Type::Of(name, inner) => {
                let changed: Vec<_> = inner.iter().map(|inner| self.resolved(inner, to_dyn)).collect();
                changed.iter().any(Option::is_some).then(|| {
                    self.built.set(self.built.get() + 1);
                    let pairs = changed.into_iter().zip(inner.iter());
                    Type::Of(name, pairs.map(|(new, old)| new.unwrap_or_else(|| old.clone())).collect())
                })
            }
            _ => None,
        }
    }

    /// Whether `from` is assignable to `to`. Binds type variables on success.
    pub(super) fn is_assignable(&mut self, from: &Type, to: &Type) -> bool {
        self.are_assignable([(from, to)])
    }

    /// Whether every pair is assignable. Binds no type variable unless all are.
    pub(super) fn are_assignable<'a>(
        &mut self,
        pairs: impl IntoIterator<Item = (&'a Type, &'a Type)>,
    ) -> bool {
        self.trail.clear();
        let fits = pairs.into_iter().all(|(from, to)| {
            self.steps.set(0);
            self.unify(from, to)
        });
        while !fits && let Some((open, before)) = self.trail.pop() {
            match before {
                Some(before) => self.types.insert(open, before),
                None => self.types.remove(&open),
            };
        }
        fits
    }

    fn unify(&mut self, from: &Type, to: &Type) -> bool {
        if !self.step(from) {
            return false;
        }
        if let Type::Open(open) = to {
            match self.substitute(from, *open) {
                (true, _) => return true,
                (false, true) => return false,
                (false, false) => {}
            }
        }
        match (from, to) {
            (Type::Open(open), _) => self.substitute(to, *open).0,
            _ if from.is_dyn_or_error() || to.is_dyn_or_error() => true,
            (Type::Simple("null"), other) | (other, Type::Simple("null")) => other.can_be_null(),
            (Type::Of("type", _), Type::Of("type", _)) => true,
            (Type::Of(a, inner), Type::Of(b, others)) => {
                a == b && inner.iter().zip(others.iter()).all(|(one, other)| self.unify(one, other))
            }
            _ => from == to,
        }
    }

    /// Binds `open` to `given`. Returns whether that succeeded, and whether it was bound before.
    fn substitute(&mut self, given: &Type, open: Open) -> (bool, bool) {
        if *given == Type::Open(open) {
            return (true, true);
        }
        if let Some(known) = self.types.get(&open).cloned() {
            if *given == known {
                return (true, true);
            }
            if !self.unify(given, &known) {
                return (false, true);
            }
            let wider = if given.is_wider(&known) { given.clone() } else { known };
            if !self.occurs(&wider, open) {
                self.set(open, wider);
            }
            return (true, true);
        }
        let is_free = !self.occurs(given, open);
        if is_free {
            self.set(open, given.clone());
        }
        (is_free, false)
    }

    fn occurs(&self, within: &Type, open: Open) -> bool {
        match within {
            _ if !self.step(within) => true,
            Type::Open(other) => {
                *other == open || self.types.get(other).is_some_and(|known| self.occurs(known, open))
            }
            Type::Of(_, inner) => inner.iter().any(|inner| self.occurs(inner, open)),
            _ => false,
        }
    }

    /// The less specific of two types; `None` if they do not unify.
    pub(super) fn join(&mut self, one: &Type, other: &Type) -> Option<Type> {
        let fits = self.is_assignable(one, other);
        fits.then(|| if one.is_wider(other) { one.clone() } else { other.clone() })
    }
}
