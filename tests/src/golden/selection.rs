//! Paths into a response body: `a.b`, `a["f:b"]`, `items[0].a`, `items[*].a`. Keys contain no dots.

use serde_json::Value;

/// What the path leads to; with `[*]`, a list of all that it leads to.
pub(super) fn select(value: &Value, path: &str) -> Option<Value> {
    if let Some((list, rest)) = path.split_once("[*]") {
        let list = select(value, list).unwrap_or_default();
        return Some(list.as_array().into_iter().flatten().filter_map(|item| select(item, rest)).collect());
    }
    let mut keys = path.split(['.', '[', ']', '"']).filter(|key| !key.is_empty());
    keys.try_fold(value, |value, key| value.get(key).or_else(|| value.get(key.parse::<usize>().ok()?)))
        .cloned()
}
