//! CEL expressions, with the results and messages of upstream's implementation.

mod extreme;

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::*;

struct Object(Json);

impl<'a> Variables<'a> for &'a Object {
    fn get(&self, _: &str) -> Result<Value<'a>, String> {
        Ok(Value::of(&self.0, &Json::Null))
    }
}

fn environment(of: Type) -> Environment {
    Environment { variables: BTreeMap::from([("self".to_owned(), of)]), has_patches: false }
}

fn run(text: &str, object: Json) -> Result<Json, String> {
    let program = Program::compile(text, &environment(Type::Dyn))?;
    let object = Object(object);
    let result = program.run(&&object).0.map_err(|error| error.to_string())?;
    result.to_json()
}

#[test]
fn expressions_evaluate() {
    let object = json!({"a": [3, 1, 2], "t": "x-y-z", "m": {"k": "v"}, "n": 5, "f": 1.5});
    for (text, expected) in [
        ("1 + 2 * 3", json!(7)),
        ("self.n > 3 && self.t.startsWith('x')", json!(true)),
        ("self.a.all(x, x > 0) && !self.a.exists(x, x > 5)", json!(true)),
        ("self.a.filter(x, x > 1).map(x, x * 2)", json!([6, 4])),
        ("self.a.exists_one(x, x == 2)", json!(true)),
        ("self.a.sort()", json!([1, 2, 3])),
        ("self.a.sortBy(x, -x)", json!([3, 2, 1])),
        ("self.a.transformMap(i, v, i > 0, v).size()", json!(2)),
        ("self.m.transformList(k, v, k + v)", json!(["kv"])),
        ("self.a.sum() + self.a.max()", json!(9)),
        ("self.t.split('-').join('+')", json!("x+y+z")),
        ("has(self.m.k) && !has(self.m.z) && !has(self.z)", json!(true)),
        ("has(dyn(null).a) || has(dyn('text').a) || dyn(null).?a.hasValue()", json!(false)),
        ("self.?m['z'].hasValue() || optional.of([1])[1].hasValue()", json!(false)),
        ("self.?z.orValue('none') + self.?m.?k.value()", json!("nonev")),
        ("self.?n.optMap(x, x + 1).orValue(0)", json!(6)),
        ("false && self.nope == 1 || true", json!(true)),
        ("self.nope == 1 || true", json!(true)),
        ("self.a.exists(x, self.nope == 1 || x == 2)", json!(true)),
        (
            "quantity('1Gi').isLessThan(quantity('10Gi')) && quantity('1').add(2).asInteger() == 3",
            json!(true),
        ),
        ("isQuantity('zz') || isIP('1.2.3') || isURL('x')", json!(false)),
        (
            "isURL('http://a b/') || isURL('http://#%x$#@') || isURL('http://a%41/') || isURL('http://::1/')",
            json!(false),
        ),
        ("isURL('http://[::1%25en0]:80/') && isURL('http://a<b>/') && isURL('http://a%25/')", json!(true)),
        ("url('https://u@e.com:80/a%20b?x=1&x=2').getHostname()", json!("e.com")),
        ("url('https://e.com/a b?x=1&x=2').getQuery()['x']", json!(["1", "2"])),
        ("ip('10.0.0.1').family() == 4 && cidr('10.0.0.0/8').containsIP('10.9.9.9')", json!(true)),
        ("semver('1.2.3').isLessThan(semver('1.10.0-rc.1')) && isSemver('v1.2', true)", json!(true)),
        ("format.dns1123Label().validate('a-b').hasValue()", json!(false)),
        ("'%s %d %.2f %x %s'.format(['a', 3, 2.0, 255, [1, 2]])", json!("a 3 2.00 ff [1, 2]")),
        ("timestamp('2020-05-06T07:08:09Z').getFullYear() + duration('90m').getHours()", json!(2021)),
        ("timestamp('2020-05-06T07:08:09Z').getHours('+02:00')", json!(9)),
        ("timestamp('2020-05-06T07:08:09Z').getHours('UTC')", json!(7)),
        ("duration('2s5ms').getMilliseconds()", json!(2005)),
        ("url('/a#b').getEscapedPath() + url('/?x=1#b').getQuery().x[0]", json!("/a1")),
        (
            "string(duration('1h30m')) + string(1.0) + string(timestamp('2020-01-01T00:00:00Z'))",
            json!("5400s12020-01-01T00:00:00Z"),
        ),
        ("type(self.n) == int && type(self.t) == string", json!(true)),
        ("'abc'.find('[b-z]+') + string('a1b2'.findAll('[0-9]'). size())", json!("bc2")),
        ("sets.contains([1, 2], [2]) && sets.equivalent([1, 2], [2, 1, 1]) && 2 in self.a", json!(true)),
        ("{'a': 1}['a'] + [1, 2][1] + {1: 5}[1]", json!(8)),
        ("self.a.isSorted() ? 'yes' : 'no'", json!("no")),
        ("self.f < 2 && self.n == 5.0", json!(true)),
    ] {
        assert_eq!(run(text, object.clone()), Ok(expected), "{text}");
    }
}

#[test]
fn runtime_errors_match_upstream() {
    for (text, message) in [
        ("self.nope == 1", "no such key: nope"),
        ("[1][3] == 1", "index out of bounds: 3"),
        ("1 / self.zero == 1", "division by zero"),
        ("int('x') == 1", "type conversion error from 'string' to 'int'"),
        ("self.zero.startsWith('a')", "no such overload"),
        (
            "lists.range(1000).all(a, lists.range(1000).all(b, a + b >= 0))",
            "operation cancelled: actual cost limit exceeded",
        ),
    ] {
        assert_eq!(run(text, json!({"zero": 0})), Err(message.to_owned()), "{text}");
    }
}

#[test]
fn compile_errors_show_their_location() {
    let schema = json!({"type": "object", "properties": {"n": {"type": "integer"}, "s": {"type": "string"}}});
    let declared = Declared::new(&schema, false).unwrap();
    for (text, message) in [
        (
            "self +",
            "ERROR: <input>:1:7: Syntax error: mismatched input '<EOF>' expecting {'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}\n | self +\n | ......^",
        ),
        ("a b c", "ERROR: <input>:1:3: Syntax error: mismatched input 'b' expecting <EOF>\n | a b c\n | ..^"),
        (
            "a ? b",
            "ERROR: <input>:1:6: Syntax error: mismatched input '<EOF>' expecting ':'\n | a ? b\n | .....^",
        ),
        ("other", "ERROR: <input>:1:1: undeclared reference to 'other' (in container '')\n | other\n | ^"),
        ("self.x == 1", "ERROR: <input>:1:5: undefined field 'x'\n | self.x == 1\n | ....^"),
        (
            "self.n == 'a'",
            "ERROR: <input>:1:8: found no matching overload for '_==_' applied to '(int, string)'\n | self.n == 'a'\n | .......^",
        ),
        (
            "self.s.size('a')",
            "ERROR: <input>:1:12: found no matching overload for 'size' applied to 'string.(string)'\n | self.s.size('a')\n | ...........^",
        ),
        (
            "[1, 'a'] == []",
            "ERROR: <input>:1:5: expected type 'int' but found 'string'\n | [1, 'a'] == []\n | ....^",
        ),
        (
            "self.s.matches('(')",
            "ERROR: <input>:1:16: invalid matches argument\n | self.s.matches('(')\n | ...............^",
        ),
    ] {
        let error = Program::compile(text, &environment(declared.of.clone())).unwrap_err();
        assert_eq!(error, message, "{text}");
    }
}

#[test]
fn costs_are_estimated_from_the_sizes_that_a_schema_allows() {
    let schema = json!({"type": "array", "maxItems": 10, "items": {"type": "string", "maxLength": 5}});
    for (schema, text, expected) in [
        // Each item costs 5: the condition 2, the accumulator 1, `x` 1 and the comparison 1.
        (&schema, "self.all(x, x == 'abcde')", 1 + 10 * (1 + 1 + 1 + 1 + 1) + 1),
        (&json!({"type": "integer"}), "self > 3", 2),
        (&json!({"type": "integer"}), "optional.none().hasValue()", 2),
        (&json!({"type": "string", "maxLength": 10}), "self.startsWith('ab')", 2),
    ] {
        let declared = Declared::new(schema, false).unwrap();
        let program = Program::compile(text, &environment(declared.of.clone())).unwrap();
        assert_eq!(program.worst_cost(Some(&declared)), expected, "{text}");
    }
}

#[test]
fn lists_cost_what_they_hold() {
    let text = "lists.range(100).map(i, lists.range(100000)).size() > 0";
    let program = Program::compile(text, &environment(Type::Dyn)).unwrap();
    assert!(matches!(program.run(&&Object(Json::Null)).0, Err(RunError::TooExpensive)));
}
