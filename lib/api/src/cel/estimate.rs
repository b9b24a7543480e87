//! Static cost estimation (cel-go's `EstimateCost`): an expression's worst case, given the sizes that its schema
//! allows.

use cel::common::ast::operators;

use super::ast::{Comprehension, Item, Kind, Node, Selection};
use super::cost::{self, Bounds};
use super::decl_type::Declared;
use super::types::Type;
use super::value::Value;

/// The maximum cost of an expression whose variables are declared as `root`.
pub(super) fn estimate(node: &Node, root: Option<&Declared>) -> u64 {
    Estimator { root, locals: Vec::new() }.estimate(node).cost.max
}

/// The estimated cost and size of a subexpression.
#[derive(Clone, Debug, Default)]
struct Estimate<'n> {
    cost: Bounds,
    size: Option<Bounds>,
    /// The schema path of the value; the first step is the variable.
    path: Vec<&'n str>,
    entry_sizes: Option<EntrySizes>,
}

/// The key and value sizes of a list or map that the expression builds.
#[derive(Clone, Copy, Debug)]
struct EntrySizes {
    is_list: bool,
    key: Bounds,
    value: Bounds,
}

struct Estimator<'e, 'n> {
    root: Option<&'e Declared>,
    locals: Vec<Estimate<'n>>,
}

impl<'n> Estimator<'_, 'n> {
    fn declared(&self, path: &[&str]) -> Option<Bounds> {
        let (_, rest) = path.split_first()?;
        self.root?.size_at(rest).map(Bounds::up_to)
    }

    /// The declared size at a path, or one for a scalar type.
    fn size(&self, path: &[&str], of: &Type) -> Option<Bounds> {
        self.declared(path).or(of.is_scalar().then(|| Bounds::exactly(1)))
    }

    fn estimate(&mut self, node: &'n Node) -> Estimate<'n> {
        let part = |cost, size| Estimate { cost, size, ..Estimate::default() };
        match &node.kind {
            Kind::Constant(value) => part(Bounds::default(), Some(Bounds::exactly(value.size()))),
            Kind::Variable(name) => {
                let path = vec![&**name];
                Estimate {
                    size: self.size(&path, &node.of),
                    path,
                    ..part(Bounds::exactly(cost::ACCESS), None)
                }
            }
            Kind::Local(index) | Kind::Accumulator(index) => {
                let local = self.locals[*index].clone();
                let size = self.size(&local.path, &node.of).or(local.size);
                Estimate { cost: Bounds::exactly(cost::ACCESS), size, ..local }
            }
            Kind::Select { from, field, how } => self.select(node, from, field, *how),
            Kind::Call { .. } => self.call(node),
            Kind::List(items) => {
                let (cost, value) = self.items(items.iter());
                let size = Some(Bounds::exactly(items.len() as u64));
                let entry_sizes = Some(EntrySizes { is_list: true, key: Bounds::exactly(1), value });
                Estimate { entry_sizes, ..part(cost.plus(Bounds::exactly(cost::LIST)), size) }
            }
            Kind::Map(entries) => {
                let (values, value) = self.items(entries.iter().map(|(_, item)| item));
                let (mut keys, mut key) = (Bounds::default(), None);
                for (name, _) in entries {
                    let name = self.estimate(name);
                    keys = keys.plus(name.cost);
                    key = widest(key, name.size);
                }
                let size = Some(Bounds::exactly(entries.len() as u64));
                let entry_sizes = Some(EntrySizes { is_list: false, key: key.unwrap_or_default(), value });
                Estimate { entry_sizes, ..part(keys.plus(values).plus(Bounds::exactly(cost::MAP)), size) }
            }
            Kind::Object(fields) => {
                let (cost, _) = self.items(fields.iter().map(|(_, item)| item));
                part(cost.plus(Bounds::exactly(cost::OBJECT)), None)
            }
            Kind::Comprehension(inner) => self.comprehension(inner),
        }
    }

    /// The total cost of the items, and the bounds on one item's size.
    fn items<'i>(&mut self, items: impl Iterator<Item = &'n Item>) -> (Bounds, Bounds)
    where
        'n: 'i,
    {
        let (mut cost, mut size) = (Bounds::default(), None);
        for item in items {
            let part = self.estimate(&item.value);
            cost = cost.plus(part.cost);
            size = widest(size, part.size);
        }
        (cost, size.unwrap_or_default())
    }

    fn select(&mut self, node: &'n Node, from: &'n Node, field: &'n str, how: Selection) -> Estimate<'n> {
        let mut part = self.estimate(from);
        part.entry_sizes = None;
        if how == Selection::Test {
            return Estimate { size: Some(Bounds::exactly(1)), path: Vec::new(), ..part };
        }
        if from.of.params("map").is_some() || matches!(from.of, Type::Object(_)) || how == Selection::Optional
        {
            part.cost = part.cost.plus(Bounds::exactly(cost::ACCESS));
        }
        part.path.push(field);
        part.size = self.size(&part.path, &node.of);
        part
    }

    fn call(&mut self, node: &'n Node) -> Estimate<'n> {
        let Kind::Call { name, overloads, arguments, .. } = &node.kind else {
            unreachable!("calls come here")
        };
        let parts: Vec<_> = arguments.iter().map(|argument| self.estimate(argument)).collect();
        let spent = parts.iter().fold(Bounds::default(), |sum, part| sum.plus(part.cost));
        let size = |at: usize| parts[at].size.unwrap_or(Bounds::UNKNOWN);
        match (*name, parts.as_slice()) {
            ("dyn", [part]) => {
                return Estimate { cost: spent.plus(Bounds::exactly(1)), path: Vec::new(), ..part.clone() };
            }
            (operators::LOGICAL_AND | operators::LOGICAL_OR, [one, _]) => {
                let cost = Bounds { min: one.cost.min, max: spent.max };
                return Estimate { cost, size: Some(Bounds::exactly(1)), ..Estimate::default() };
            }
            (operators::CONDITIONAL, [condition, yes, no]) => {
                return Estimate {
                    cost: condition.cost.plus(yes.cost.or(no.cost)),
                    size: Some(size(1).or(size(2))),
                    path: Vec::new(),
                    entry_sizes: join(yes.entry_sizes, no.entry_sizes),
                };
            }
            _ => {}
        }
        let mut result = Estimate::default();
        let mut call_cost: Option<Bounds> = None;
        for overload in overloads {
            let mut sizes: Vec<_> = (0..parts.len()).map(size).collect();
            let first = arguments.first();
            match (overload.cost, first.map(|first| &first.kind)) {
                ("range", Some(Kind::Constant(Value::Int(end)))) => sizes[0] = Bounds::exactly(*end as u64),
                ("range", _) => sizes[0] = Bounds::UNKNOWN,
                ("item" | "value", _) => {
                    result.path.clone_from(&parts[0].path);
                    result.path.push(if overload.cost == "item" { "@items" } else { "@values" });
                    result.size = parts[0].entry_sizes.map(|entry_sizes| entry_sizes.value);
                }
                ("append" | "concat", _) => {
                    result.entry_sizes = join(parts[0].entry_sizes, parts[1].entry_sizes)
                }
                _ => {}
            }
            let is_equality = matches!(*name, operators::EQUALS | operators::NOT_EQUALS);
            let is_opaque = first.is_some_and(|one| matches!(&one.of, Type::Simple(of) if of.contains('.')));
            let (cost, result_size) = match overload.cost {
                "items" | "join" => self.over_items(overload.cost, &arguments[0], &parts[0], &sizes),
                _ if is_equality && is_opaque => (Bounds::exactly(1), None),
                kind => cost::of_call(kind, &sizes),
            };
            call_cost = Some(call_cost.map_or(cost, |call_cost| call_cost.or(cost)));
            result.size = widest(result.size, result_size.or_else(|| self.size(&result.path, &node.of)));
        }
        result.cost = spent.plus(call_cost.unwrap_or_default());
        result
    }

    /// Estimates a function that visits each item of a list.
    fn over_items(
        &self,
        kind: &str,
        list: &Node,
        part: &Estimate<'n>,
        sizes: &[Bounds],
    ) -> (Bounds, Option<Bounds>) {
        let mut path = part.path.clone();
        path.push("@items");
        let known = if part.path.is_empty() { None } else { self.declared(&path) };
        let item = known.unwrap_or(Bounds::UNKNOWN);
        if kind == "join" {
            let between = Bounds { min: sizes[0].min.saturating_sub(1), max: sizes[0].max.saturating_sub(1) };
            let separators = sizes.get(1).map_or(Bounds::default(), |separator| separator.times(between));
            let size = sizes[0].times(item).plus(separators);
            return (size.by(0.1), Some(size));
        }
        let is_text = matches!(list.of.params("list"), Some([Type::Simple("string" | "bytes")]));
        let each = Bounds::exactly(1).plus(if is_text { item.by(0.1) } else { Bounds::default() });
        (sizes[0].times(each), None)
    }

    fn comprehension(&mut self, inner: &'n Comprehension) -> Estimate<'n> {
        let (range, init) = (self.estimate(&inner.range), self.estimate(&inner.init));
        let depth = self.locals.len();
        let spent = range.cost.plus(init.cost);
        let first_size = init.size;
        self.locals.push(init);
        if inner.is_binding {
            let result = self.estimate(&inner.result);
            self.locals.truncate(depth);
            return Estimate { cost: spent.plus(result.cost), path: Vec::new(), ..result };
        }
        let is_list = range
            .entry_sizes
            .map_or(inner.range.of.params("list").is_some(), |entry_sizes| entry_sizes.is_list);
        let variable = |is_key: bool| {
            let step = match (is_list, is_key) {
                (true, true) => "@indices",
                (true, false) => "@items",
                (false, true) => "@keys",
                (false, false) => "@values",
            };
            let mut path = range.path.clone();
            path.push(step);
            let size =
                range.entry_sizes.map(|entry_sizes| if is_key { entry_sizes.key } else { entry_sizes.value });
            Estimate { size, path, ..Estimate::default() }
        };
        if inner.has_two_vars {
            self.locals.extend([variable(true), variable(false)]);
        } else {
            self.locals.push(variable(!is_list));
        }
        let (condition, step) = (self.estimate(&inner.condition), self.estimate(&inner.step));
        self.locals.truncate(depth + 1);
        let result = self.estimate(&inner.result);
        self.locals.truncate(depth);
        let times = range.size.unwrap_or(Bounds::UNKNOWN);
        let cost = spent.plus(result.cost).plus(times.times(step.cost.plus(condition.cost)));
        let accumulates = matches!(inner.init.kind, Kind::List(_) | Kind::Map(_));
        let size = if accumulates { Some(times) } else { first_size };
        Estimate { cost, size, path: Vec::new(), entry_sizes: step.entry_sizes.filter(|_| accumulates) }
    }
}

fn widest(one: Option<Bounds>, other: Option<Bounds>) -> Option<Bounds> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.or(other)),
        _ => one.or(other),
    }
}

fn join(one: Option<EntrySizes>, other: Option<EntrySizes>) -> Option<EntrySizes> {
    let (one, other) = (one?, other?);
    Some(EntrySizes { is_list: one.is_list, key: one.key.or(other.key), value: one.value.or(other.value) })
}
