//! Expressions that are deep, long or costly. All run on a thread with half the stack of a server's.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use crate::cel::policy::{Compiler, Purpose, Scope};
use crate::cel::*;

const TOO_DEEP: &str = "expression recursion limit exceeded: 250";
const TOO_EXPENSIVE: &str = "operation cancelled: actual cost limit exceeded";

struct Input<'a>(&'a Json);

impl<'a> Variables<'a> for Input<'a> {
    fn get(&self, _: &str) -> Result<Value<'a>, String> {
        Ok(Value::of(self.0, &Json::Null))
    }
}

fn on_small_stack<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let thread = std::thread::Builder::new().stack_size(1024 * 1024);
    std::thread::scope(|scope| thread.spawn_scoped(scope, work).unwrap().join().unwrap())
}

/// Compiles, estimates, evaluates and drops an expression.
fn run(text: &str, object: &Json) -> Result<Json, String> {
    on_small_stack(|| {
        let variables = BTreeMap::from([("self".to_owned(), Type::Dyn)]);
        let environment = Environment { variables, has_patches: false };
        let program = Program::compile_in(parse::Dialect::WithBindings, text, &environment)?;
        program.worst_cost(None);
        program.run(&Input(object)).0.map_err(|error| error.to_string())?.to_json()
    })
}

#[track_caller]
fn assert_fails(text: &str, object: &Json, expected: &str) {
    let error = run(text, object).err().unwrap_or_default();
    assert!(error.contains(expected), "{text:.80}: {error:.300}");
}

fn nested(open: &str, inside: &str, close: &str, times: usize) -> String {
    format!("{}{inside}{}", open.repeat(times), close.repeat(times))
}

/// Binds `x` to `first`, then `times` times to `step`.
fn rebind(first: &str, step: &str, times: usize, result: &str) -> String {
    format!("cel.bind(x, {first}, {})", nested(&format!("cel.bind(x, {step}, "), result, ")", times))
}

#[test]
fn deep_expressions_are_rejected() {
    for times in [251, 1900, 5000] {
        for text in [
            nested("", "1", "+1", times),
            nested("", "1", " in []", times),
            nested("", "self", ".a", times),
            nested("", "self", "[0]", times),
            nested("", "self", ".trim()", times),
            nested("(", "true", ")", times),
            nested("[", "1", "]", times),
            nested("{1:", "1", "}", times),
            nested("dyn(", "1", ")", times),
            nested("true?1:", "1", "", times),
            nested("true||true?1:", "1", "", times),
        ] {
            assert_fails(&text, &Json::Null, TOO_DEEP);
        }
    }
    assert_fails(&" ".repeat(100_001), &Json::Null, "size: 100001, limit 100000");
}

#[test]
fn malformed_expressions_cannot_hide_their_depth() {
    for text in [
        "()".repeat(3000),
        "(]".repeat(3000),
        format!("'\\q{}", "(".repeat(5000)),
        format!("'\n1{}'", "+1".repeat(5000)),
        format!("1{}", format!("{},", "+1".repeat(500)).repeat(10)),
        format!("1{}", format!("{}&", "+1".repeat(500)).repeat(10)),
        nested("[", "1 1", "]", 240),
    ] {
        assert_fails(&text, &Json::Null, "ERROR");
    }
}

#[test]
fn expressions_within_the_limits_work() {
    let object = (0..120).fold(json!(1), |inside, _| json!({"a": inside}));
    for (text, expected) in [
        (nested("", "1", "+1", 249), json!(250)),
        (nested("(", "true", ")", 249), json!(true)),
        (nested("dyn(", "1", ")", 249), json!(1)),
        (nested("false?0:", "1", "", 249), json!(1)),
        (nested("", "self", ".a", 120), json!(1)),
        (nested("[1].all(x, ", "true", ")", 100), json!(true)),
        (nested("", "true", " && has(self.a.a) || 1 + 1 == 2", 700), json!(true)),
        (format!("[{}].size()", "-1, ".repeat(2500)), json!(2500)),
        (format!("'{}'.size() // {}", "(".repeat(300), "[".repeat(300)), json!(300)),
        ("[self] == [self]".to_owned(), json!(true)),
        (format!("'a'.matches('{}')", nested("(", "a", ")", 240)), json!(true)),
    ] {
        assert_eq!(run(&text, &object), Ok(expected), "{text:.80}");
    }
}

#[test]
fn types_cannot_double() {
    assert_fails(&rebind("1", "{x: x}", 60, "true"), &Json::Null, "too large or nested too deeply");
    let deepening = nested("[", "x", "]", 50);
    assert_fails(&rebind("1", &deepening, 60, "true"), &Json::Null, "too large or nested too deeply");
}

#[test]
fn values_cannot_grow_without_bound() {
    for text in [
        rebind("[1]", "x + x", 60, "x.size()"),
        rebind("'ab'", "x + x", 60, "x.size()"),
        rebind("dyn(1)", "dyn([x, x])", 60, "x == x"),
        rebind("dyn(1)", "dyn({'a': x, 'b': x})", 60, "x"),
        "self.text.replace('a', self.text).size()".to_owned(),
        "self.list.map(x, '').join(self.text).size()".to_owned(),
        "self.list.map(x, self.text).size()".to_owned(),
        "cel.bind(t, self.text + 'b', self.list.map(x, t).size())".to_owned(),
    ] {
        assert_fails(&text, &json!({"text": "a".repeat(100_000), "list": vec![0; 5000]}), TOO_EXPENSIVE);
    }
    let deepening = format!("dyn({})", nested("[", "x", "]", 50));
    assert_fails(&rebind("dyn(1)", &deepening, 20, "true"), &Json::Null, "nested more than 160 levels");
}

#[test]
fn work_that_upstream_does_not_count_is_bounded() {
    let text = "A".repeat(400_000);
    let object = json!({"text": text, "list": vec![0; 5000], "deep": {"texts": vec![&text; 4]}});
    for text in [
        "self.list.all(x, self.deep == self.deep)",
        "self.list.all(x, !(self.deep in [1]))",
        "self.list.all(x, self.text.size() > 0)",
        "self.list.all(x, '%s'.format([self.deep]) != '')",
        "matches(self.text, '(A|B|AA){1000}C')",
        "self.text.findAll('.*[^A-Z]|[A-Z]', 100000).size() > 0",
    ] {
        assert_fails(text, &object, TOO_EXPENSIVE);
    }
    assert_fails("''.matches(self.text)", &object, "may not be more than 32768 bytes");
    assert_fails("''.matches(self)", &json!(format!("(?i){}", r"\pL".repeat(100))), "expression too large");
    assert_eq!(run("self.list.all(x, self.deep != null && self.list != [])", &object), Ok(json!(true)));
    assert_eq!(run("self.text.indexOf(self.text.substring(200000) + 'B')", &object), Ok(json!(-1)));
}

#[test]
fn positions_in_strings_count_characters() {
    let text = "['éaéa'.indexOf('a'), 'éaéa'.indexOf('a', 2), 'éaéa'.lastIndexOf('éa'), 'éaéa'.lastIndexOf('éa', 1)]";
    assert_eq!(run(text, &Json::Null), Ok(json!([1, 3, 2, 0])));
}

#[test]
fn boundary_values_are_errors() {
    for text in [
        "timestamp(0).getHours('1:2147483647')",
        "timestamp(0).getHours('-1:-2147483648')",
        "lists.range(50).map(x, x % 3 == 1 ? 0.0 / 0.0 : double(50 - x)).sort()",
    ] {
        assert!(run(text, &Json::Null).is_err(), "{text}");
    }
    let shortest = rebind("duration('-1s')", "x + x", 63, "string(x)");
    assert_eq!(run(&shortest, &Json::Null), Ok(json!("-9223372036854775808s")));
}

#[test]
fn chains_of_variables_are_bounded() {
    let last_of = |count: usize, step: &str| {
        on_small_stack(|| {
            let mut compiler = Compiler::with_variables(false);
            let text =
                |at: usize| if at == 0 { "1".to_owned() } else { format!("variables.v{}{step}", at - 1) };
            let names = (0..=count).map(|at| (format!("v{at}"), text(at)));
            let variables: Vec<_> =
                names.map(|(name, text)| (name.clone(), compiler.variable(&name, &text))).collect();
            let last = compiler.read(&format!("variables.v{count}"), Purpose::Variable);
            let scope = Scope::new(BTreeMap::new(), &variables, &|_| Decision::default());
            scope.evaluate(&last, &mut 2_000_000).map(|value| value?.to_json())
        })
    };
    assert_eq!(last_of(100, " + 1"), Ok(Ok(json!(101))));
    assert!(last_of(1100, "").unwrap().unwrap_err().ends_with("nested more than 1000 levels deep"));
    assert!(last_of(20, " + lists.range(500000).size()").is_err());
}
