//! kubectl's dialect of JSONPath (client-go's `util/jsonpath`): `{range .items[*]}{.metadata.name}{end}`.

mod parse;

use std::borrow::Cow;

use serde_json::Value;

use crate::json::JsonExt;
use crate::limits::Size;

/// The maximum number of passes over the object in one evaluation.
const MAX_PASSES: usize = 32;
/// The steps allowed for a path whatever the object's size. The paths of a CRD's columns run in the API server.
const MIN_PATH_STEPS: usize = 1000;
/// The steps allowed for a whole template, which runs in its user's own client, whatever the object's size.
const MIN_TEMPLATE_STEPS: usize = 20_000_000;

/// Why a template cannot be parsed or evaluated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(String);

type Result<T> = std::result::Result<T, TemplateError>;

fn fail<T>(text: impl Into<String>) -> Result<T> {
    Err(TemplateError(text.into()))
}

/// A parsed template.
#[derive(Clone, Debug, PartialEq)]
pub struct Template(Vec<Node>);

#[derive(Clone, Debug, PartialEq)]
enum Node {
    Text(String),
    Path(Vec<Step>),
    Range(Vec<Step>, Vec<Node>),
}

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    /// `*`: all children.
    Wildcard,
    /// `..name`: the field at any depth.
    Recursive(String),
    /// Start, end, stride; negative numbers count from the end.
    Slice(Option<i64>, Option<i64>, i64),
    Index(i64),
    Names(Vec<String>),
    Filter(Vec<Step>, Option<(String, Operand)>),
    /// `$`: the root of the document.
    Root,
}

#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Literal(Value),
    Path(Vec<Step>),
}

impl Template {
    /// Parses a template. A plain path may come without its braces.
    pub fn parse(text: &str) -> Result<Self> {
        let text = if text.contains('{') {
            text.to_owned()
        } else {
            format!("{{{}{text}}}", if text.starts_with(['.', '[', '$']) { "" } else { "." })
        };
        let mut chars = text.chars().peekable();
        let nodes = parse::parse_nodes(&mut chars, 0)?;
        Ok(Self(nodes))
    }

    /// Evaluates the template against a value.
    pub fn render(&self, value: &Value) -> Result<String> {
        let mut text = String::new();
        Evaluation::new(value, MIN_TEMPLATE_STEPS).render(&self.0, value, &mut text)?;
        Ok(text)
    }

    /// All values that the template's paths select.
    pub fn values<'a>(&self, value: &'a Value) -> Result<Vec<&'a Value>> {
        let (mut evaluation, mut found) = (Evaluation::new(value, MIN_PATH_STEPS), Vec::new());
        for node in &self.0 {
            if let Node::Path(steps) = node {
                found.extend(evaluation.walk(steps, value)?);
            }
        }
        Ok(found)
    }
}

/// Formats a value for output: a string without quotes, null as nothing, anything else as JSON.
pub fn plain(value: &Value) -> String {
    text_of(value).into_owned()
}

fn text_of(value: &Value) -> Cow<'_, str> {
    match value {
        Value::String(text) => text.into(),
        Value::Null => "".into(),
        other => other.to_string().into(),
    }
}

/// One evaluation and the steps that it has left. Repeated `..`, unions and `$` multiply the values that a path reaches.
struct Evaluation<'a> {
    root: &'a Value,
    steps: usize,
    /// Whether `steps` includes those that the size of the object allows. Most paths end before that matters.
    is_sized: bool,
}

impl<'a> Evaluation<'a> {
    fn new(root: &'a Value, steps: usize) -> Self {
        Self { root, steps, is_sized: false }
    }

    fn spend(&mut self, steps: usize) -> Result<()> {
        if steps >= self.steps && !std::mem::replace(&mut self.is_sized, true) {
            self.steps += MAX_PASSES * Size::of(self.root).steps();
        }
        self.steps = self.steps.saturating_sub(steps);
        if self.steps == 0 {
            return fail(format!("the expression reads the object more than {MAX_PASSES} times"));
        }
        Ok(())
    }

    fn render(&mut self, nodes: &[Node], value: &'a Value, text: &mut String) -> Result<()> {
        for node in nodes {
            self.spend(1)?;
            match node {
                Node::Text(literal) => text.push_str(literal),
                Node::Path(steps) => {
                    let found = self.walk(steps, value)?;
                    text.push_str(&found.into_iter().map(text_of).collect::<Vec<_>>().join(" "));
                }
                Node::Range(steps, body) => {
                    for item in self.walk(steps, value)? {
                        self.render(body, item, text)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn walk(&mut self, steps: &[Step], value: &'a Value) -> Result<Vec<&'a Value>> {
        let mut found = vec![value];
        for step in steps {
            let mut next = Vec::new();
            for value in found {
                let before = next.len();
                self.advance(step, value, &mut next)?;
                self.spend((next.len() - before).max(1))?;
            }
            found = next;
            if found.is_empty() {
                break;
            }
        }
        Ok(found)
    }

    fn advance(&mut self, step: &Step, value: &'a Value, next: &mut Vec<&'a Value>) -> Result<()> {
        let items = value.items();
        match step {
            Step::Root => next.push(self.root),
            // A missing field selects nothing, as with kubectl's `AllowMissingKeys`.
            Step::Field(name) => next.extend(value.get(name)),
            Step::Wildcard => next.extend(children(value)),
            Step::Recursive(name) => self.descend(name, value, next)?,
            Step::Index(index) => {
                let found =
                    usize::try_from(resolve_index(*index, items.len())).ok().and_then(|at| items.get(at));
                let Some(found) = found else {
                    return fail(format!("array index out of bounds: index {index}, length {}", items.len()));
                };
                next.push(found);
            }
            Step::Slice(start, end, stride) => {
                let bound =
                    |at: i64| usize::try_from(resolve_index(at, items.len())).unwrap_or(0).min(items.len());
                let (start, end) = (start.map_or(0, bound), end.map_or(items.len(), bound));
                let stride = usize::try_from(*stride).unwrap_or(1).max(1);
                next.extend(items[start.min(end)..end].iter().step_by(stride));
            }
            Step::Names(names) => {
                self.spend(names.len())?;
                next.extend(names.iter().filter_map(|name| value.get(name)));
            }
            Step::Filter(path, comparison) => {
                for item in items {
                    // An error in a filter only rejects the item; exhausted steps fail again in `spend` below.
                    if self.matches_filter(path, comparison.as_ref(), item).unwrap_or_default() {
                        next.push(item);
                    }
                    self.spend(1)?;
                }
            }
        }
        Ok(())
    }

    fn descend(&mut self, name: &str, value: &'a Value, next: &mut Vec<&'a Value>) -> Result<()> {
        self.spend(1)?;
        next.extend(value.get(name));
        for child in children(value) {
            self.descend(name, child, next)?;
        }
        Ok(())
    }

    fn matches_filter(
        &mut self,
        path: &[Step],
        comparison: Option<&(String, Operand)>,
        item: &'a Value,
    ) -> Result<bool> {
        let Some(left) = self.walk(path, item)?.first().copied() else { return Ok(false) };
        let Some((operator, operand)) = comparison else { return Ok(true) };
        let right = match operand {
            Operand::Literal(value) => value,
            Operand::Path(steps) => match self.walk(steps, item)?.first() {
                Some(value) => *value,
                None => return Ok(false),
            },
        };
        self.spend(Size::of(left).steps() + Size::of(right).steps())?;
        let order = match (left.as_f64(), right.as_f64()) {
            (Some(left), Some(right)) => left.partial_cmp(&right),
            _ => Some(text_of(left).cmp(&text_of(right))),
        };
        Ok(order.is_some_and(|order| match operator.as_str() {
            "==" => order.is_eq(),
            "!=" => order.is_ne(),
            "<" => order.is_lt(),
            "<=" => order.is_le(),
            ">" => order.is_gt(),
            _ => order.is_ge(),
        }))
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let fields = value.as_object().into_iter().flat_map(|fields| fields.values());
    value.items().iter().chain(fields)
}

fn resolve_index(index: i64, length: usize) -> i64 {
    if index < 0 { index + i64::try_from(length).unwrap_or(i64::MAX) } else { index }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The examples of kubectl's documentation.
    #[test]
    fn the_documented_examples_work() {
        let value = json!({"kind": "List", "items": [
            {"kind": "None", "metadata": {"name": "127.0.0.1"}, "status": {"capacity": {"cpu": "4"}, "addresses": [{"type": "LegacyHostIP", "address": "127.0.0.1"}]}},
            {"kind": "None", "metadata": {"name": "127.0.0.2", "labels": {"kubernetes.io/hostname": "x"}}, "status": {"capacity": {"cpu": "8"}}}],
            "users": [{"name": "myself", "user": {}}, {"name": "e2e", "user": {"username": "admin", "password": "secret"}}]});
        for (template, expected) in [
            ("the object is {.kind}", "the object is List"),
            ("{.kind}", "List"),
            ("{['kind']}", "List"),
            ("{..name}", "127.0.0.1 127.0.0.2 myself e2e"),
            ("{.items[*].metadata.name}", "127.0.0.1 127.0.0.2"),
            ("{.users[0].name}", "myself"),
            ("{.users[-1:].name}", "e2e"),
            ("{.users[?(@.name==\"e2e\")].user.password}", "secret"),
            (
                "{range .items[*]}[{.metadata.name}, {.status.capacity.cpu}] {end}",
                "[127.0.0.1, 4] [127.0.0.2, 8] ",
            ),
            ("{.items[1].metadata.labels.kubernetes\\.io/hostname}", "x"),
            ("{.items[*].status.addresses[*].address}", "127.0.0.1"),
        ] {
            assert_eq!(Template::parse(template).unwrap().render(&value).unwrap(), expected, "{template}");
        }
        assert!(Template::parse("{.users[7].name}").unwrap().render(&value).is_err());
    }

    #[test]
    fn nesting_is_limited() {
        let filters = format!("{{{}{}}}", "[?(@".repeat(10_000), ")]".repeat(10_000));
        for template in [filters, "{range .a}".repeat(10_000)] {
            assert_eq!(
                Template::parse(&template).unwrap_err().to_string(),
                "nested more than 32 levels deep"
            );
        }
    }

    #[test]
    fn steps_are_limited_by_the_size_of_the_object() {
        let nested = (0..60).fold(json!([1, 2]), |inner, _| json!({"a": inner, "l": [1, 2]}));
        let filters = format!(".l{}{}", "[?($.l".repeat(30), ")]".repeat(30));
        for path in ["..a".repeat(20), "['a','a']".repeat(50), filters] {
            let error = Template::parse(&path).unwrap().values(&nested).unwrap_err();
            assert_eq!(error.to_string(), "the expression reads the object more than 32 times");
        }
        let long = json!({"items": vec![json!({"type": "Ready"}); 10_000]});
        assert_eq!(
            Template::parse(".items[?(@.type=='Ready')].type").unwrap().values(&long).unwrap().len(),
            10_000
        );
    }
}
