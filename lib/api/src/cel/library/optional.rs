//! CEL's optional types.

use std::sync::Arc;

use super::{EvalResult, Function, no_overload};
use crate::cel::value::Value;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("optional.none", |_| Ok(Value::Optional(None))),
    ("optional.of", |args| Ok(Value::some(args[0].clone()))),
    ("optional.ofNonZeroValue", |args| {
        let is_zero = match &args[0] {
            Value::Null | Value::Bool(false) | Value::Int(0) | Value::Uint(0) | Value::Optional(None) => true,
            Value::Double(number) => *number == 0.0,
            Value::Duration(length) => length.is_zero(),
            value @ (Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_)) => {
                value.size() == 0
            }
            _ => false,
        };
        Ok(if is_zero { Value::Optional(None) } else { Value::some(args[0].clone()) })
    }),
    ("hasValue", |args| match args {
        [Value::Optional(value)] => Ok(Value::Bool(value.is_some())),
        _ => no_overload(),
    }),
    ("value", |args| match args {
        [Value::Optional(Some(value))] => Ok((**value).clone()),
        [Value::Optional(None)] => Err("optional.none() dereference".to_owned()),
        _ => no_overload(),
    }),
    ("or", |args| match args {
        [Value::Optional(None), other] => Ok(other.clone()),
        [value @ Value::Optional(_), _] => Ok(value.clone()),
        _ => no_overload(),
    }),
    ("orValue", |args| match args {
        [Value::Optional(None), other] => Ok(other.clone()),
        [Value::Optional(Some(value)), _] => Ok((**value).clone()),
        _ => no_overload(),
    }),
    ("first", |args| match args {
        [Value::List(list)] => Ok(Value::Optional(list.get(0).map(Arc::new))),
        _ => no_overload(),
    }),
    ("last", |args| match args {
        [Value::List(list)] => Ok(Value::Optional(list.iter().next_back().map(Arc::new))),
        _ => no_overload(),
    }),
    ("optional.unwrap", unwrap),
    ("unwrapOpt", unwrap),
];

fn unwrap<'a>(args: &mut [Value<'a>]) -> EvalResult<'a> {
    let [Value::List(list)] = args else { return no_overload() };
    let present = list.iter().filter_map(|item| match item {
        Value::Optional(value) => value.map(|value| (*value).clone()),
        other => Some(other),
    });
    Ok(Value::list(present.collect()))
}
