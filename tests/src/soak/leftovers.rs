//! Compares the inventories of a cluster before and after the churn.

use anyhow::{Context, Result};
use serde_json::Value;

/// The items of `after` that `before` lacks, or has fewer times.
pub fn added(before: &[String], mut after: Vec<String>) -> Vec<String> {
    for item in before {
        if let Some(index) = after.iter().position(|other| other == item) {
            after.remove(index);
        }
    }
    after
}

/// Splits the output of `nft --json list ruleset` into tables, chains, rules, sets and single elements, without their
/// handles and counters.
pub fn nftables(ruleset: &str) -> Result<Vec<String>> {
    let mut ruleset: Value = serde_json::from_str(ruleset).context("nft printed no JSON")?;
    remove_volatile_fields(&mut ruleset);
    let entries = ruleset["nftables"].as_array_mut().context("nft printed no ruleset")?;
    let mut items = Vec::new();
    for (kind, object) in entries.iter_mut().filter_map(Value::as_object_mut).flatten() {
        let elements = object.as_object_mut().and_then(|fields| fields.remove("elem")).unwrap_or_default();
        for element in elements.as_array().into_iter().flatten() {
            items.push(format!("element {} {} {element}", object["table"], object["name"]));
        }
        items.push(format!("{kind} {object}"));
    }
    Ok(items)
}

fn remove_volatile_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !["handle", "packets", "bytes", "expires"].contains(&name.as_str()));
            fields.values_mut().for_each(remove_volatile_fields);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_volatile_fields),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_item_and_a_second_copy_are_leftovers() {
        let before = ["mount /run", "link eth0"].map(String::from);
        let after = ["link eth0", "mount /run", "mount /run", "link veth1"].map(String::from);
        assert_eq!(added(&before, after.into()), ["mount /run", "link veth1"]);
    }

    #[test]
    fn a_stale_element_is_a_leftover_but_a_rewritten_table_is_not() {
        let ruleset = |number: u32, elements: &[u16]| {
            let set = json!({"table": "t", "name": "ports", "handle": number, "elem": elements});
            let rule = json!({"handle": number, "expr": [{"counter": {"packets": number, "bytes": number}}]});
            nftables(&json!({"nftables": [{"set": set}, {"rule": rule}]}).to_string()).unwrap()
        };
        assert_eq!(added(&ruleset(1, &[53, 443]), ruleset(2, &[443, 80, 53])), [r#"element "t" "ports" 80"#]);
        assert!(nftables("{}").is_err());
    }
}
