//! The CEL list and set functions.

use std::cmp::Ordering;

use jiff::SignedDuration;

use super::{EvalResult, Function, no_overload, operators, strings};
use crate::cel::containers::{List, Map};
use crate::cel::value::{Entries, Value};

/// The maximum length of the result of `lists.range`.
const MAX_RANGE_LENGTH: i64 = 1_000_000;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("isSorted", |args| {
        let [Value::List(list)] = args else { return no_overload() };
        let mut pairs = list.iter().zip(list.iter().skip(1));
        Ok(Value::Bool(pairs.all(|(one, next)| one.compare(&next).is_some_and(Ordering::is_le))))
    }),
    ("min", |args| min_or_max(args, "min", Ordering::is_lt)),
    ("max", |args| min_or_max(args, "max", Ordering::is_gt)),
    ("sum", |args| {
        let [Value::List(list)] = args else { return no_overload() };
        let Some(first) = list.get(0) else { return Ok(Value::Int(0)) };
        let zero = match first {
            Value::Uint(_) => Value::Uint(0),
            Value::Double(_) => Value::Double(0.0),
            Value::Duration(_) => Value::Duration(SignedDuration::ZERO),
            _ => Value::Int(0),
        };
        let plus =
            operators::FUNCTIONS.iter().find(|(name, _)| *name == "_+_").expect("numbers can be added").1;
        list.iter().try_fold(zero, |sum, item| plus(&mut [sum, item]))
    }),
    ("includes", |args| match args {
        [Value::List(list), item] => Ok(Value::Bool(contains(list, item))),
        [single, item] => Ok(Value::Bool(single.equals(item))),
        _ => no_overload(),
    }),
    ("indexOf", |args| index_of(args, false)),
    ("lastIndexOf", |args| index_of(args, true)),
    ("reverse", |args| match args {
        [Value::List(list)] => Ok(Value::list(list.iter().rev().collect())),
        _ => no_overload(),
    }),
    ("distinct", |args| {
        let [Value::List(list)] = args else { return no_overload() };
        let mut seen: Vec<Value<'_>> = Vec::new();
        for item in list.iter() {
            if !seen.iter().any(|known| known.equals(&item)) {
                seen.push(item);
            }
        }
        Ok(Value::list(seen))
    }),
    ("slice", |args| {
        let [Value::List(list), Value::Int(start), Value::Int(end)] = args else { return no_overload() };
        let (start, end, length) = (*start, *end, list.len() as i64);
        let msg = match () {
            () if start < 0 || end < 0 => "negative indexes not supported".to_owned(),
            () if start > end => "start index must be less than or equal to end index".to_owned(),
            () if end > length => format!("list is length {length}"),
            () => {
                return Ok(Value::list(
                    list.iter().skip(start as usize).take((end - start) as usize).collect(),
                ));
            }
        };
        Err(format!("cannot slice({start}, {end}), {msg}"))
    }),
    ("flatten", |args| match args {
        [Value::List(list)] => Ok(Value::list(flatten(list, 1))),
        [Value::List(_), Value::Int(depth)] if *depth < 0 => Err("level must be non-negative".to_owned()),
        [Value::List(list), Value::Int(depth)] => Ok(Value::list(flatten(list, *depth))),
        _ => no_overload(),
    }),
    ("lists.range", |args| match args {
        [Value::Int(end)] if *end > MAX_RANGE_LENGTH => {
            Err(format!("list is longer than {MAX_RANGE_LENGTH}"))
        }
        [Value::Int(end)] => Ok(Value::list((0..*end).map(Value::Int).collect())),
        _ => no_overload(),
    }),
    ("sort", |args| match args {
        [Value::List(list)] => sort(list, list),
        _ => no_overload(),
    }),
    ("@sortByAssociatedKeys", |args| match args {
        [Value::List(list), Value::List(keys)] => sort(list, keys),
        _ => no_overload(),
    }),
    ("sets.contains", |args| compare_sets(args, |own, other| other.iter().all(|item| contains(own, &item)))),
    ("sets.intersects", |args| {
        compare_sets(args, |own, other| other.iter().any(|item| contains(own, &item)))
    }),
    ("sets.equivalent", |args| {
        compare_sets(args, |own, other| {
            other.iter().all(|item| contains(own, &item)) && own.iter().all(|item| contains(other, &item))
        })
    }),
    ("cel.@mapInsert", insert),
];

fn contains<'a>(list: &List<'a>, item: &Value<'a>) -> bool {
    list.iter().any(|it| it.equals(item))
}

fn compare_sets<'a>(args: &[Value<'a>], predicate: fn(&List<'a>, &List<'a>) -> bool) -> EvalResult<'a> {
    match args {
        [Value::List(one), Value::List(other)] => Ok(Value::Bool(predicate(one, other))),
        _ => no_overload(),
    }
}

fn min_or_max<'a>(args: &[Value<'a>], name: &str, is_better: fn(Ordering) -> bool) -> EvalResult<'a> {
    let [Value::List(list)] = args else { return no_overload() };
    let mut best: Option<Value<'a>> = None;
    for item in list.iter() {
        let order = best.as_ref().map(|best| item.compare(best).ok_or("no such overload"));
        if order.transpose()?.is_none_or(is_better) {
            best = Some(item);
        }
    }
    best.ok_or_else(|| format!("{name} called on empty list"))
}

fn index_of<'a>(args: &[Value<'a>], is_last: bool) -> EvalResult<'a> {
    let index = match args {
        [Value::String(text), Value::String(part)] => strings::find(text, part, None, is_last)?,
        [Value::String(text), Value::String(part), Value::Int(from)] => {
            strings::find(text, part, Some(*from), is_last)?
        }
        [Value::List(list), item] => {
            let mut indices = list.iter().enumerate().filter(|(_, it)| it.equals(item)).map(|(at, _)| at);
            let found = if is_last { indices.last() } else { indices.next() };
            found.map_or(-1, |at| at as i64)
        }
        _ => return no_overload(),
    };
    Ok(Value::Int(index))
}

fn flatten<'a>(list: &List<'a>, depth: i64) -> Vec<Value<'a>> {
    let mut flat = Vec::new();
    for item in list.iter() {
        match item {
            Value::List(inner) if depth > 0 => flat.extend(flatten(&inner, depth - 1)),
            other => flat.push(other),
        }
    }
    flat
}

fn sort<'a>(list: &List<'a>, keys: &List<'a>) -> EvalResult<'a> {
    let keys: Vec<_> = keys.iter().collect();
    if keys.len() != list.len() {
        return Err(
            "@sortByAssociatedKeys() expected a list of the same size as the associated keys list".to_owned()
        );
    }
    if let Some(first) = keys.first() {
        // NaN has no order, and sorting may panic without one.
        if first.compare(first).is_none()
            || keys.iter().any(|key| matches!(key, Value::Double(it) if it.is_nan()))
        {
            return Err("list elements must be comparable".to_owned());
        }
        if keys.iter().any(|key| key.type_name() != first.type_name()) {
            return Err("list elements must have the same type".to_owned());
        }
    }
    let mut indices: Vec<_> = (0..keys.len()).collect();
    indices.sort_by(|one, other| keys[*one].compare(&keys[*other]).unwrap_or(Ordering::Equal));
    Ok(Value::list(indices.into_iter().filter_map(|at| list.get(at)).collect()))
}

/// Inserts entries into the accumulator of `transformMap` or `transformMapEntry`.
fn insert<'a>(args: &mut [Value<'a>]) -> EvalResult<'a> {
    let new: Vec<_> = match args {
        [_, Value::Map(new)] => new.iter().collect(),
        [_, key, value] => vec![(key.key().ok_or("unsupported key type")?, value.clone())],
        _ => return no_overload(),
    };
    let Value::Map(map) = &mut args[0] else { return no_overload() };
    let mut entries = match std::mem::replace(map, Map::owned(Entries::new())) {
        Map::Own(entries) => entries,
        other => std::sync::Arc::new(other.iter().collect()),
    };
    let map = std::sync::Arc::make_mut(&mut entries);
    for (key, value) in new {
        if map.contains_key(&key) {
            let key = super::convert::to_string(&key.value());
            return Err(format!("insert failed: key {key} already exists"));
        }
        map.insert(key, value);
    }
    Ok(Value::Map(Map::Own(entries)))
}
