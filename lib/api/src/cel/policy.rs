//! CEL expressions of admission policies and match conditions (upstream's `admission/plugin/cel`).

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use super::containers::Map;
use super::value::{Entries, Key};
use super::{BUDGET, Check, Decision, Environment, Object, Program, Type, Value, Variables};

/// The cost budget of all match conditions for one request.
const CONDITIONS_BUDGET: u64 = 2_500_000;
/// The maximum summed depth of variables that are being evaluated for each other.
const MAX_VARIABLE_DEPTH: usize = 1000;

/// An expression's role in a policy, which determines its result type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A validation or match condition: a bool.
    Condition,
    /// A `messageExpression`: a string. It cannot use the authorizer.
    Message,
    /// An audit annotation's `valueExpression`: a string or null.
    Annotation,
    /// An entry of `variables`: any type.
    Variable,
    /// An `applyConfiguration` mutation: `Object{..}`.
    Configuration,
    /// A `jsonPatch` mutation: a list of `JSONPatch{..}`.
    Patches,
}

impl Purpose {
    fn results(self) -> &'static [&'static str] {
        match self {
            Self::Condition => &["bool"],
            Self::Message => &["string"],
            Self::Annotation => &["string", "null_type"],
            Self::Variable => &[],
            Self::Configuration => &["Object"],
            Self::Patches => &["list(JSONPatch)"],
        }
    }
}

/// A policy's expression: compiled, or with its compilation error.
#[derive(Debug)]
pub struct Expression {
    /// The source text.
    pub text: String,
    program: Result<Program, String>,
}

impl Expression {
    /// The compilation error, if there is one.
    pub fn error(&self) -> Option<&str> {
        self.program.as_ref().err().map(String::as_str)
    }
}

/// Compiles the expressions of one policy. Its variables must be compiled first.
#[derive(Debug)]
pub struct Compiler {
    has_params: bool,
    /// The declared variables; `None` where `variables` is not available.
    variables: Option<BTreeMap<String, Type>>,
}

fn object_type(name: &str, fields: &[(&str, Type)]) -> Type {
    let fields = fields.iter().map(|(name, of)| ((*name).to_owned(), of.clone())).collect();
    Type::Object(Arc::new(Object { name: name.to_owned(), fields: Some(fields) }))
}

/// The variables that every policy has.
static COMMON: LazyLock<BTreeMap<String, Type>> = LazyLock::new(|| {
    const TEXT: Type = Type::Simple("string");
    const TIME: Type = Type::Simple("timestamp");
    const INT: Type = Type::Simple("int");
    let (texts, labels) = (Type::list(TEXT), Type::map(TEXT));
    let kind =
        object_type("kubernetes.GroupVersionKind", &[("group", TEXT), ("version", TEXT), ("kind", TEXT)]);
    let resource = object_type(
        "kubernetes.GroupVersionResource",
        &[("group", TEXT), ("version", TEXT), ("resource", TEXT)],
    );
    let user = object_type(
        "kubernetes.UserInfo",
        &[("username", TEXT), ("uid", TEXT), ("groups", texts.clone()), ("extra", Type::map(texts.clone()))],
    );
    let request = object_type(
        "kubernetes.AdmissionRequest",
        &[
            ("kind", kind.clone()),
            ("resource", resource.clone()),
            ("subResource", TEXT),
            ("requestKind", kind),
            ("requestResource", resource),
            ("requestSubResource", TEXT),
            ("name", TEXT),
            ("namespace", TEXT),
            ("operation", TEXT),
            ("userInfo", user),
            ("dryRun", Type::BOOL),
            ("options", Type::Dyn),
        ],
    );
    let metadata = object_type(
        "kubernetes.NamespaceMetadata",
        &[
            ("name", TEXT),
            ("generateName", TEXT),
            ("namespace", TEXT),
            ("labels", labels.clone()),
            ("annotations", labels),
            ("UID", TEXT),
            ("creationTimestamp", TIME),
            ("deletionGracePeriodSeconds", INT),
            ("deletionTimestamp", TIME),
            ("generation", INT),
            ("resourceVersion", TEXT),
            ("finalizers", texts.clone()),
        ],
    );
    let condition = object_type(
        "kubernetes.NamespaceCondition",
        &[
            ("status", TEXT),
            ("type", TEXT),
            ("lastTransitionTime", TIME),
            ("message", TEXT),
            ("reason", TEXT),
        ],
    );
    let status =
        object_type("kubernetes.NamespaceStatus", &[("conditions", Type::list(condition)), ("phase", TEXT)]);
    let spec = object_type("kubernetes.NamespaceSpec", &[("finalizers", texts)]);
    let namespace =
        object_type("kubernetes.Namespace", &[("metadata", metadata), ("spec", spec), ("status", status)]);
    [("object", Type::Dyn), ("oldObject", Type::Dyn), ("request", request), ("namespaceObject", namespace)]
        .map(|(name, of)| (name.to_owned(), of))
        .into()
});

/// Formats a type as upstream's result type errors do.
fn type_name(of: &Type) -> String {
    match of {
        Type::Simple("null") => "null_type".to_owned(),
        Type::Simple("timestamp") => "google.protobuf.Timestamp".to_owned(),
        Type::Simple("duration") => "google.protobuf.Duration".to_owned(),
        Type::Of(name, inner) if !inner.is_empty() => {
            format!("{name}({})", inner.iter().map(type_name).collect::<Vec<_>>().join(", "))
        }
        _ => of.to_string(),
    }
}

/// The type under which later expressions see a variable: opaque and object types become `dyn`.
fn variable_type(of: &Type) -> Type {
    match of {
        Type::Simple(name) if !name.contains('.') => of.clone(),
        Type::Of(name @ ("list" | "map"), inner) => Type::Of(name, inner.iter().map(variable_type).collect()),
        _ => Type::Dyn,
    }
}

impl Compiler {
    /// A compiler without `variables`. `has_params` declares `params`.
    pub fn new(has_params: bool) -> Self {
        Self { has_params, variables: None }
    }

    /// A compiler that declares `variables`, even if the policy has none.
    pub fn with_variables(has_params: bool) -> Self {
        Self { has_params, variables: Some(BTreeMap::new()) }
    }

    /// Compiles a variable, which later expressions can use as `variables.NAME`.
    pub fn variable(&mut self, name: &str, text: &str) -> Expression {
        let expression = self.read(text, Purpose::Variable);
        let of = expression.program.as_ref().map_or(Type::Dyn, |program| variable_type(program.result()));
        self.variables.get_or_insert_default().insert(name.to_owned(), of);
        expression
    }

    /// Compiles an expression and checks its result type against `purpose`.
    pub fn read(&self, text: &str, purpose: Purpose) -> Expression {
        let mut variables = COMMON.clone();
        if self.has_params {
            variables.insert("params".to_owned(), Type::Dyn);
        }
        if purpose != Purpose::Message {
            for (name, of) in [
                ("authorizer", "kubernetes.authorization.Authorizer"),
                ("authorizer.requestResource", "kubernetes.authorization.ResourceCheck"),
            ] {
                variables.insert(name.to_owned(), Type::Simple(of));
            }
        }
        if let Some(declared) = &self.variables {
            // Declare only the variables that the text mentions; copying all for each expression is quadratic.
            let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
            let declared: BTreeMap<_, _> =
                words.filter_map(|word| Some((word.to_owned(), declared.get(word)?.clone()))).collect();
            variables.extend(declared.iter().map(|(name, of)| (format!("variables.{name}"), of.clone())));
            let all = Object { name: "kubernetes.variables".to_owned(), fields: Some(declared) };
            variables.insert("variables".to_owned(), Type::Object(Arc::new(all)));
        }
        let has_patches = matches!(purpose, Purpose::Configuration | Purpose::Patches);
        let program = Program::compile(text, &Environment { variables, has_patches })
            .map_err(|msg| format!("compilation failed: {msg}"));
        let program = program.and_then(|program| {
            let (result, allowed) = (type_name(program.result()), purpose.results());
            if allowed.is_empty() || allowed.contains(&result.as_str()) {
                return Ok(program);
            }
            Err(match allowed {
                [only] => format!("must evaluate to {only} but got {result}"),
                _ => format!("must evaluate to one of [{}] but got {result}", allowed.join(" ")),
            })
        });
        Expression { text: text.to_owned(), program }
    }
}

/// The cost budget is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("validation failed due to running out of cost budget, no further validation rules will be run")]
pub struct OutOfBudget;

/// Decides an authorization check.
pub type Authorize<'a> = &'a dyn Fn(&Check) -> Decision;

/// The activation for a policy's expressions. Each variable is evaluated lazily, at most once.
pub struct Scope<'a> {
    /// The built-in variables by name: `object`, `request` and so on.
    pub values: BTreeMap<&'static str, Value<'a>>,
    /// The policy's variables by name.
    pub variables: &'a [(String, Expression)],
    /// Decides the checks of `authorizer`.
    authorize: Authorize<'a>,
    cache: RefCell<BTreeMap<&'a str, Result<Value<'a>, String>>>,
    by_name: OnceCell<BTreeMap<&'a str, &'a Expression>>,
    /// The value of `variables` itself.
    names: OnceCell<Arc<Entries<'a>>>,
    /// The cost of the variables that the current expression has evaluated, and their budget.
    cost: Cell<u64>,
    budget: Cell<u64>,
    /// The summed depth of the variables that are being evaluated.
    depth: Cell<usize>,
}

impl<'a> Scope<'a> {
    /// Creates a scope in which no variable has been evaluated yet.
    pub fn new(
        values: BTreeMap<&'static str, Value<'a>>,
        variables: &'a [(String, Expression)],
        authorize: Authorize<'a>,
    ) -> Self {
        let (cache, by_name, names, cost, depth) = Default::default();
        Self { values, variables, authorize, cache, by_name, names, cost, budget: Cell::new(BUDGET), depth }
    }

    /// Evaluates an expression and subtracts its cost from `budget`. The inner error is a compilation or runtime error.
    pub fn evaluate(
        &self,
        expression: &Expression,
        budget: &mut u64,
    ) -> Result<Result<Value<'a>, String>, OutOfBudget> {
        let program = match &expression.program {
            Ok(program) => program,
            Err(msg) => return Ok(Err(format!("compilation error: {msg}"))),
        };
        self.budget.set(*budget);
        let (result, cost) = program.run(self);
        let cost = cost.saturating_add(self.cost.take());
        *budget = budget.checked_sub(cost).ok_or(OutOfBudget)?;
        Ok(result.map_err(|msg| format!("expression '{}' resulted in error: {msg}", expression.text)))
    }

    /// Evaluates match conditions. One that is false overrides the errors of the others.
    pub fn holds(&self, conditions: &[Expression]) -> Result<bool, String> {
        let (mut budget, mut errors) = (CONDITIONS_BUDGET, Vec::new());
        for condition in conditions {
            match self.evaluate(condition, &mut budget).map_err(|msg| msg.to_string())? {
                Ok(Value::Bool(false)) => return Ok(false),
                Ok(_) => {}
                Err(msg) => errors.push(msg),
            }
        }
        match errors.len() {
            0 => Ok(true),
            1 => Err(errors.remove(0)),
            _ => Err(format!("[{}]", errors.join(", "))),
        }
    }

    fn names(&self) -> &Arc<Entries<'a>> {
        let entries = self.variables.iter().map(|(name, _)| (Key::String(name.as_str().into()), Value::Null));
        self.names.get_or_init(|| Arc::new(entries.collect()))
    }

    fn variable(&self, name: &str) -> Result<Value<'a>, String> {
        if let Some(cache) = self.cache.borrow().get(name) {
            return cache.clone();
        }
        // If several variables share a name, the first wins.
        let all = self.variables.iter().rev().map(|(name, expression)| (name.as_str(), expression));
        let found = self.by_name.get_or_init(|| all.collect()).get_key_value(name);
        let (&name, expression) = found.ok_or_else(|| format!("no such key: {name}"))?;
        let value = match &expression.program {
            Ok(program) => {
                if self.cost.get() > self.budget.get() {
                    return Err(OutOfBudget.to_string());
                }
                let outer = self.depth.get();
                if outer + program.depth > MAX_VARIABLE_DEPTH {
                    return Err(format!("variables are nested more than {MAX_VARIABLE_DEPTH} levels deep"));
                }
                self.depth.set(outer + program.depth);
                let (result, cost) = program.run(self);
                self.depth.set(outer);
                self.cost.set(self.cost.get().saturating_add(cost));
                result.map_err(|msg| format!("composited variable {name:?} fails to evaluate: {msg}"))
            }
            Err(msg) => Err(format!("composited variable {name:?} fails to compile: {msg}")),
        };
        self.cache.borrow_mut().insert(name, value.clone());
        value
    }
}

impl<'a> Variables<'a> for Scope<'a> {
    fn get(&self, name: &str) -> Result<Value<'a>, String> {
        if let Some(value) = self.values.get(name) {
            return Ok(value.clone());
        }
        match name.split_once('.') {
            Some(("variables", variable)) => self.variable(variable),
            // `variables` itself only supports presence tests.
            None if name == "variables" => Ok(Value::Map(Map::Own(self.names().clone()))),
            _ => Err(format!("no such attribute(s): {name}")),
        }
    }

    fn authorize(&self, check: &Check) -> Decision {
        (self.authorize)(check)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn results_have_the_type_that_their_purpose_needs() {
        let compiler = Compiler::new(false);
        for (text, purpose, error) in [
            ("1", Purpose::Condition, Some("must evaluate to bool but got int")),
            ("object.x == 1 && request.operation == 'CREATE'", Purpose::Condition, None),
            ("authorizer.requestResource.check('get').allowed()", Purpose::Condition, None),
            (
                "duration('1s')",
                Purpose::Message,
                Some("must evaluate to string but got google.protobuf.Duration"),
            ),
            ("true", Purpose::Annotation, Some("must evaluate to one of [string null_type] but got bool")),
            ("null", Purpose::Annotation, None),
            ("Object{metadata: Object.metadata{labels: {'a': 'b'}}}", Purpose::Configuration, None),
            ("[JSONPatch{op: 'remove', path: '/data'}]", Purpose::Patches, None),
            ("Object{}", Purpose::Patches, Some("must evaluate to list(JSONPatch) but got Object")),
            (
                "params.x",
                Purpose::Variable,
                Some(
                    "compilation failed: ERROR: <input>:1:1: undeclared reference to 'params' (in container '')\n | params.x\n | ^",
                ),
            ),
            (
                "request.nope",
                Purpose::Variable,
                Some(
                    "compilation failed: ERROR: <input>:1:8: undefined field 'nope'\n | request.nope\n | .......^",
                ),
            ),
        ] {
            assert_eq!(compiler.read(text, purpose).error(), error, "{text}");
        }
    }

    #[test]
    fn variables_are_evaluated_once_and_report_errors() {
        let mut compiler = Compiler::new(false);
        let variables = [("n", "object.size()"), ("twice", "variables.n * 2"), ("bad", "object.nope")]
            .map(|(name, text)| (name.to_owned(), compiler.variable(name, text)));
        let object = json!({"a": 1, "b": 2});
        let values = BTreeMap::from([("object", Value::of(&object, &serde_json::Value::Null))]);
        let scope = Scope::new(values, &variables, &|_| Decision::default());
        let run = |text: &str| {
            let expression = compiler.read(text, Purpose::Condition);
            let value = scope.evaluate(&expression, &mut 1000).unwrap();
            value.map(|value| value.to_json().unwrap())
        };
        assert_eq!(run("variables.twice == 4 && has(variables.n)"), Ok(json!(true)));
        assert_eq!(
            run("variables.bad == 1").unwrap_err(),
            "expression 'variables.bad == 1' resulted in error: composited variable \"bad\" fails to evaluate: no such key: nope"
        );
        let expensive = compiler.read("lists.range(1000).all(i, i >= 0)", Purpose::Condition);
        assert_eq!(scope.evaluate(&expensive, &mut 1000).unwrap_err(), OutOfBudget);
        let conditions =
            ["object.nope == 1", "object.a == 2"].map(|text| compiler.read(text, Purpose::Condition));
        assert_eq!(scope.holds(&conditions), Ok(false));
        assert!(scope.holds(&conditions[..1]).unwrap_err().ends_with("no such key: nope"));
    }
}
