//! Strategic merge patch (upstream's `strategicpatch`): merges a patch into an object, or into another patch.

use std::cell::Cell;
use std::collections::HashSet;

use serde_json::{Map, Value};

use super::positions::Positions;
use super::{PatchError, printed, type_name};
use crate::json::JsonExt;
use crate::limits::Size;
use crate::schema::{List, Shape, Type};

pub(super) const DIRECTIVE: &str = "$patch";
pub(super) const RETAIN_KEYS: &str = "$retainKeys";
pub(super) const DELETE_FROM: &str = "$deleteFromPrimitiveList/";
pub(super) const ORDER: &str = "$setElementOrder/";

/// The maximum number of passes over the object and the patch. Only a patch that repeats a merge key gets near it.
const MAX_PASSES: usize = 32;

type Object = Map<String, Value>;

/// Merges patches. With `combines` it merges two patches into one, keeping nulls and directives.
pub(super) struct Merger<'a> {
    combines: bool,
    /// The steps that are left for reading lists of the object.
    steps: Cell<usize>,
    /// The object, until its share is added to `steps`. The patch's share nearly always suffices.
    unmeasured: Cell<Option<&'a Value>>,
}

fn malformed<T>(what: &str) -> Result<T, PatchError> {
    Err(PatchError::Malformed(format!("invalid patch format of {what}")))
}

impl<'a> Merger<'a> {
    pub(super) fn for_patch(object: &'a Value, patch: &Value) -> Self {
        let steps = Cell::new(MAX_PASSES * Size::of(patch).steps());
        Self { combines: false, steps, unmeasured: Cell::new(Some(object)) }
    }

    pub(super) fn combining() -> Self {
        Self { combines: true, steps: Cell::new(usize::MAX), unmeasured: Cell::new(None) }
    }

    /// Counts one pass through a list of the object.
    fn charge_pass(&self, items: &[Value]) -> Result<(), PatchError> {
        let mut size = Size::default();
        items.iter().for_each(|item| size.add(item));
        if size.steps() > self.steps.get()
            && let Some(object) = self.unmeasured.take()
        {
            self.steps.set(self.steps.get() + MAX_PASSES * Size::of(object).steps());
        }
        let left = self.steps.get().checked_sub(size.steps()).ok_or_else(|| {
            PatchError::Unprocessable(format!(
                "the patch repeats a merge key too often, exceeding the limit of {MAX_PASSES} passes over the object"
            ))
        })?;
        self.steps.set(left);
        Ok(())
    }

    fn delete_from(&self, object: &mut Object, list: &str, removed: &Value) -> Result<(), PatchError> {
        let Some(removed) = removed.as_array() else { return malformed("primitive list") };
        if let Some(Value::Array(items)) = object.get_mut(list) {
            self.charge_pass(items)?;
            let removed = Positions::of(removed, None);
            items.retain(|item| !removed.contains(item));
        }
        Ok(())
    }

    pub(super) fn merge(
        &self,
        object: &mut Object,
        mut patch: Object,
        kind: &Type,
    ) -> Result<(), PatchError> {
        if let Some(directive) = patch.get(DIRECTIVE) {
            match directive.as_str() {
                Some("replace") => {
                    patch.remove(DIRECTIVE);
                    *object = patch;
                }
                Some("delete") => object.clear(),
                _ => {
                    let (directive, map) = (printed(directive), printed(&patch.into()));
                    return Err(PatchError::Failed(format!("unknown patch type: {directive} in map: {map}")));
                }
            }
            return Ok(());
        }
        self.retain_keys(object, &mut patch)?;
        self.order_lists(object, &mut patch, kind)?;
        for (key, value) in patch {
            match key.strip_prefix(DELETE_FROM) {
                Some(_) if self.combines => drop(object.insert(key, value)),
                Some(list) => self.delete_from(object, list, &value)?,
                None => self.merge_field(object, key, value, kind)?,
            }
        }
        Ok(())
    }

    fn merge_field(
        &self,
        object: &mut Object,
        key: String,
        mut value: Value,
        kind: &Type,
    ) -> Result<(), PatchError> {
        if value.is_null() && !self.combines {
            object.remove(&key);
            return Ok(());
        }
        let member = || member(kind, &key);
        match (object.get_mut(&key), value) {
            (Some(Value::Object(old)), Value::Object(patch)) if is_replaced(kind, &key) => {
                *old = patch;
                return Ok(());
            }
            (Some(Value::Object(old)), Value::Object(patch)) => return self.merge(old, patch, member()?),
            (Some(Value::Array(old)), Value::Array(patch)) => {
                *old = match &member()?.shape {
                    Shape::List(list) if list.merge => self.merge_list(std::mem::take(old), patch, list)?,
                    _ => patch,
                };
                return Ok(());
            }
            (_, new) => value = new,
        }
        if !self.combines {
            discard_nulls(&mut value);
        }
        match without_directives(value) {
            Some(value) => drop(object.insert(key, value)),
            None => drop(object.remove(&key)),
        }
        Ok(())
    }

    /// Applies `$retainKeys`, which lists the only fields to keep.
    fn retain_keys(&self, object: &mut Object, patch: &mut Object) -> Result<(), PatchError> {
        let Some(keys) = patch.remove(RETAIN_KEYS) else { return Ok(()) };
        if self.combines {
            object.insert(RETAIN_KEYS.to_owned(), keys);
            return Ok(());
        }
        let Value::Array(keys) = keys else { return malformed("retainKeys") };
        let keys: HashSet<_> = keys.iter().filter_map(Value::as_str).collect();
        let is_kept = |name: &str| keys.contains(name);
        let is_field = |name: &str| !name.starts_with(DELETE_FROM) && !name.starts_with(ORDER);
        if patch.iter().any(|(name, value)| !value.is_null() && is_field(name) && !is_kept(name)) {
            return malformed("retainKeys");
        }
        object.retain(|name, _| is_kept(name));
        Ok(())
    }

    /// Applies `$setElementOrder/list`, which gives the order of the merged list.
    fn order_lists(&self, object: &mut Object, patch: &mut Object, kind: &Type) -> Result<(), PatchError> {
        let ordered: Vec<_> = patch.keys().filter(|key| key.starts_with(ORDER)).cloned().collect();
        for key in ordered {
            let order = match patch.remove(&key).unwrap_or_default() {
                Value::Array(order) => order,
                other => return Err(list_type_error(&other)),
            };
            if self.combines {
                object.insert(key.clone(), order.clone().into());
            }
            let name = &key[ORDER.len()..];
            let Type { shape: Shape::List(list), .. } = member(kind, name)? else {
                return malformed("setElementOrder list");
            };
            let changes = match patch.remove(name) {
                Some(Value::Array(changes)) => Some(changes),
                Some(other) => return Err(list_type_error(&other)),
                None => None,
            };
            let old = match object.remove(name) {
                Some(Value::Array(old)) => Some(old),
                Some(other) => return Err(list_type_error(&other)),
                None => None,
            };
            check_order(changes.as_deref().unwrap_or_default(), &order, list.merge_key)?;
            self.charge_pass(old.as_deref().unwrap_or_default())?;
            let server = Positions::of(old.as_deref().unwrap_or_default(), list.merge_key);
            let order = Positions::of(&order, list.merge_key);
            let merged = match (old, changes) {
                (None, None) => continue,
                (Some(old), None) => old,
                (None, Some(changes)) => changes.into_iter().filter_map(without_directives).collect(),
                (Some(old), Some(changes)) if list.merge => self.merge_list(old, changes, list)?,
                (Some(_), Some(changes)) => changes,
            };
            object.insert(name.to_owned(), sort_merged(merged, &order, &server, list.merge_key)?.into());
        }
        Ok(())
    }

    fn merge_list(
        &self,
        mut old: Vec<Value>,
        patch: Vec<Value>,
        list: &List,
    ) -> Result<Vec<Value>, PatchError> {
        let Some(first) = old.first().or(patch.first()) else { return Ok(old) };
        if old.iter().chain(&patch).any(|item| type_name(item) != type_name(first)) {
            let lists = printed(&Value::from(vec![Value::from(old), Value::from(patch)]));
            return Err(PatchError::Failed(format!("list element types are not identical: {lists}")));
        }
        if first.is_array() {
            return Err(PatchError::Unprocessable("lists of lists are not supported".to_owned()));
        }
        self.charge_pass(&old)?;
        let merge_key = list.merge_key.filter(|_| first.is_object());
        let server = Positions::of(&old, merge_key);
        let Some(merge_key) = merge_key else {
            let order = Positions::of(&patch, None);
            let is_new =
                |(at, item): &(usize, Value)| order.find(item) == Some(*at) && !server.contains(item);
            old.extend(patch.into_iter().enumerate().filter(is_new).map(|(_, item)| item));
            return sort_merged(old, &order, &server, None);
        };
        let (mut changes, mut deleted) = (Vec::new(), Positions::of(&[], Some(merge_key)));
        let mut replaces = false;
        for item in patch {
            match item.get(DIRECTIVE).map(|directive| directive.str()) {
                None => changes.push(item),
                Some("delete") => {
                    key_of(&item, merge_key)?;
                    deleted.add(&item, 0);
                }
                Some("replace") => replaces = true,
                Some("merge") => {
                    return Err(PatchError::Failed(
                        "merging lists cannot yet be specified in the patch".to_owned(),
                    ));
                }
                Some(other) => {
                    return Err(PatchError::Failed(format!(
                        "unknown patch type: {other} in map: {}",
                        printed(&item)
                    )));
                }
            }
        }
        if replaces {
            changes.iter().try_for_each(|item| key_of(item, merge_key).map(drop))?;
            return Ok(changes);
        }
        old.retain(|item| !deleted.contains(item));
        let order = Positions::of(&changes, Some(merge_key));
        let mut present = Positions::of(&old, Some(merge_key));
        for item in changes {
            key_of(&item, merge_key)?;
            match (present.find(&item).map(|at| &mut old[at]), item) {
                (Some(Value::Object(old)), Value::Object(item)) => self.merge(old, item, &list.item)?,
                (_, item) => {
                    present.add(&item, old.len());
                    old.push(item);
                }
            }
        }
        sort_merged(old, &order, &server, Some(merge_key))
    }
}

fn member<'t>(kind: &'t Type, name: &str) -> Result<&'t Type, PatchError> {
    kind.member(name).ok_or_else(|| {
        let kind = kind.spelling.rsplit('.').next().unwrap_or_default();
        PatchError::Failed(format!("unable to find api field in struct {kind} for the json field {name:?}"))
    })
}

fn is_replaced(kind: &Type, key: &str) -> bool {
    matches!(&kind.shape, Shape::Struct(fields) if fields.get().field(key).is_some_and(|field| field.replaced))
}

fn list_type_error(found: &Value) -> PatchError {
    let found = match found {
        Value::Object(_) => "map[string]interface {}",
        Value::Number(_) => "int64",
        other => type_name(other),
    };
    PatchError::Failed(format!("expected a []interface {{}}, but received a {found}"))
}

fn key_of<'a>(item: &'a Value, merge_key: &str) -> Result<&'a Value, PatchError> {
    item.get(merge_key).ok_or_else(|| {
        PatchError::Failed(format!("map: {} does not contain declared merge key: {merge_key}", printed(item)))
    })
}

/// The index in `order` of the item with the same merge key, or of the same scalar.
fn position_in(order: &[Value], item: &Value, merge_key: Option<&str>) -> Option<usize> {
    order.iter().position(|other| match merge_key {
        Some(key) => other.get(key) == item.get(key),
        None => other == item,
    })
}

/// Checks that the patch's items appear in the order of `$setElementOrder`.
fn check_order(changes: &[Value], order: &[Value], merge_key: Option<&str>) -> Result<(), PatchError> {
    if changes.is_empty() || order.is_empty() {
        return Ok(());
    }
    let mut rest = order;
    for item in changes.iter().filter(|item| item.get(DIRECTIVE).is_none()) {
        match position_in(rest, item, merge_key) {
            Some(at) => rest = &rest[at + 1..],
            None => {
                let (changes, order) = (printed(&changes.into()), printed(&order.into()));
                return Err(PatchError::Failed(format!(
                    "The order in patch list:\n{changes}\n doesn't match $setElementOrder list:\n{order}\n"
                )));
            }
        }
    }
    Ok(())
}

/// Orders a merged list: the patch's items in its order, the others in the server's. When the two are interleaved, a
/// server-only item goes first only if the server had it first.
fn sort_merged(
    items: Vec<Value>,
    order: &Positions<'_>,
    server: &Positions<'_>,
    merge_key: Option<&str>,
) -> Result<Vec<Value>, PatchError> {
    if let Some(key) = merge_key {
        items.iter().try_for_each(|item| key_of(item, key).map(drop))?;
    }
    let (mut named, mut others): (Vec<_>, Vec<_>) = items.into_iter().partition(|item| order.contains(item));
    // Deletions in a combined patch stay last.
    named.sort_by_cached_key(|item| (item.get(DIRECTIVE).is_some(), order.find(item)));
    others.sort_by_cached_key(|item| (item.get(DIRECTIVE).is_some(), server.find(item)));
    let mut arranged = Vec::with_capacity(named.len() + others.len());
    let mut named = named.into_iter().map(|item| (server.find(&item), item)).peekable();
    for other in others {
        let other_index = server.find(&other);
        let is_later =
            |index: Option<usize>| other_index.zip(index).is_some_and(|(other, item)| other < item);
        while let Some((_, item)) = named.next_if(|(index, _)| !is_later(*index)) {
            arranged.push(item);
        }
        arranged.push(other);
    }
    arranged.extend(named.map(|(_, item)| item));
    Ok(arranged)
}

pub(super) fn discard_nulls(value: &mut Value) {
    match value {
        Value::Object(entries) => {
            entries.retain(|_, value| !value.is_null());
            entries.values_mut().for_each(discard_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(discard_nulls),
        _ => {}
    }
}

/// Removes every object that has a `$patch` directive.
fn without_directives(mut value: Value) -> Option<Value> {
    fn retain(value: &mut Value) -> bool {
        match value {
            Value::Object(entries) if entries.contains_key(DIRECTIVE) => return false,
            Value::Object(entries) => entries.retain(|_, value| retain(value)),
            Value::Array(items) => items.retain_mut(retain),
            _ => {}
        }
        true
    }
    retain(&mut value).then_some(value)
}
