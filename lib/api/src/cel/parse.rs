//! Parses CEL with the `cel` crate, and adds the macros that Kubernetes enables: two-variable comprehensions and
//! `cel.bind`.

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, ListExpr, LiteralValue,
    MapEntryExpr, MapExpr, SourceInfo, operators,
};
use cel::parser::{Macro, MacroExprHelper};
use cel::{Env, ParseError, extensions};
use std::sync::LazyLock;

use super::issue::Issue;
use super::nesting::{MAX_DEPTH, too_deep};

/// The accumulator variable of macros.
pub(super) const ACCUMULATOR: &str = "@result";

/// Which macros an expression may use.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Dialect {
    Standard,
    /// The standard macros and `cel.bind`.
    WithBindings,
}

/// Parses an expression into its syntax tree and source positions.
pub(super) fn parse(dialect: Dialect, text: &str) -> Result<(IdedExpr, SourceInfo), Vec<Issue>> {
    static STANDARD: LazyLock<Env> = LazyLock::new(|| with_macros(&[]));
    static WITH_BINDINGS: LazyLock<Env> = LazyLock::new(|| with_macros(&[("bind", 3, bind)]));
    let env = if dialect == Dialect::Standard { &STANDARD } else { &WITH_BINDINGS };
    env.parser().max_recursion_depth(MAX_DEPTH as u16).parse_with_source_info(text).map_err(|errors| {
        let is_too_deep = |error: &&ParseError| {
            // The crate reports its limit directly, or inside an error of its parser generator.
            error.msg.starts_with("Recursion limit of ") || error.msg.contains("msg: \"Recursion limit of ")
        };
        if let Some(error) = errors.errors.iter().find(is_too_deep) {
            return vec![Issue::at(error.pos.0, error.pos.1, too_deep())];
        }
        // Drop the crate's follow-up errors about unfinished trees.
        let is_real = |error: &&ParseError| !error.msg.starts_with("Incomplete `");
        let issue = |error: &ParseError| Issue::at(error.pos.0, error.pos.1, shorten_expected(&error.msg));
        errors.errors.iter().filter(is_real).map(issue).collect()
    })
}

fn with_macros(more: &[(&str, usize, Expand)]) -> Env {
    let mut env = Env::stdlib();
    // This extension provides the `sortBy` macro.
    extensions::lists(&mut env).expect("the extension is added once");
    for (name, arguments, expand) in MACROS.iter().chain(more) {
        env.add_macro(Macro::receiver(*name, *arguments, *expand)).expect("no macro is there twice");
    }
    env
}

/// Shortens the list of expected tokens after a complete expression to the closing token, as cel-go reports it.
fn shorten_expected(message: &str) -> String {
    const ENDS: [&str; 4] = ["<EOF>", "':'", "')'", "']'"];
    match message.split_once(" expecting {") {
        Some((start, expected)) if start.contains("mismatched input") && expected.contains("'=='") => {
            let end = ENDS.iter().find(|end| expected.contains(**end));
            end.map_or(message.to_owned(), |end| format!("{start} expecting {end}"))
        }
        _ => message.to_owned(),
    }
}

type Helper<'a, 'b> = &'a mut MacroExprHelper<'b>;
type Target<'a> = &'a mut Option<IdedExpr>;
type Args<'a> = &'a mut Vec<IdedExpr>;
type Expansion = Result<Option<IdedExpr>, ParseError>;
type Expand = fn(Helper<'_, '_>, Target<'_>, Args<'_>) -> Expansion;

/// Each macro's name, number of arguments and expander.
const MACROS: &[(&str, usize, Expand)] = &[
    ("all", 3, |helper, target, args| quantify(helper, target, args, operators::LOGICAL_AND)),
    ("exists", 3, |helper, target, args| quantify(helper, target, args, operators::LOGICAL_OR)),
    ("existsOne", 3, exists_one),
    ("exists_one", 3, exists_one),
    ("transformList", 3, transform_list),
    ("transformList", 4, transform_list),
    ("transformMap", 3, |helper, target, args| transform_map(helper, target, args, false)),
    ("transformMap", 4, |helper, target, args| transform_map(helper, target, args, false)),
    ("transformMapEntry", 3, |helper, target, args| transform_map(helper, target, args, true)),
    ("transformMapEntry", 4, |helper, target, args| transform_map(helper, target, args, true)),
];

fn call(helper: Helper<'_, '_>, name: &str, args: Vec<IdedExpr>) -> IdedExpr {
    helper.next_expr(Expr::Call(CallExpr { func_name: name.to_owned(), target: None, args }))
}

fn ident(helper: Helper<'_, '_>, name: &str) -> IdedExpr {
    helper.next_expr(Expr::Ident(name.to_owned()))
}

fn constant(helper: Helper<'_, '_>, value: LiteralValue) -> IdedExpr {
    helper.next_expr(Expr::Literal(value))
}

/// The variable name that a macro argument declares.
fn variable_name(helper: Helper<'_, '_>, of: &IdedExpr) -> Result<String, ParseError> {
    match &of.expr {
        Expr::Ident(name) => Ok(name.clone()),
        _ => Err(helper.new_error(of.id, "argument must be a simple name")),
    }
}

/// The range and variable names of a two-variable comprehension.
struct TwoVarComprehension {
    range: IdedExpr,
    names: [String; 2],
}

impl TwoVarComprehension {
    fn take(helper: Helper<'_, '_>, target: Target<'_>, args: Args<'_>) -> Result<Self, ParseError> {
        let names = [variable_name(helper, &args[0])?, variable_name(helper, &args[1])?];
        if names[0] == names[1] {
            return Err(helper.new_error(args[1].id, format!("duplicate variable name: {}", names[0])));
        }
        args.drain(..2);
        Ok(Self { range: target.take().expect("macros are called on something"), names })
    }

    fn build(
        self,
        helper: Helper<'_, '_>,
        init: IdedExpr,
        condition: IdedExpr,
        step: IdedExpr,
        result: IdedExpr,
    ) -> IdedExpr {
        let [first, second] = self.names;
        helper.next_expr(Expr::Comprehension(Box::new(ComprehensionExpr {
            iter_range: self.range,
            iter_var: first,
            iter_var2: Some(second),
            accu_var: ACCUMULATOR.to_owned(),
            accu_init: init,
            loop_cond: condition,
            loop_step: step,
            result,
        })))
    }
}

/// Expands `cel.bind(name, value, result)` to a comprehension over an empty list whose accumulator is `name`.
fn bind(helper: Helper<'_, '_>, target: Target<'_>, args: Args<'_>) -> Expansion {
    if !target.as_ref().is_some_and(|target| matches!(&target.expr, Expr::Ident(name) if name == "cel")) {
        return Ok(None);
    }
    let variable = variable_name(helper, &args[0])?;
    let comprehension = ComprehensionExpr {
        iter_range: helper.next_expr(Expr::List(ListExpr::new(Vec::new()))),
        iter_var: "#unused".to_owned(),
        iter_var2: None,
        result: args.remove(2),
        accu_init: args.remove(1),
        loop_cond: constant(helper, LiteralValue::Boolean(false.into())),
        loop_step: ident(helper, &variable),
        accu_var: variable,
    };
    Ok(Some(helper.next_expr(Expr::Comprehension(Box::new(comprehension)))))
}

fn quantify(helper: Helper<'_, '_>, target: Target<'_>, args: Args<'_>, operator: &str) -> Expansion {
    let pairs = TwoVarComprehension::take(helper, target, args)?;
    let is_all = operator == operators::LOGICAL_AND;
    let init = constant(helper, LiteralValue::Boolean(is_all.into()));
    let accumulator = ident(helper, ACCUMULATOR);
    let continues =
        if is_all { accumulator } else { call(helper, operators::LOGICAL_NOT, vec![accumulator]) };
    let condition = call(helper, operators::NOT_STRICTLY_FALSE, vec![continues]);
    let accumulator = ident(helper, ACCUMULATOR);
    let step = call(helper, operator, vec![accumulator, args.remove(0)]);
    let result = ident(helper, ACCUMULATOR);
    Ok(Some(pairs.build(helper, init, condition, step, result)))
}

fn exists_one(helper: Helper<'_, '_>, target: Target<'_>, args: Args<'_>) -> Expansion {
    let pairs = TwoVarComprehension::take(helper, target, args)?;
    let init = constant(helper, LiteralValue::Int(0.into()));
    let condition = constant(helper, LiteralValue::Boolean(true.into()));
    let (accumulator, one) = (ident(helper, ACCUMULATOR), constant(helper, LiteralValue::Int(1.into())));
    let more = call(helper, operators::ADD, vec![accumulator, one]);
    let accumulator = ident(helper, ACCUMULATOR);
    let step = call(helper, operators::CONDITIONAL, vec![args.remove(0), more, accumulator]);
    let (accumulator, one) = (ident(helper, ACCUMULATOR), constant(helper, LiteralValue::Int(1.into())));
    let result = call(helper, operators::EQUALS, vec![accumulator, one]);
    Ok(Some(pairs.build(helper, init, condition, step, result)))
}

fn transform_list(helper: Helper<'_, '_>, target: Target<'_>, args: Args<'_>) -> Expansion {
    let pairs = TwoVarComprehension::take(helper, target, args)?;
    let new = args.pop().expect("a macro has its arguments");
    let init = helper.next_expr(Expr::List(ListExpr::new(Vec::new())));
    let new = helper.next_expr(Expr::List(ListExpr::new(vec![new])));
    let accumulator = ident(helper, ACCUMULATOR);
    let step = call(helper, operators::ADD, vec![accumulator, new]);
    Ok(Some(accumulate(helper, pairs, init, step, args.pop())))
}

fn transform_map(helper: Helper<'_, '_>, target: Target<'_>, args: Args<'_>, is_entry: bool) -> Expansion {
    let pairs = TwoVarComprehension::take(helper, target, args)?;
    let new = args.pop().expect("a macro has its arguments");
    let init = helper.next_expr(Expr::Map(MapExpr::default()));
    let mut inserted = vec![ident(helper, ACCUMULATOR)];
    if !is_entry {
        inserted.push(ident(helper, &pairs.names[0]));
    }
    inserted.push(new);
    let step = call(helper, "cel.@mapInsert", inserted);
    Ok(Some(accumulate(helper, pairs, init, step, args.pop())))
}

/// Builds a comprehension that accumulates `step`, for the items that pass the optional filter.
fn accumulate(
    helper: Helper<'_, '_>,
    pairs: TwoVarComprehension,
    init: IdedExpr,
    step: IdedExpr,
    filter: Option<IdedExpr>,
) -> IdedExpr {
    let condition = constant(helper, LiteralValue::Boolean(true.into()));
    let step = match filter {
        Some(filter) => {
            let accumulator = ident(helper, ACCUMULATOR);
            call(helper, operators::CONDITIONAL, vec![filter, step, accumulator])
        }
        None => step,
    };
    let result = ident(helper, ACCUMULATOR);
    pairs.build(helper, init, condition, step, result)
}

/// The keys and values of a map expression.
pub(super) fn entries(map: &MapExpr) -> impl Iterator<Item = &MapEntryExpr> {
    map.entries.iter().filter_map(|IdedEntryExpr { expr, .. }| match expr {
        EntryExpr::MapEntry(entry) => Some(entry),
        EntryExpr::StructField(_) => None,
    })
}

/// The dotted name that an expression spells, as `a.b.c`. `None` past 8 segments, more than any declared name has.
pub(super) fn qualified_name(mut part: &IdedExpr) -> Option<String> {
    const MAX_SEGMENTS: usize = 8;
    let mut segments = Vec::new();
    loop {
        match &part.expr {
            Expr::Ident(name) => {
                segments.push(name.trim_start_matches('.'));
                segments.reverse();
                return Some(segments.join("."));
            }
            Expr::Select(select) if !select.test && segments.len() < MAX_SEGMENTS => {
                segments.push(select.field.as_str());
                part = &select.operand;
            }
            _ => return None,
        }
    }
}
