//! Runs the tables of `tests/tables`: a row for each rule of validation and admission. docs/develop/testing.md has the format.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use regex::{Captures, Regex};
use serde_json::{Map, Value};

use crate::lab::eventually;
use crate::server::{ApiServer, Store};
use crate::wire::RawConnection;

/// Names a kube-apiserver binary to run the tables against, which is how their expectations are checked.
const UPSTREAM: &str = "WINDLASS_TEST_KUBE_APISERVER";
/// Ends a row that holds only for the Kubernetes release that we implement, and not for the one before.
const CURRENT_RELEASE: &str = " # 1.36";

/// Runs a table on an API server of its own. Returns the number of rows, or fails with all that differ.
pub fn run(file: &Path) -> Result<usize> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let flags = text.lines().filter_map(|line| line.strip_prefix("flag "));
    let (flags, upstream) = (flags.collect::<Vec<_>>(), std::env::var_os(UPSTREAM));
    let server = match &upstream {
        Some(binary) => ApiServer::start_other(Path::new(binary), &flags)?,
        None => ApiServer::start_with(Store::Windlass, &flags)?,
    };
    let mut table =
        Table { wire: RawConnection::open(&server, "http/1.1")?, user: "admin".to_owned(), base: None };
    eventually("the default namespace", || table.admin("GET", "/api/v1/namespaces/default", &Value::Null))?;
    let (mut rows, mut failures) = (0, Vec::new());
    for (number, line) in statements(&text) {
        let row = line.strip_suffix(CURRENT_RELEASE);
        if row.is_some() && upstream.is_some() {
            continue;
        }
        rows += usize::from(line.contains(" => "));
        if let Err(error) = table.execute(row.unwrap_or(&line)) {
            failures.push(format!("{}:{number}: {error:#}", file.display()));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    ensure!(rows > 0, "{} has no rows", file.display());
    Ok(rows)
}

/// Returns each statement with its line number. An indented line continues the one before.
fn statements(text: &str) -> Vec<(usize, String)> {
    let mut statements: Vec<(usize, String)> = Vec::new();
    for (number, line) in
        (1..).zip(text.lines()).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
    {
        match statements.last_mut() {
            Some((_, statement)) if line.starts_with(' ') => *statement += &format!(" {}", line.trim_start()),
            _ => statements.push((number, line.to_owned())),
        }
    }
    statements
}

/// The request that rows change.
struct Base {
    method: &'static str,
    path: String,
    object: Value,
}

struct Table {
    wire: RawConnection,
    user: String,
    base: Option<Base>,
}

impl Table {
    fn execute(&mut self, statement: &str) -> Result<()> {
        let (keyword, rest) = statement.split_once(' ').unwrap_or((statement, ""));
        let request = || {
            let (path, object) = rest.split_once(' ').unwrap_or((rest, "null"));
            anyhow::Ok((path.to_owned(), parse(object)?))
        };
        match keyword {
            "flag" => {}
            "as" => rest.clone_into(&mut self.user),
            "given" => request().and_then(|(path, object)| self.admin("POST", &path, &object).map(drop))?,
            "patch" => request().and_then(|(path, patch)| self.admin("PATCH", &path, &patch).map(drop))?,
            "create" | "update" | "delete" => {
                let (path, object) = request()?;
                let method = match keyword {
                    "create" => "POST",
                    "update" => "PUT",
                    _ => "DELETE",
                };
                self.base = Some(Base { method, path, object });
            }
            "until" => eventually(rest, || self.check(rest))?,
            _ => self.check(statement)?,
        }
        Ok(())
    }

    fn check(&mut self, row: &str) -> Result<()> {
        let (changes, expected) = row.rsplit_once(" => ").context("a row needs ` => `")?;
        let base = self.base.as_ref().context("a row needs `create`, `update` or `delete` before it")?;
        let (method, path, mut object) = (base.method, base.path.clone(), base.object.clone());
        if method == "PUT" {
            object = self.admin("GET", &path, &Value::Null)?;
        }
        for (field, value) in fields(changes)? {
            set(&mut object, &field, value).with_context(|| format!("cannot set {field}"))?;
        }
        let user = self.user.clone();
        let (status, response) = self.send(&user, method, &format!("{path}?dryRun=All"), &object)?;
        ensure!(
            is_expected(expected, status, &response)?,
            "expected {expected}, got {}",
            describe(status, &response, expected)
        );
        Ok(())
    }

    fn admin(&mut self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let (status, response) = self.send("admin", method, path, body)?;
        ensure!(status < 300, "{method} {path}: {status} {}", response["message"]);
        Ok(response)
    }

    fn send(&mut self, user: &str, method: &str, path: &str, body: &Value) -> Result<(u16, Value)> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let media = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {user}-token\r\n\
             Content-Type: {media}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        self.wire.send(request.as_bytes())?;
        let (status, response) = self.wire.response()?;
        Ok((status, serde_json::from_str(&response).with_context(|| format!("{status} {response}"))?))
    }
}

fn is_expected(expected: &str, status: u16, response: &Value) -> Result<bool> {
    let (first, rest) = expected.split_once(' ').unwrap_or((expected, ""));
    if first == "ok" {
        return Ok(status < 300 && fields(rest)?.iter().all(|(field, value)| get(response, field) == value));
    }
    if let Ok(code) = first.parse::<u16>() {
        return Ok(
            status == code && response["message"].as_str().is_some_and(|message| message.contains(rest))
        );
    }
    let mut expected: Vec<_> = expected.split("; ").collect();
    expected.sort_unstable();
    Ok(status == 422 && causes(response) == expected)
}

/// Writes a response as a row would expect it.
fn describe(status: u16, response: &Value, expected: &str) -> String {
    if status < 300 {
        let wanted = expected.strip_prefix("ok ").and_then(|rest| fields(rest).ok()).unwrap_or_default();
        let found = wanted.keys().map(|field| format!(" {field}: {}", get(response, field)));
        return format!("ok{}", found.collect::<Vec<_>>().join(","));
    }
    format!(
        "{} ({status} {:.400})",
        causes(response).join("; "),
        response["message"].as_str().unwrap_or_default()
    )
}

/// The distinct causes of a rejection, sorted, each as `Required spec.ports`.
fn causes(response: &Value) -> Vec<String> {
    let describe = |cause: &Value| {
        let reason = cause["reason"].as_str().unwrap_or_default().trim_start_matches("FieldValue");
        format!("{reason} {}", cause["field"].as_str().unwrap_or_default()).trim_end().to_owned()
    };
    let mut causes: Vec<_> =
        response["details"]["causes"].as_array().into_iter().flatten().map(describe).collect();
    causes.sort();
    causes.dedup();
    causes
}

/// Parses `a.b: 1, c: {d: 2}`; `-` stands for no field.
fn fields(text: &str) -> Result<Map<String, Value>> {
    let text = if text == "-" { "" } else { text };
    Ok(serde_json::from_value(parse(&format!("{{{text}}}"))?)?)
}

/// Parses flow-style YAML, after `<a*3>` has become `aaa` and `<<n$i*2>>` has become `n0, n1`.
fn parse(text: &str) -> Result<Value> {
    static REPEATS: std::sync::LazyLock<[Regex; 2]> = std::sync::LazyLock::new(|| {
        [r"<([^<>]+)\*(\d+)>([^>]|$)", r"<<(.+?)\*(\d+)>>"]
            .map(|pattern| Regex::new(pattern).expect("a valid pattern"))
    });
    let count = |found: &Captures<'_>| found[2].parse().unwrap_or(0);
    let text = REPEATS[0].replace_all(text, |found: &Captures<'_>| found[1].repeat(count(found)) + &found[3]);
    let text = REPEATS[1].replace_all(&text, |found: &Captures<'_>| {
        (0..count(found))
            .map(|index| found[1].replace("$i", &index.to_string()))
            .collect::<Vec<_>>()
            .join(", ")
    });
    serde_yaml::from_str(&text).with_context(|| format!("cannot parse {text:.200}"))
}

fn get<'a>(object: &'a Value, field: &str) -> &'a Value {
    field
        .split('.')
        .fold(object, |value, key| key.parse::<usize>().map_or(&value[key], |index| &value[index]))
}

/// Sets a field such as `spec.containers.0.name`, and creates what leads to it. `null` removes a member.
fn set(object: &mut Value, field: &str, new: Value) -> Result<()> {
    let (key, rest) = field.split_once('.').map_or((field, None), |(key, rest)| (key, Some(rest)));
    if object.is_null() {
        *object = if key.parse::<usize>().is_ok() { Value::Array(Vec::new()) } else { Map::new().into() };
    }
    let value = match object {
        Value::Object(members) if rest.is_none() && new.is_null() => {
            members.remove(key);
            return Ok(());
        }
        Value::Object(members) => members.entry(key).or_insert(Value::Null),
        Value::Array(items) => {
            let index: usize = key.parse()?;
            items.resize(items.len().max(index + 1), Value::Null);
            &mut items[index]
        }
        other => bail!("{other} has no member {key}"),
    };
    match rest {
        Some(rest) => set(value, rest, new)?,
        None => *value = new,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_row_needs_exactly_the_listed_causes() {
        let cause = |reason: &str, field: &str| json!({"reason": reason, "field": field});
        let response = json!({"details": {"causes": [cause("FieldValueRequired", "b"), cause("FieldValueInvalid", "a")]}});
        let matches = |expected| is_expected(expected, 422, &response).unwrap();
        assert!(matches("Required b; Invalid a"));
        assert!(!matches("Required b") && !matches("Invalid a; Invalid b") && !matches("ok"));
    }

    #[test]
    fn changes_expand_and_create_their_parents() {
        let mut object = json!({"gone": 1});
        for (field, value) in fields("a.0.b: <x*3>, c: [<<n$i*2>>], gone: null").unwrap() {
            set(&mut object, &field, value).unwrap();
        }
        assert_eq!(object, json!({"a": [{"b": "xxx"}], "c": ["n0", "n1"]}));
    }
}
