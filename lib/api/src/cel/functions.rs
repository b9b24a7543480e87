//! The declarations of the CEL library's overloads, parsed from `functions.txt`.
//!
//! A line is an overload: name, types of the arguments, type of the result, and what it costs if that is
//! not one. A leading dot marks functions that are called on their first argument. `A` and `B` stand for any
//! type; `NUMBER`, `COMPARABLE` and `SUMMABLE` for each of some types in turn. A last word `since=RELEASE` names the
//! first release that has the overload.

use std::collections::HashMap;

use release::Release;

use super::types::{Open, Type};
use crate::releases::{PerRelease, is_in};

static TEXT: &str = include_str!("functions.txt");

/// One signature of a function.
#[derive(Debug)]
pub(super) struct Overload {
    /// Whether the first argument is the receiver, as in `a.f(b)`.
    pub(super) is_member: bool,
    pub(super) arguments: Vec<Type>,
    pub(super) result: Type,
    /// The name of the cost formula in `cost.rs`; empty for a constant cost of one.
    pub(super) cost: &'static str,
}

/// Looks up a function's overloads by name.
pub(super) fn find(name: &str) -> Option<(&'static str, &'static [Overload])> {
    static ALL: PerRelease<HashMap<&'static str, Vec<Overload>>> = PerRelease::new(|release| {
        let mut all: HashMap<_, Vec<_>> = HashMap::new();
        for line in TEXT.lines().filter(|line| is_in(release, line)) {
            let (name, overloads) = parse_line(line.split(" since=").next().unwrap_or(line));
            all.entry(name).or_default().extend(overloads);
        }
        all
    });
    ALL.get(Release::served()).get_key_value(name).map(|(name, overloads)| (*name, overloads.as_slice()))
}

fn parse_line(line: &'static str) -> (&'static str, Vec<Overload>) {
    let is_member = line.starts_with('.');
    let line = line.trim_start_matches('.');
    let open = line.find('(').expect("an overload has arguments");
    // Find the parenthesis that closes the argument list.
    let mut depth = 0;
    let close = line[open..].find(|ch| {
        depth += i32::from(ch == '(') - i32::from(ch == ')');
        depth == 0
    });
    let close = open + close.expect("the arguments end");
    let (arguments, rest) = (&line[open + 1..close], line[close + 1..].trim());
    // A type contains spaces only after commas.
    let end = rest.match_indices(' ').map(|(at, _)| at).find(|&at| !rest[..at].ends_with(','));
    let (result, cost) = rest.split_at(end.unwrap_or(rest.len()));
    let overload = |choice: &[&'static str]| {
        let mut index = 0;
        let arguments = split_types(arguments).map(|text| parse_type(text, choice, &mut index)).collect();
        Overload { is_member, arguments, result: parse_type(result, choice, &mut 0), cost: cost.trim() }
    };
    let overloads = match () {
        () if line.contains("NUMBER") => {
            const NUMBERS: [&str; 3] = ["int", "uint", "double"];
            NUMBERS.iter().flat_map(|one| NUMBERS.map(|other| overload(&[one, other]))).collect()
        }
        () if line.contains("COMPARABLE") => {
            ["int", "uint", "double", "bool", "duration", "timestamp", "string", "bytes"]
                .map(|kind| overload(&[kind]))
                .into()
        }
        () if line.contains("SUMMABLE") => {
            ["int", "uint", "double", "duration"].map(|kind| overload(&[kind])).into()
        }
        () => vec![overload(&[])],
    };
    (&line[..open], overloads)
}

/// Splits a list of types at its top-level commas.
fn split_types(text: &'static str) -> impl Iterator<Item = &'static str> {
    let mut depth = 0;
    text.split(move |ch| {
        depth += i32::from(ch == '(') - i32::from(ch == ')');
        ch == ',' && depth == 0
    })
    .map(str::trim)
    .filter(|part| !part.is_empty())
}

/// Parses a type. Each upper-case placeholder takes the next entry of `choice`; the last entry repeats.
fn parse_type(text: &'static str, choice: &[&'static str], index: &mut usize) -> Type {
    if let Some((name, inner)) = text.split_once('(') {
        let inner = inner.strip_suffix(')').expect("brackets are closed");
        return Type::Of(name, split_types(inner).map(|text| parse_type(text, choice, index)).collect());
    }
    match text {
        "A" | "B" => Type::Open(Open::Parameter(if text == "A" { 'A' } else { 'B' })),
        "dyn" => Type::Dyn,
        "NUMBER" | "COMPARABLE" | "SUMMABLE" => {
            *index += 1;
            Type::Simple(choice[(*index - 1).min(choice.len() - 1)])
        }
        _ => Type::Simple(text),
    }
}
