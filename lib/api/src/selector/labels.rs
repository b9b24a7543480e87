//! Label selectors, as `app in (a,b),!beta`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value;

use super::SelectorError;
use super::index::Index;
use crate::formats::{label_value, qualified_name};
use crate::limits::clipped;

/// A selector with more requirements and values than this gets an index.
const MAX_UNINDEXED: usize = 32;
/// The maximum number of errors reported for one requirement.
const MAX_ERRORS: usize = 16;

/// A parsed label selector, as `app in (a,b),!beta`. The default selects everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels(Vec<Requirement>, Option<Box<Index>>);

/// One requirement of a label selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The label's key.
    pub key: String,
    /// How the label relates to the values.
    pub operator: Operator,
    /// The values: none for the existence operators, one for comparisons.
    pub values: Vec<String>,
}

/// How a label relates to the values of a requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// The label is present with one of the values.
    In,
    /// The label is absent, or has none of the values.
    NotIn,
    /// The label is present.
    Exists,
    /// The label is absent.
    DoesNotExist,
    /// The label is a greater integer.
    Greater,
    /// The label is a lesser integer.
    Less,
}

impl Labels {
    /// Parses the text form.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let mut parser = Parser { tokens: tokenize(text), at: 0 };
        Ok(Self::new(parser.selector().map_err(SelectorError)?))
    }

    /// Converts a `LabelSelector` object (upstream's `LabelSelectorAsSelector`).
    pub fn from_object(selector: &LabelSelector) -> Result<Self, SelectorError> {
        let mut requirements = Vec::new();
        for (key, value) in selector.match_labels.iter().flatten() {
            requirements.push(Requirement::new(key.clone(), Operator::In, vec![value.clone()], true)?);
        }
        for expression in selector.match_expressions.iter().flatten() {
            let operator = match expression.operator.as_str() {
                "In" => Operator::In,
                "NotIn" => Operator::NotIn,
                "Exists" => Operator::Exists,
                "DoesNotExist" => Operator::DoesNotExist,
                other => {
                    return Err(SelectorError(format!("{other:?} is not a valid label selector operator")));
                }
            };
            let values = expression.values.clone().unwrap_or_default();
            requirements.push(Requirement::new(expression.key.clone(), operator, values, false)?);
        }
        Ok(Self::new(requirements))
    }

    fn new(mut requirements: Vec<Requirement>) -> Self {
        requirements.sort_by(|a, b| a.key.cmp(&b.key));
        let length: usize = requirements.iter().map(|requirement| 1 + requirement.values.len()).sum();
        let index = (length > MAX_UNINDEXED).then(|| Box::new(Index::new(&requirements)));
        Self(requirements, index)
    }

    /// Whether it selects everything.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The requirements, sorted by key.
    pub fn requirements(&self) -> &[Requirement] {
        &self.0
    }

    /// Whether the selector matches these labels.
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        let all = labels.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        self.selects(labels.len(), all, |key| labels.get(key).map(String::as_str))
    }

    /// Whether the selector matches an object's `metadata.labels`.
    pub fn matches_object(&self, object: &Value) -> bool {
        let labels = object.get("metadata").and_then(|metadata| metadata.get("labels"));
        let labels = labels.and_then(Value::as_object);
        let all =
            labels.into_iter().flatten().filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)));
        self.selects(labels.map_or(0, |labels| labels.len()), all, |key| labels?.get(key)?.as_str())
    }

    /// Iterates over the selector or over the object's `count` labels, whichever is shorter.
    fn selects<'a>(
        &'a self,
        count: usize,
        all: impl Iterator<Item = (&'a str, &'a str)>,
        label: impl Fn(&str) -> Option<&'a str>,
    ) -> bool {
        match &self.1 {
            Some(index) if count <= index.keys() => index.matches(all),
            Some(index) => index.matches_by(label),
            None => self.0.iter().all(|requirement| requirement.matches(label(&requirement.key))),
        }
    }
}

/// The text form, as `app=x,tier in (a,b),!beta`.
impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(Requirement::text).collect::<Vec<_>>().join(","))
    }
}

impl Requirement {
    fn text(&self) -> String {
        let (key, values) = (&self.key, self.values.join(","));
        match self.operator {
            Operator::In if self.values.len() == 1 => format!("{key}={values}"),
            Operator::In => format!("{key} in ({values})"),
            Operator::NotIn if self.values.len() == 1 => format!("{key}!={values}"),
            Operator::NotIn => format!("{key} notin ({values})"),
            Operator::Exists => key.clone(),
            Operator::DoesNotExist => format!("!{key}"),
            Operator::Greater => format!("{key}>{values}"),
            Operator::Less => format!("{key}<{values}"),
        }
    }

    fn new(key: String, operator: Operator, values: Vec<String>, exact: bool) -> Result<Self, SelectorError> {
        let mut errors = Vec::new();
        let key_errors = qualified_name(&key);
        if !key_errors.is_empty() {
            errors.push(format!("key: Invalid value: {key:?}: {}", key_errors.join("; ")));
        }
        match operator {
            Operator::In | Operator::NotIn if values.is_empty() && !exact => {
                errors.push(
                    "values: Invalid value: null: for 'in', 'notin' operators, values set can't be empty"
                        .to_owned(),
                );
            }
            Operator::Exists | Operator::DoesNotExist if !values.is_empty() => {
                let values = serde_json::json!(values);
                errors.push(format!(
                    "values: Invalid value: {values}: values set must be empty for exists and does not exist"
                ));
            }
            Operator::Greater | Operator::Less => {
                for (index, value) in
                    values.iter().enumerate().filter(|(_, value)| value.parse::<i64>().is_err())
                {
                    errors.push(format!(
                        "values[{index}]: Invalid value: {value:?}: for 'Gt', 'Lt' operators, the value must be an integer"
                    ));
                }
            }
            _ => {}
        }
        for (index, value) in values.iter().enumerate() {
            if errors.len() >= MAX_ERRORS {
                break;
            }
            let value_errors = label_value(value);
            if !value_errors.is_empty() {
                errors.push(format!(
                    "values[{index}][{}]: Invalid value: {value:?}: {}",
                    clipped(&key),
                    value_errors.join("; ")
                ));
            }
        }
        match errors.len() {
            0 => Ok(Self { key, operator, values }),
            1 => Err(SelectorError(errors.remove(0))),
            _ => Err(SelectorError(format!("[{}]", errors.join(", ")))),
        }
    }

    fn matches(&self, label: Option<&str>) -> bool {
        let listed = |label: &str| self.values.iter().any(|value| value == label);
        let compare = |check: fn(&i64, &i64) -> bool| {
            let label = label.and_then(|label| label.parse().ok());
            let bound = self.values.first().and_then(|value| value.parse().ok());
            label.zip(bound).is_some_and(|(label, bound)| check(&label, &bound))
        };
        match self.operator {
            Operator::In => label.is_some_and(listed),
            Operator::NotIn => !label.is_some_and(listed),
            Operator::Exists => label.is_some(),
            Operator::DoesNotExist => label.is_none(),
            Operator::Greater => compare(i64::gt),
            Operator::Less => compare(i64::lt),
        }
    }
}

/// Splits a selector into tokens, ending with an empty one.
fn tokenize(text: &str) -> Vec<&str> {
    const SYMBOLS: [char; 7] = ['=', '!', '(', ')', ',', '>', '<'];
    let blank = [' ', '\t', '\r', '\n'];
    let mut tokens = Vec::new();
    let mut rest = text.trim_start_matches(blank);
    while !rest.is_empty() {
        let length = match rest.find(|c| SYMBOLS.contains(&c) || blank.contains(&c)) {
            Some(0) if rest.starts_with("==") || rest.starts_with("!=") => 2,
            Some(0) => 1,
            Some(end) => end,
            None => rest.len(),
        };
        tokens.push(&rest[..length]);
        rest = rest[length..].trim_start_matches(blank);
    }
    tokens.push("");
    tokens
}

fn is_identifier(token: &str) -> bool {
    !matches!(token, "" | "=" | "==" | "!=" | "!" | "(" | ")" | "," | ">" | "<")
}

struct Parser<'a> {
    tokens: Vec<&'a str>,
    at: usize,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> &'a str {
        self.tokens.get(self.at).copied().unwrap_or("")
    }

    fn next(&mut self) -> &'a str {
        let token = self.peek();
        self.at += 1;
        token
    }

    fn selector(&mut self) -> Result<Vec<Requirement>, String> {
        let mut requirements = Vec::new();
        loop {
            match self.peek() {
                "" => return Ok(requirements),
                token if is_identifier(token) || token == "!" => {}
                token => return Err(format!("found '{token}', expected: !, identifier, or 'end of string'")),
            }
            let requirement =
                self.requirement().map_err(|message| format!("unable to parse requirement: {message}"))?;
            requirements.push(requirement);
            match self.next() {
                "" => return Ok(requirements),
                "," => {
                    let token = self.peek();
                    if !is_identifier(token) && token != "!" {
                        return Err(format!("found '{token}', expected: identifier after ','"));
                    }
                }
                token => return Err(format!("found '{token}', expected: ',' or 'end of string'")),
            }
        }
    }

    fn requirement(&mut self) -> Result<Requirement, String> {
        let mut key = self.next();
        let absent = key == "!";
        if absent {
            key = self.next();
        }
        if !is_identifier(key) {
            return Err(format!("found '{key}', expected: identifier"));
        }
        let errors = qualified_name(key);
        if !errors.is_empty() {
            return Err(format!("<nil>: Invalid value: {key:?}: {}", errors.join("; ")));
        }
        let (operator, values) = if absent {
            (Operator::DoesNotExist, Vec::new())
        } else if matches!(self.peek(), "" | ",") {
            (Operator::Exists, Vec::new())
        } else {
            match self.next() {
                "in" => (Operator::In, self.set()?),
                "notin" => (Operator::NotIn, self.set()?),
                "=" | "==" => (Operator::In, self.exact()?),
                "!=" => (Operator::NotIn, self.exact()?),
                ">" => (Operator::Greater, self.exact()?),
                "<" => (Operator::Less, self.exact()?),
                token => return Err(format!("found '{token}', expected: in, notin, =, ==, !=, gt, lt")),
            }
        };
        Requirement::new(key.to_owned(), operator, values, true).map_err(|error| error.0)
    }

    /// Parses `(a,b,)`, where an omitted value is the empty string.
    fn set(&mut self) -> Result<Vec<String>, String> {
        let token = self.next();
        if token != "(" {
            return Err(format!("found '{token}' expected: '('"));
        }
        let mut values = BTreeSet::new();
        let mut expects_value = true;
        loop {
            match self.next() {
                ")" => {
                    if expects_value {
                        values.insert("");
                    }
                    return Ok(values.into_iter().map(str::to_owned).collect());
                }
                "," => {
                    if expects_value {
                        values.insert("");
                    }
                    expects_value = true;
                }
                token if is_identifier(token) && expects_value => {
                    values.insert(token);
                    expects_value = false;
                }
                token if expects_value && values.is_empty() => {
                    return Err(format!("found '{token}', expected: ',', ')' or identifier"));
                }
                token if expects_value => {
                    return Err(format!("found '{token}', expected: ',', or identifier"));
                }
                token => return Err(format!("found '{token}', expected: ',' or ')'")),
            }
        }
    }

    fn exact(&mut self) -> Result<Vec<String>, String> {
        if matches!(self.peek(), "" | ",") {
            return Ok(vec![String::new()]);
        }
        let token = self.next();
        if is_identifier(token) {
            Ok(vec![token.to_owned()])
        } else {
            Err(format!("found '{token}', expected: identifier"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_select() {
        let labels =
            BTreeMap::from([("app", "a"), ("n", "5"), ("e", "")].map(|(k, v)| (k.to_owned(), v.to_owned())));
        for (selector, selected) in [
            ("", true),
            ("app", true),
            ("!app", false),
            ("app=a,n", true),
            ("app == a", true),
            ("app!=a", false),
            ("gone!=a", true),
            ("app in (a, b)", true),
            ("app notin (a,b)", false),
            ("gone notin (a)", true),
            ("e=", true),
            ("e in ()", true),
            ("e in (x,)", true),
            ("n>4,n<6", true),
            ("n>5", false),
            ("app>1", false),
            ("in in (in)", false),
            ("app in (a,b),app in (b,c)", false),
            ("n>1,n>5", false),
            ("app,!app", false),
        ] {
            assert_eq!(Labels::parse(selector).unwrap().matches(&labels), selected, "{selector}");
            // Long selectors, with fewer and with more keys than the object has labels.
            for keys in [1, 40] {
                let padding: String = (0..40).map(|at| format!("!x{},", at % keys)).collect();
                let long = Labels::parse((padding + selector).trim_end_matches(',')).unwrap();
                let object = serde_json::json!({"metadata": {"labels": labels}});
                assert_eq!(
                    (long.matches(&labels), long.matches_object(&object)),
                    (selected, selected),
                    "{selector}"
                );
            }
        }
    }

    #[test]
    fn malformed_selectors_get_upstreams_messages() {
        for (selector, message) in [
            ("a in", "unable to parse requirement: found '' expected: '('"),
            ("a=b=c", "found '=', expected: ',' or 'end of string'"),
            ("a b", "unable to parse requirement: found 'b', expected: in, notin, =, ==, !=, gt, lt"),
            ("a in (b", "unable to parse requirement: found '', expected: ',' or ')'"),
            ("=a", "found '=', expected: !, identifier, or 'end of string'"),
            (
                "x>a",
                "unable to parse requirement: values[0]: Invalid value: \"a\": for 'Gt', 'Lt' operators, the value must be an integer",
            ),
        ] {
            assert_eq!(Labels::parse(selector).unwrap_err().to_string(), message, "{selector}");
        }
    }
}
