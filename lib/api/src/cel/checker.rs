//! The CEL type checker (cel-go's `checker`): infers the type of each node and resolves names and overloads.

use std::sync::Arc;

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, LiteralValue, SelectExpr, SourceInfo,
    StructExpr, operators,
};

use super::ast::{Comprehension, Item, Kind, Node, Selection};
use super::environment::{self, Environment};
use super::escape::RESERVED;
use super::functions::{self, Overload};
use super::issue::{Issue, MAX_ISSUES};
use super::library;
use super::nesting::{MAX_DEPTH, too_deep};
use super::parse;
use super::types::{Joined, Object, Open, Substitutions, Type};
use super::value::Value;

/// Type-checks a syntax tree. Returns the checked tree and its depth, which is at most [`MAX_DEPTH`].
pub(super) fn check(
    root: &IdedExpr,
    info: &SourceInfo,
    environment: &Environment,
) -> Result<(Node, usize), Vec<Issue>> {
    let mut checker = Checker {
        environment,
        info,
        substitutions: Substitutions::default(),
        type_vars: 0,
        locals: Vec::new(),
        format_depth: 0,
        issues: Vec::new(),
        literal_issues: Vec::new(),
        depth: 0,
        max_depth: 0,
    };
    let mut node = checker.check(root);
    let is_too_complex = || checker.is_too_complex();
    node.visit(&mut |node| {
        node.of = if is_too_complex() { Type::Error } else { checker.substitutions.resolve(&node.of, true) }
    });
    if checker.max_depth > MAX_DEPTH {
        return Err(vec![Issue::at(1, 1, too_deep())]);
    }
    if is_too_complex() {
        return Err(vec![Issue::at(
            1,
            1,
            "the types of the expression are too large or nested too deeply".to_owned(),
        )]);
    }
    let issues = if checker.issues.is_empty() { checker.literal_issues } else { checker.issues };
    if issues.is_empty() { Ok((node, checker.max_depth)) } else { Err(issues) }
}

struct Checker<'a> {
    environment: &'a Environment,
    info: &'a SourceInfo,
    substitutions: Substitutions,
    type_vars: u32,
    /// The variables of the enclosing comprehensions, innermost last.
    locals: Vec<(String, Type)>,
    /// The number of enclosing `format` calls, whose argument lists may mix types.
    format_depth: u32,
    issues: Vec<Issue>,
    /// Invalid literal arguments, as in `duration('x')`; reported only if there is no type error.
    literal_issues: Vec<Issue>,
    depth: usize,
    max_depth: usize,
}

impl Checker<'_> {
    fn report(&mut self, id: u64, message: String) {
        if self.issues.len() >= MAX_ISSUES {
            return self.issues.push(Issue::omitted());
        }
        let byte = self.info.offset_for(id).map_or(0, |(start, _)| start as usize);
        // The parser's offsets count characters, not bytes.
        let text = &self.info.source;
        let byte = text.char_indices().nth(byte).map_or(text.len(), |(at, _)| at);
        self.issues.push(Issue::at_offset(text, byte, message));
    }

    fn undeclared(&mut self, id: u64, name: &str) -> Node {
        self.report(id, format!("undeclared reference to '{name}' (in container '')"));
        Node::ERROR
    }

    fn new_type_var(&mut self) -> Type {
        self.type_vars += 1;
        Type::Open(Open::Place(self.type_vars - 1))
    }

    fn is_too_complex(&self) -> bool {
        self.substitutions.is_too_complex(4096 + 4 * self.info.source.len())
    }

    fn check(&mut self, expr: &IdedExpr) -> Node {
        self.max_depth = self.max_depth.max(self.depth + 1);
        if self.max_depth > MAX_DEPTH || self.is_too_complex() {
            return Node::ERROR;
        }
        self.depth += 1;
        let node = self.check_expr(expr);
        self.depth -= 1;
        // Resolving also bounds the size of the type.
        Node { of: self.substitutions.resolve(&node.of, false), kind: node.kind }
    }

    fn check_expr(&mut self, expr: &IdedExpr) -> Node {
        match &expr.expr {
            Expr::Literal(literal) => Node::constant(literal),
            Expr::Ident(name) => self.resolve_name(name).unwrap_or_else(|| self.undeclared(expr.id, name)),
            Expr::Select(select) => self.select(expr.id, select),
            Expr::Call(call) => self.call(expr.id, call),
            Expr::List(list) => self.list(list),
            Expr::Map(map) => {
                let (mut keys, mut values) = (Joined::default(), Joined::default());
                let mut checked = Vec::new();
                for entry in parse::entries(map) {
                    let name = self.check(&entry.key);
                    self.join(entry.key.id, &mut keys, &name.of);
                    let (item, of) = self.item(&entry.value, entry.optional);
                    self.join(entry.value.id, &mut values, &of);
                    checked.push((name, item));
                }
                let inner = [keys.all, values.all].map(|inner| inner.unwrap_or_else(|| self.new_type_var()));
                Node { kind: Kind::Map(checked), of: Type::Of("map", inner.into()) }
            }
            Expr::Struct(object) => self.object(expr.id, object),
            Expr::Comprehension(inner) => self.comprehension(inner),
            Expr::Unspecified => Node::ERROR,
        }
    }

    /// Resolves an identifier to a local, a variable or a type.
    fn resolve_name(&self, name: &str) -> Option<Node> {
        let local = self.locals.iter().rposition(|(local_name, _)| local_name == name);
        if let Some(index) = local {
            let kind = if name == parse::ACCUMULATOR { Kind::Accumulator(index) } else { Kind::Local(index) };
            return Some(Node { kind, of: self.locals[index].1.clone() });
        }
        let name = name.trim_start_matches('.');
        if let Some(of) = self.environment.variables.get(name) {
            return Some(Node { kind: Kind::Variable(name.into()), of: of.clone() });
        }
        let of = environment::named_type(name)?;
        let kind = Kind::Constant(Value::Type(name.to_owned().into()));
        Some(Node { kind, of: Type::Of("type", [of].into()) })
    }

    fn select(&mut self, id: u64, select: &SelectExpr) -> Node {
        let whole = parse::qualified_name(&select.operand).map(|prefix| format!("{prefix}.{}", select.field));
        if let Some(node) = whole.filter(|_| !select.test).and_then(|name| self.resolve_name(&name)) {
            return node;
        }
        let how = if select.test { Selection::Test } else { Selection::Value };
        self.field(id, &select.operand, &select.field, how)
    }

    fn field(&mut self, id: u64, operand: &IdedExpr, field: &str, how: Selection) -> Node {
        let from = Box::new(self.check(operand));
        let target = self.substitutions.resolve(&from.of, false);
        let unwrapped = target.params("optional_type").map(|inner| inner[0].clone());
        let is_optional = unwrapped.is_some();
        // A field that is named like a reserved word may be selected with or without its escape.
        let escaped = RESERVED.contains(&field).then(|| format!("__{field}__"));
        let mut of = match unwrapped.as_ref().unwrap_or(&target) {
            Type::Of("map", inner) => inner[1].clone(),
            Type::Object(object) => match &object.fields {
                None => Type::Dyn,
                Some(fields) => {
                    fields.get(field).or_else(|| fields.get(escaped.as_ref()?)).cloned().unwrap_or_else(
                        || {
                            self.report(id, format!("undefined field '{field}'"));
                            Type::Error
                        },
                    )
                }
            },
            open @ Type::Open(_) => {
                self.substitutions.is_assignable(&Type::Dyn, open);
                Type::Dyn
            }
            other => {
                if !other.is_dyn_or_error() {
                    self.report(id, format!("type '{other}' does not support field selection"));
                }
                Type::Dyn
            }
        };
        if is_optional || how == Selection::Optional {
            of = Type::optional(of);
        }
        if how == Selection::Test {
            of = Type::BOOL;
        }
        Node {
            kind: Kind::Select { from, field: field.into(), how },
            of: self.substitutions.resolve(&of, false),
        }
    }

    fn call(&mut self, id: u64, call: &CallExpr) -> Node {
        if let (operators::OPT_SELECT, [operand, field]) = (call.func_name.as_str(), call.args.as_slice())
            && let Expr::Literal(LiteralValue::String(field)) = &field.expr
        {
            return self.field(id, operand, field.inner(), Selection::Optional);
        }
        let format_depth = u32::from(call.func_name == "format");
        self.format_depth += format_depth;
        let mut arguments: Vec<_> = call.args.iter().map(|argument| self.check(argument)).collect();
        self.format_depth -= format_depth;
        let Some(target) = &call.target else {
            return match functions::find(&call.func_name) {
                Some(function) => self.resolve(id, function, false, arguments, call),
                None => self.undeclared(id, &call.func_name),
            };
        };
        // `a.b.c()` calls either the function `a.b.c` or the method `c` of `a.b`.
        let whole = parse::qualified_name(target).map(|prefix| format!("{prefix}.{}", call.func_name));
        if let Some(function) = whole.as_deref().and_then(functions::find) {
            return self.resolve(id, function, false, arguments, call);
        }
        arguments.insert(0, self.check(target));
        match functions::find(&call.func_name) {
            Some(function) => self.resolve(id, function, true, arguments, call),
            None => self.undeclared(id, &call.func_name),
        }
    }

    /// Builds a call from the overloads that accept the arguments.
    fn resolve(
        &mut self,
        id: u64,
        (name, all): (&'static str, &'static [Overload]),
        is_member: bool,
        arguments: Vec<Node>,
        call: &CallExpr,
    ) -> Node {
        let (mut of, mut overloads) = (None, Vec::new());
        for overload in all.iter().filter(|overload| overload.is_member == is_member) {
            if overload.cost == "logical" {
                let issues = self.issues.len();
                for (argument, at) in arguments.iter().zip(&call.args) {
                    self.expect(at.id, &Type::BOOL, &argument.of);
                }
                of = Some(if self.issues.len() > issues { Type::Error } else { Type::BOOL });
                overloads.push(overload);
                continue;
            }
            // Each use of an overload gets fresh type variables.
            let mut fresh = Substitutions::default();
            for name in ['A', 'B'] {
                let open = self.new_type_var();
                fresh.set(Open::Parameter(name), open);
            }
            let expected: Vec<_> =
                overload.arguments.iter().map(|expected| fresh.resolve(expected, false)).collect();
            if expected.len() != arguments.len()
                || !self
                    .substitutions
                    .are_assignable(arguments.iter().map(|argument| &argument.of).zip(&expected))
            {
                continue;
            }
            overloads.push(overload);
            let result = self.substitutions.resolve(&fresh.resolve(&overload.result, false), false);
            of = Some(match of {
                None => result,
                Some(before) if before == Type::Dyn || before == result => before,
                Some(_) => Type::Dyn,
            });
        }
        let Some(of) = of else {
            let mut shown: Vec<_> = arguments
                .iter()
                .map(|argument| self.substitutions.resolve(&argument.of, true).to_string())
                .collect();
            let target = if is_member { format!("{}.", shown.remove(0)) } else { String::new() };
            let applied = format!("{target}({})", shown.join(", "));
            self.report(id, format!("found no matching overload for '{name}' applied to '{applied}'"));
            return Node::ERROR;
        };
        let function = library::find(name);
        if matches!(name, "duration" | "timestamp" | "matches")
            && let (Some(Node { kind: Kind::Constant(value), .. }), Some(at)) =
                (arguments.last(), call.args.last())
        {
            let is_valid = match value {
                Value::String(pattern) if name == "matches" => library::pattern::seems_valid(pattern),
                _ => function(&mut vec![value.clone(); arguments.len()]).is_ok(),
            };
            if !is_valid && self.literal_issues.len() < MAX_ISSUES {
                self.report(at.id, format!("invalid {name} argument"));
                self.literal_issues.extend(self.issues.pop());
            }
        }
        Node { kind: Kind::Call { name, function, overloads, arguments }, of }
    }

    fn expect(&mut self, id: u64, expected: &Type, found: &Type) {
        if !self.substitutions.is_assignable(expected, found) {
            self.report(id, format!("expected type '{expected}' but found '{found}'"));
        }
    }

    /// Adds an element's type to `joined`. Mixed types are an error, except in the arguments of `format`.
    fn join(&mut self, id: u64, joined: &mut Joined, next: &Type) {
        let (Some(first), Some(before)) = (&joined.first, &joined.all) else {
            *joined = Joined { first: Some(next.clone()), all: Some(next.clone()), is_mixed: false };
            return;
        };
        let all = self.substitutions.join(before, next).unwrap_or(Type::Dyn);
        let [first, next] = [first, next].map(|of| self.substitutions.resolve(of, true));
        if first != next && !joined.is_mixed && self.format_depth == 0 && next != Type::Error {
            joined.is_mixed = true;
            self.report(id, format!("expected type '{first}' but found '{next}'"));
        }
        joined.all = Some(all);
    }

    fn item(&mut self, value: &IdedExpr, is_optional: bool) -> (Item, Type) {
        let node = self.check(value);
        let mut of = node.of.clone();
        if is_optional {
            match of.params("optional_type") {
                Some(inner) => of = inner[0].clone(),
                None if of == Type::Dyn => {}
                None => {
                    self.report(value.id, format!("expected type 'optional_type({of})' but found '{of}'"));
                }
            }
        }
        (Item { value: node, is_optional }, of)
    }

    fn list(&mut self, list: &ListExpr) -> Node {
        let mut inner = Joined::default();
        let mut items = Vec::new();
        for (index, expr) in list.elements.iter().enumerate() {
            let (item, of) = self.item(expr, list.optional_indices.binary_search(&index).is_ok());
            self.join(expr.id, &mut inner, &of);
            items.push(item);
        }
        let inner = inner.all.unwrap_or_else(|| self.new_type_var());
        Node { kind: Kind::List(items), of: Type::list(inner) }
    }

    fn object(&mut self, id: u64, object: &StructExpr) -> Node {
        let name = object.type_name.trim_start_matches('.');
        let is_patch = name == "JSONPatch";
        if !self.environment.has_patches || !(is_patch || name == "Object" || name.starts_with("Object.")) {
            return self.undeclared(id, &object.type_name);
        }
        let mut fields = Vec::new();
        for entry in &object.entries {
            let EntryExpr::StructField(field) = &entry.expr else { continue };
            let (item, of) = self.item(&field.value, field.optional);
            let is_text = is_patch && matches!(field.field.as_str(), "op" | "path" | "from");
            if is_text && !self.substitutions.is_assignable(&Type::STRING, &of) {
                let what = format!("expected type of field '{}' is 'string'", field.field);
                self.report(entry.id, format!("{what} but provided type is '{of}'"));
            }
            fields.push((field.field.as_str().into(), item));
        }
        let of = Type::Object(Arc::new(Object { name: name.to_owned(), fields: None }));
        Node { kind: Kind::Object(fields), of }
    }

    fn comprehension(&mut self, inner: &ComprehensionExpr) -> Node {
        let (range, init) = (self.check(&inner.iter_range), self.check(&inner.accu_init));
        let over = self.substitutions.resolve(&range.of, false);
        let [first, second] = match &over {
            Type::Of("list", item) => [Type::INT, item[0].clone()],
            Type::Of("map", inner) => [inner[0].clone(), inner[1].clone()],
            Type::Dyn | Type::Error | Type::Open(_) => {
                self.substitutions.is_assignable(&Type::Dyn, &over);
                [Type::Dyn, Type::Dyn]
            }
            other => {
                let msg = "cannot be range of a comprehension (must be list, map, or dynamic)";
                self.report(inner.iter_range.id, format!("expression of type '{other}' {msg}"));
                [Type::Error, Type::Error]
            }
        };
        let depth = self.locals.len();
        self.locals.push((inner.accu_var.clone(), init.of.clone()));
        match &inner.iter_var2 {
            Some(name) => {
                self.locals.extend([(inner.iter_var.clone(), first), (name.clone(), second)]);
            }
            None => {
                let item = if over.params("list").is_some() { second } else { first };
                self.locals.push((inner.iter_var.clone(), item));
            }
        }
        let condition = self.check(&inner.loop_cond);
        self.expect(inner.loop_cond.id, &Type::BOOL, &condition.of);
        let step = self.check(&inner.loop_step);
        self.expect(inner.loop_step.id, &init.of, &step.of);
        self.locals.truncate(depth + 1);
        let result = self.check(&inner.result);
        self.locals.truncate(depth);
        let of = self.substitutions.resolve(&result.of, false);
        let is_binding = inner.accu_var != parse::ACCUMULATOR;
        let has_two_vars = inner.iter_var2.is_some();
        let whole = Comprehension { range, has_two_vars, init, condition, step, result, is_binding };
        Node { kind: Kind::Comprehension(Box::new(whole)), of }
    }
}
