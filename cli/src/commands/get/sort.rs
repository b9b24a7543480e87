//! `--sort-by`: numbers and quantities by value, other texts by their bytes.

use anyhow::{Result, ensure};
use api::jsonpath::{Template, plain};
use api::quantity::Quantity;
use serde_json::Value;

/// Sorts items by a field of their objects. Those without it come first.
pub(super) fn by<T>(path: &str, items: Vec<T>, object: fn(&T) -> Value) -> Result<Vec<T>> {
    let template = Template::parse(path)?;
    let field = |item: &T| {
        let object = object(item);
        template.values(&object).ok()?.first().filter(|value| !value.is_null()).map(|value| plain(value))
    };
    let fields: Vec<_> = items.iter().map(field).collect();
    let braced = if path.starts_with('{') {
        path.to_owned()
    } else {
        format!("{{.{}}}", path.trim_start_matches('.'))
    };
    ensure!(
        fields.is_empty() || fields.iter().any(Option::is_some),
        "couldn't find any field with path {braced:?} in the list of objects"
    );
    let are_numbers = fields.iter().flatten().all(|text| Quantity::parse(text).is_ok());
    let key =
        |text: String| if are_numbers { (Quantity::parse(&text).ok(), String::new()) } else { (None, text) };
    let mut keyed: Vec<_> = fields.into_iter().map(|field| field.map(key)).zip(items).collect();
    keyed.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(keyed.into_iter().map(|(_, item)| item).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_sort_by_what_they_mean() {
        for sorted in [
            json!([null, -1, 2, 10]),
            json!(["900Mi", "1Gi", "2G"]),
            json!(["a", "web-10", "web-9", "web-x"]),
        ] {
            let items: Vec<_> = sorted.as_array().unwrap().iter().rev().cloned().collect();
            assert_eq!(json!(by(".f", items, |item| json!({"f": item})).unwrap()), sorted);
        }
        assert!(by("g", vec![1], |_| json!({})).unwrap_err().to_string().contains("\"{.g}\""));
    }
}
