//! Removes the fields that a manager applied last time, omits now, and shares with nobody (structured-merge-diff's
//! `prune`).

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::Value;

use super::field_set::FieldSet;
use super::managed_fields::Entry;
use super::merge::{merge, remove};
use super::versions::Versions;
use crate::schema::Type;

/// Prunes the `merged` object. `last` and `applied` are the manager's entries before and after it applies `config`.
pub(super) async fn prune(
    merged: Value,
    config: &Value,
    [last, applied]: [&Entry; 2],
    others: &[Entry],
    versions: Versions<'_>,
) -> Result<Value, String> {
    let converter = versions.converter;
    let last_version = versions.of(last);
    let keeps_version = last_version == applied.api_version;
    if keeps_version && last.fields.intersection(&applied.fields) == last.fields {
        return Ok(merged);
    }

    let mut owned = BTreeMap::<&str, FieldSet>::new();
    for entry in others.iter().chain([applied]) {
        owned.entry(versions.of(entry)).or_default().add(entry.fields.clone());
    }

    // Find the candidates in the version that they were applied in. A conversion webhook needs the metadata.
    let root = &versions.schema_of(last_version).root;
    let whole = match keeps_version {
        true => Cow::Borrowed(&merged),
        false => Cow::Owned(converter.convert(merged.clone(), last_version).await?),
    };
    let last = last.fields.with_named_fields(root);
    let mut owned_alike = owned.remove(last_version).unwrap_or_default();
    owned_alike.add(FieldSet::at("/metadata/name"));
    let kept = add_back(&whole, &remove(Cow::Borrowed(&whole), &last, root), &owned_alike, root);
    let mut dropped = missing(&whole, &kept, root).intersection(&last);

    // Spare those that have an owner in another version.
    if !dropped.is_empty() && !owned.is_empty() {
        let mut kept = remove(Cow::Borrowed(&whole), &dropped, root);
        for (version, owned) in &owned {
            let whole = converter.convert(merged.clone(), version).await?;
            let pruned = converter.convert(kept, version).await?;
            kept = add_back(&whole, &pruned, owned, &versions.schema_of(version).root);
        }
        let kept = converter.convert(kept, last_version).await?;
        dropped = missing(&whole, &kept, root).intersection(&dropped);
    }
    if dropped.is_empty() {
        return Ok(merged);
    }

    let pruned = remove(whole, &dropped, root);
    if keeps_version {
        return Ok(pruned);
    }
    // The last version may have no place for some of the applied fields.
    let pruned = converter.convert(pruned, &applied.api_version).await?;
    Ok(merge(Some(pruned), config, &versions.schema.root))
}

/// The fields of `whole` that `part` lacks.
fn missing(whole: &Value, part: &Value, root: &Type) -> FieldSet {
    let mut fields = FieldSet::of(whole, root).with_named_fields(root);
    fields.subtract(&FieldSet::of(part, root).with_named_fields(root));
    fields
}

/// The `pruned` object with the `owned` fields of `whole`.
fn add_back(whole: &Value, pruned: &Value, owned: &FieldSet, root: &Type) -> Value {
    let mut unowned = missing(whole, pruned, root);
    unowned.subtract(&owned.with_named_fields(root));
    remove(Cow::Borrowed(whole), &unowned, root)
}
