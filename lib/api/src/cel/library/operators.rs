//! CEL's arithmetic, comparison and index operators.

use std::cmp::Ordering;

use super::{EvalResult, Function, no_overload};
use crate::cel::containers::List;
use crate::cel::value::Value;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("!_", |args| match args {
        [Value::Bool(value)] => Ok(Value::Bool(!*value)),
        _ => no_overload(),
    }),
    ("-_", |args| match args {
        [Value::Int(number)] => number.checked_neg().map(Value::Int).ok_or_else(overflow),
        [Value::Double(number)] => Ok(Value::Double(-*number)),
        _ => no_overload(),
    }),
    ("_==_", |args| Ok(Value::Bool(args[0].equals(&args[1])))),
    ("_!=_", |args| Ok(Value::Bool(!args[0].equals(&args[1])))),
    ("_<_", |args| compare(args, Ordering::is_lt)),
    ("_<=_", |args| compare(args, Ordering::is_le)),
    ("_>_", |args| compare(args, Ordering::is_gt)),
    ("_>=_", |args| compare(args, Ordering::is_ge)),
    ("_+_", add),
    ("_-_", subtract),
    ("_*_", |args| match args {
        [Value::Int(a), Value::Int(b)] => a.checked_mul(*b).map(Value::Int).ok_or_else(overflow),
        [Value::Uint(a), Value::Uint(b)] => a.checked_mul(*b).map(Value::Uint).ok_or_else(unsigned_overflow),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(*a * *b)),
        _ => no_overload(),
    }),
    ("_/_", |args| match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err("division by zero".to_owned())
        }
        [Value::Int(a), Value::Int(b)] => a.checked_div(*b).map(Value::Int).ok_or_else(overflow),
        [Value::Uint(a), Value::Uint(b)] => Ok(Value::Uint(*a / *b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(*a / *b)),
        _ => no_overload(),
    }),
    ("_%_", |args| match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err("modulus by zero".to_owned())
        }
        [Value::Int(a), Value::Int(b)] => a.checked_rem(*b).map(Value::Int).ok_or_else(overflow),
        [Value::Uint(a), Value::Uint(b)] => Ok(Value::Uint(*a % *b)),
        _ => no_overload(),
    }),
    ("_[_]", index),
    ("_[?_]", |args| match args[0] {
        Value::Optional(_) => index(args),
        _ => Ok(index(args).map_or(Value::Optional(None), Value::some)),
    }),
    ("@in", |args| match args {
        [item, Value::List(list)] => Ok(Value::Bool(list.iter().any(|it| it.equals(item)))),
        [key, Value::Map(map)] => Ok(Value::Bool(key.key().is_some_and(|key| map.get(&key).is_some()))),
        _ => no_overload(),
    }),
    ("size", |args| match args {
        [value @ (Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_))] => {
            Ok(Value::Int(value.size() as i64))
        }
        _ => no_overload(),
    }),
];

pub(super) fn overflow() -> String {
    "integer overflow".to_owned()
}

fn unsigned_overflow() -> String {
    "unsigned integer overflow".to_owned()
}

fn compare<'a>(args: &[Value<'a>], predicate: fn(Ordering) -> bool) -> EvalResult<'a> {
    match args[0].compare(&args[1]) {
        Some(order) => Ok(Value::Bool(predicate(order))),
        None if matches!(args, [Value::Double(_), _] | [_, Value::Double(_)]) => {
            Err("NaN values cannot be ordered".to_owned())
        }
        None => no_overload(),
    }
}

fn add<'a>(args: &mut [Value<'a>]) -> EvalResult<'a> {
    Ok(match args {
        [Value::Int(a), Value::Int(b)] => Value::Int(a.checked_add(*b).ok_or_else(overflow)?),
        [Value::Uint(a), Value::Uint(b)] => Value::Uint(a.checked_add(*b).ok_or_else(unsigned_overflow)?),
        [Value::Double(a), Value::Double(b)] => Value::Double(*a + *b),
        [Value::String(a), Value::String(b)] => Value::text(format!("{a}{b}")),
        [Value::Bytes(a), Value::Bytes(b)] => Value::Bytes([&**a, &**b].concat().into()),
        [Value::List(a), Value::List(b)] => {
            // Move the left list instead of copying it: comprehensions append one item at a time.
            let left = std::mem::replace(a, List::Own(Vec::new().into()));
            Value::List(left.concat(b))
        }
        [Value::Duration(a), Value::Duration(b)] => Value::Duration(a.checked_add(*b).ok_or_else(overflow)?),
        [Value::Timestamp(time), Value::Duration(length)]
        | [Value::Duration(length), Value::Timestamp(time)] => {
            Value::Timestamp(time.checked_add(*length).map_err(|_| "timestamp overflow".to_owned())?)
        }
        _ => return no_overload(),
    })
}

fn subtract<'a>(args: &mut [Value<'a>]) -> EvalResult<'a> {
    Ok(match args {
        [Value::Int(a), Value::Int(b)] => Value::Int(a.checked_sub(*b).ok_or_else(overflow)?),
        [Value::Uint(a), Value::Uint(b)] => Value::Uint(a.checked_sub(*b).ok_or_else(unsigned_overflow)?),
        [Value::Double(a), Value::Double(b)] => Value::Double(*a - *b),
        [Value::Duration(a), Value::Duration(b)] => Value::Duration(a.checked_sub(*b).ok_or_else(overflow)?),
        [Value::Timestamp(a), Value::Timestamp(b)] => Value::Duration(a.duration_since(*b)),
        [Value::Timestamp(time), Value::Duration(length)] => {
            Value::Timestamp(time.checked_sub(*length).map_err(|_| "timestamp overflow".to_owned())?)
        }
        _ => return no_overload(),
    })
}

/// Evaluates `list[index]` or `map[key]`.
fn index<'a>(args: &mut [Value<'a>]) -> EvalResult<'a> {
    match args {
        [Value::List(list), Value::Int(position)] => {
            let item = usize::try_from(*position).ok().and_then(|position| list.get(position));
            item.ok_or_else(|| format!("index out of bounds: {position}"))
        }
        [Value::Map(map), key] => {
            let found = key.key().and_then(|key| map.get(&key));
            found.ok_or_else(|| format!("no such key: {}", super::convert::to_string(key)))
        }
        [Value::Optional(value), at] => match value {
            Some(value) => {
                Ok(index(&mut [(**value).clone(), at.clone()]).map_or(Value::Optional(None), Value::some))
            }
            None => Ok(Value::Optional(None)),
        },
        _ => no_overload(),
    }
}
