//! Regular expressions with Go's semantics and error messages, bounded in cost and cached.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock, PoisonError, RwLock};

use regex::{Regex, RegexBuilder, bytes};
use regex_syntax::ast::{self, Ast, ClassSet, ClassSetItem, Error, ErrorKind, parse::Parser};

use super::alphabet::Alphabet;
use super::go_syntax::normalize;
use crate::cel::nesting::with_stack;

/// The maximum length of a pattern.
const MAX_PATTERN_BYTES: usize = 32 * 1024;
/// The maximum estimated cost of compiling one pattern.
const MAX_PATTERN_COST: u64 = 1_000_000;
/// The memory limits of a compiled pattern and of one search's lazy DFA.
const MAX_COMPILED_BYTES: usize = 1 << 20;
const MAX_DFA_BYTES: usize = 1 << 19;
/// The capacity of the cache, in patterns and in their total cost.
const MAX_CACHED: usize = 512;
const MAX_CACHED_COST: u64 = 4_000_000;

/// Compilation costs, in units of about 32 bytes written.
const BASE_COST: u64 = 200;
const CHARACTER_COST: u64 = 4;
/// The cost of `.`, `\d`, `\s` or a negated class.
const SMALL_CLASS_COST: u64 = 100;
/// The cost of `\w` or `\pL`; a Unicode class has hundreds of ranges.
const LARGE_CLASS_COST: u64 = 1500;
/// The cost of case-folding a class that may span all of Unicode.
const FOLDING_COST: u64 = 17_000;
/// The compiler gives up at [`MAX_COMPILED_BYTES`], before it has spent this.
const MAX_AUTOMATON_COST: u64 = 64_000;
/// One unit of search cost, in input bytes times pattern positions.
const SEARCH_PER_UNIT: u64 = 128;
/// A pattern with a costlier automaton is compiled over a reduced [`Alphabet`].
const MAX_UNREDUCED_COST: u64 = 10_000;
/// Levels of a reduced pattern for each level of the original, at most.
const REDUCED_NESTING: usize = 4;

/// A compiled pattern.
#[derive(Debug)]
pub(crate) struct Pattern {
    engine: Engine,
    /// The estimated cost of compiling the pattern.
    pub(crate) cost: u64,
    /// The number of characters and classes, with counted repetitions expanded.
    positions: u64,
}

#[derive(Debug)]
enum Engine {
    Utf8(Regex),
    Reduced(Alphabet, bytes::Regex),
}

impl Pattern {
    pub(crate) fn is_match(&self, text: &str) -> bool {
        match &self.engine {
            Engine::Utf8(regex) => regex.is_match(text),
            Engine::Reduced(alphabet, regex) => regex.is_match(&alphabet.translate(text)),
        }
    }

    /// Calls `visit` with the byte range of each of the first `limit` matches, until it fails.
    pub(in crate::cel) fn for_each_match<E>(
        &self,
        text: &str,
        limit: usize,
        mut visit: impl FnMut(Range<usize>) -> Result<(), E>,
    ) -> Result<(), E> {
        match &self.engine {
            Engine::Utf8(regex) => {
                regex.find_iter(text).take(limit).try_for_each(|found| visit(found.range()))
            }
            Engine::Reduced(alphabet, regex) => {
                // Positions count characters and only grow, so one pass converts them to byte offsets.
                let mut offsets = text.char_indices().map(|(offset, _)| offset).enumerate().peekable();
                let mut offset = |position: usize| {
                    while offsets.next_if(|(index, _)| *index < position).is_some() {}
                    offsets.peek().map_or(text.len(), |(_, offset)| *offset)
                };
                regex
                    .find_iter(&alphabet.translate(text))
                    .take(limit)
                    .try_for_each(|found| visit(offset(found.start())..offset(found.end())))
            }
        }
    }

    /// The worst-case cost of a search: every position tried at every byte.
    pub(crate) fn search_cost(&self, bytes: usize) -> u64 {
        self.positions.max(1).saturating_mul(bytes as u64) / SEARCH_PER_UNIT
    }
}

/// Compiles a Go pattern through a process-wide cache. A cache miss adds its cost to `spent`.
pub(crate) fn cached(pattern: &str, spent: &mut u64) -> Result<Arc<Pattern>, String> {
    type Cache = HashMap<String, Result<Arc<Pattern>, String>>;
    static CACHE: LazyLock<RwLock<(Cache, u64)>> = LazyLock::new(RwLock::default);
    if let Some(known) = CACHE.read().unwrap_or_else(PoisonError::into_inner).0.get(pattern) {
        return known.clone();
    }
    // Parsing is charged even if it fails.
    *spent += pattern.len() as u64;
    let estimate = Estimate::of(pattern)?;
    *spent += estimate.cost();
    let compiled = compile(pattern, estimate).map(Arc::new);
    let mut cache = CACHE.write().unwrap_or_else(PoisonError::into_inner);
    if cache.0.len() >= MAX_CACHED || cache.1 > MAX_CACHED_COST {
        *cache = Default::default();
    }
    cache.0.insert(pattern.to_owned(), compiled.clone());
    cache.1 += estimate.cost();
    compiled
}

/// Compiles a Go pattern only to check it. The cache is bypassed, so that a CRD cannot evict the patterns in use.
pub fn validate(pattern: &str) -> Result<(), String> {
    compile(pattern, Estimate::of(pattern)?).map(drop)
}

/// An upper bound on the cost of compiling a pattern, from its syntax alone.
pub(crate) fn cost(pattern: &str) -> u64 {
    Estimate::of(pattern).map_or(pattern.len() as u64, Estimate::cost)
}

/// Checks a pattern cheaply: a costly one is parsed but not compiled.
pub(in crate::cel) fn seems_valid(pattern: &str) -> bool {
    Estimate::of(pattern).is_ok_and(|it| it.cost() > 2 * LARGE_CLASS_COST || cached(pattern, &mut 0).is_ok())
}

/// Whether `text` contains a match of `pattern`.
pub(in crate::cel) fn is_match(pattern: &str, text: &str) -> Result<bool, String> {
    Ok(cached(pattern, &mut 0)?.is_match(text))
}

/// Returns the first `limit` matches of `pattern` in `text`.
pub(super) fn find_all(pattern: &str, text: &str, limit: usize) -> Result<Vec<String>, String> {
    let mut found = Vec::new();
    let Ok(()) = cached(pattern, &mut 0)?.for_each_match::<std::convert::Infallible>(text, limit, |range| {
        found.push(text[range].to_owned());
        Ok(())
    });
    Ok(found)
}

fn compile(pattern: &str, estimate: Estimate) -> Result<Pattern, String> {
    let pattern = to_regex_syntax(&normalize(pattern));
    let build =
        || match (estimate.automaton > MAX_UNREDUCED_COST).then(|| Alphabet::reduce(&pattern)).flatten() {
            Some((alphabet, reduced)) => bytes::RegexBuilder::new(&reduced)
                .nest_limit(u32::MAX)
                .size_limit(MAX_COMPILED_BYTES)
                .dfa_size_limit(MAX_DFA_BYTES)
                .build()
                .map(|regex| Engine::Reduced(alphabet, regex)),
            None => RegexBuilder::new(&pattern)
                .size_limit(MAX_COMPILED_BYTES)
                .dfa_size_limit(MAX_DFA_BYTES)
                .build()
                .map(Engine::Utf8),
        };
    // The compiler recurses over the pattern.
    let engine = with_stack(REDUCED_NESTING * estimate.depth, build)
        .map_err(|error| format!("error parsing regexp: {error}"))?;
    Ok(Pattern { engine, cost: estimate.cost(), positions: estimate.positions })
}

/// Rewrites a Go pattern for the `regex` crate. `\d`, `\s`, `\w` and `\b` become ASCII-only, as in Go. Groups become
/// non-capturing: nothing reads them, and a search would need memory for each group in each NFA state.
fn to_regex_syntax(pattern: &str) -> String {
    let Ok(tree) = Parser::new().parse(pattern) else { return pattern.to_owned() };
    let Ok(replacements) = ast::visit(&tree, Rewriter(Vec::new()));
    let (mut rewritten, mut copied) = (String::new(), 0);
    for (span, replacement) in replacements {
        rewritten.push_str(&pattern[copied..span.start.offset]);
        rewritten.push_str(&replacement);
        copied = span.end.offset;
    }
    rewritten + &pattern[copied..]
}

/// Collects the replacements of [`to_regex_syntax`], from left to right.
struct Rewriter(Vec<(ast::Span, String)>);

impl Rewriter {
    fn replace(&mut self, class: &ast::ClassPerl) {
        let members = match class.kind {
            ast::ClassPerlKind::Digit => "0-9",
            ast::ClassPerlKind::Space => r"\t\n\f\r\x20",
            ast::ClassPerlKind::Word => "0-9A-Za-z_",
        };
        self.0.push((class.span, format!("[{}{members}]", if class.negated { "^" } else { "" })));
    }
}

impl ast::Visitor for Rewriter {
    type Output = Vec<(ast::Span, String)>;
    type Err = std::convert::Infallible;

    fn finish(self) -> Result<Self::Output, Self::Err> {
        Ok(self.0)
    }

    fn visit_pre(&mut self, tree: &Ast) -> Result<(), Self::Err> {
        match tree {
            Ast::ClassPerl(class) => self.replace(class),
            Ast::Assertion(assertion) if assertion.kind == ast::AssertionKind::WordBoundary => {
                self.0.push((assertion.span, r"(?-u:\b)".to_owned()));
            }
            Ast::Assertion(assertion) if assertion.kind == ast::AssertionKind::NotWordBoundary => {
                self.0.push((assertion.span, r"(?-u:\B)".to_owned()));
            }
            Ast::Group(group) if group.is_capturing() => {
                self.0.push((ast::Span::new(group.span.start, group.ast.span().start), "(?:".to_owned()));
            }
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Self::Err> {
        if let ClassSetItem::Perl(class) = item {
            self.replace(class);
        }
        Ok(())
    }
}

/// The costs of a pattern, estimated from its syntax tree.
#[derive(Clone, Copy, Default)]
struct Estimate {
    positions: u64,
    /// The cost of building the automaton, which repetitions multiply.
    automaton: u64,
    /// The cost of building the classes.
    classes: u64,
    /// The cost of case-folding the classes, if a flag asks for it.
    folding: u64,
    ignores_case: bool,
    depth: usize,
}

impl Estimate {
    fn of(pattern: &str) -> Result<Self, String> {
        let too_large = |limit: String| Err(format!("error parsing regexp: expression too large: {limit}"));
        if pattern.len() > MAX_PATTERN_BYTES {
            return too_large(format!("may not be more than {MAX_PATTERN_BYTES} bytes"));
        }
        // The parser does not recurse, and rejects more than 250 levels.
        let tree = Parser::new().parse(&normalize(pattern)).map_err(|error| {
            // The message quotes the pattern as it was written, where that has the same error.
            let original =
                Parser::new().parse(pattern).err().filter(|original| original.kind() == error.kind());
            let error = original.unwrap_or(error);
            format!("error parsing regexp: {}", go_error(&error).unwrap_or_else(|| error.to_string()))
        })?;
        let mut estimate = Self::default();
        estimate.add(&tree, 1, 1);
        if estimate.cost() > MAX_PATTERN_COST {
            return too_large(format!("its estimated cost to compile exceeds {MAX_PATTERN_COST}"));
        }
        Ok(estimate)
    }

    fn cost(self) -> u64 {
        let folding = if self.ignores_case { self.folding } else { 0 };
        BASE_COST + self.automaton.min(MAX_AUTOMATON_COST) + self.classes + folding
    }

    /// Adds a node that the automaton contains `times` times.
    fn add(&mut self, tree: &Ast, times: u64, depth: usize) {
        self.depth = self.depth.max(depth);
        let ignores_case = |flags: &ast::Flags| flags.flag_state(ast::Flag::CaseInsensitive) == Some(true);
        let cost = match tree {
            Ast::Concat(all) => return all.asts.iter().for_each(|part| self.add(part, times, depth + 1)),
            Ast::Alternation(all) => {
                return all.asts.iter().for_each(|part| self.add(part, times, depth + 1));
            }
            Ast::Group(group) => {
                self.ignores_case |= group.flags().is_some_and(ignores_case);
                return self.add(&group.ast, times, depth + 1);
            }
            Ast::Repetition(repeated) => {
                use ast::RepetitionRange::{AtLeast, Bounded, Exactly};
                let count = match repeated.op.kind {
                    ast::RepetitionKind::Range(Exactly(count) | AtLeast(count) | Bounded(_, count)) => count,
                    _ => 1,
                };
                return self.add(&repeated.ast, times.saturating_mul(count.max(1).into()), depth + 1);
            }
            Ast::Flags(set) => {
                self.ignores_case |= ignores_case(&set.flags);
                CHARACTER_COST
            }
            Ast::Empty(_) | Ast::Literal(_) | Ast::Assertion(_) => CHARACTER_COST,
            Ast::Dot(_) => SMALL_CLASS_COST,
            Ast::ClassPerl(class) => perl_cost(class),
            Ast::ClassUnicode(_) => self.wide(LARGE_CLASS_COST),
            Ast::ClassBracketed(class) => {
                self.class(&class.kind) + u64::from(class.negated) * SMALL_CLASS_COST
            }
        };
        self.classes += cost.div_ceil(8);
        self.positions = self.positions.saturating_add(times);
        self.automaton = self.automaton.saturating_add(cost.saturating_mul(times));
    }

    /// Records a class that may span all of Unicode, and returns `cost`.
    fn wide(&mut self, cost: u64) -> u64 {
        self.folding += FOLDING_COST;
        cost
    }

    fn class(&mut self, set: &ClassSet) -> u64 {
        match set {
            ClassSet::Item(item) => self.item(item),
            ClassSet::BinaryOp(both) => self.class(&both.lhs) + self.class(&both.rhs) + self.wide(0),
        }
    }

    fn item(&mut self, item: &ClassSetItem) -> u64 {
        match item {
            ClassSetItem::Union(union) => union.items.iter().map(|item| self.item(item)).sum(),
            ClassSetItem::Bracketed(class) => self.class(&class.kind) + self.wide(SMALL_CLASS_COST),
            ClassSetItem::Unicode(_) => self.wide(LARGE_CLASS_COST),
            ClassSetItem::Perl(class) => self.wide(perl_cost(class)),
            ClassSetItem::Range(range) if !range.end.c.is_ascii() => self.wide(SMALL_CLASS_COST),
            ClassSetItem::Ascii(class) if class.negated => self.wide(SMALL_CLASS_COST),
            _ => CHARACTER_COST,
        }
    }
}

fn perl_cost(class: &ast::ClassPerl) -> u64 {
    if class.kind == ast::ClassPerlKind::Word { LARGE_CLASS_COST } else { SMALL_CLASS_COST }
}

/// Formats a syntax error as Go does; `None` if Go has no equivalent.
fn go_error(error: &Error) -> Option<String> {
    let (pattern, span) = (error.pattern(), error.span());
    let snippet = &pattern[span.start.offset..span.end.offset];
    let (what, quoted) = match error.kind() {
        ErrorKind::GroupUnclosed => ("missing closing )", pattern),
        ErrorKind::GroupUnopened => ("unexpected )", pattern),
        ErrorKind::ClassUnclosed => ("missing closing ]", &pattern[span.start.offset..]),
        ErrorKind::ClassRangeInvalid => ("invalid character class range", snippet),
        ErrorKind::RepetitionMissing => {
            let operator = &pattern[span.start.offset..];
            ("missing argument to repetition operator", &operator[..operator.len().min(1)])
        }
        ErrorKind::RepetitionCountInvalid => ("invalid repeat count", snippet),
        ErrorKind::EscapeUnexpectedEof => ("trailing backslash at end of expression", ""),
        ErrorKind::EscapeUnrecognized | ErrorKind::UnsupportedBackreference => {
            ("invalid escape sequence", snippet)
        }
        ErrorKind::UnsupportedLookAround | ErrorKind::FlagUnrecognized => {
            ("invalid or unsupported Perl syntax", snippet)
        }
        _ => return None,
    };
    Some(format!("{what}: `{quoted}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn perl_classes_are_ascii_as_in_go() {
        for (pattern, matching, other) in [
            (r"^\w{1,32}$", "a_1", "é"),
            (r":[\w][\w.-]{0,127}$", "nginx:1.27-a", "nginx:é"),
            (r"^\d+\D$", "12٣", "٣a"),
            (r"^[^\s]\s\S$", "\u{a0} \u{a0}", "a\u{b}a"),
            (r"a\b", "aé", "ab"),
            (r"^\\w[\W-]$", r"\wé", r"\wa"),
        ] {
            let regex = cached(pattern, &mut 0).unwrap();
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
    }

    #[test]
    fn syntax_errors_match_go() {
        for (pattern, expected) in [
            ("a(b", "missing closing ): `a(b`"),
            ("a)b", "unexpected ): `a)b`"),
            ("a[b", "missing closing ]: `[b`"),
            ("a[z-b]", "invalid character class range: `z-b`"),
            ("*a", "missing argument to repetition operator: `*`"),
            ("a{3,1}", "invalid repeat count: `{3,1}`"),
            ("a\\", "trailing backslash at end of expression: ``"),
            ("a\\1", "invalid escape sequence: `\\1`"),
            ("a\\y", "invalid escape sequence: `\\y`"),
            ("a(?!b)", "invalid or unsupported Perl syntax: `(?!`"),
        ] {
            let error = cached(pattern, &mut 0).unwrap_err();
            assert_eq!(error, format!("error parsing regexp: {expected}"));
        }
    }

    #[test]
    fn groups_do_not_capture() {
        assert_eq!(to_regex_syntax(r"(a)(?P<x>b|(\d))()(?i:c)[(]"), r"(?:a)(?:b|(?:[0-9]))(?:)(?i:c)[(]");
    }

    #[test]
    fn repeated_unicode_classes_compile() {
        for (pattern, unit, max, other) in [
            (r"^\p{L}{1,63}$", "é", 63, "é1"),
            (r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{0,256}$", "世", 256, "a€"),
            (r"(?i)^[\p{Lu}\p{M}\p{S}\p{P}]{1,1000}$", "😀", 1000, "٣"),
            (r"^[^\s]{1,1000}$", "\u{10ffff}", 1000, "é é"),
            (r"^(\pL|\pN\.?){2,500}$", "𝔸", 500, "é"),
        ] {
            assert_eq!(
                [unit.repeat(max), unit.repeat(max + 1), other.to_owned()]
                    .map(|text| is_match(pattern, &text)),
                [Ok(true), Ok(false), Ok(false)],
                "{pattern}"
            );
        }
        assert!(validate(r"((\pL{1000}){1000}){1000}").unwrap_err().contains("size limit"));
    }

    #[test]
    fn a_reduced_alphabet_finds_the_same_matches() {
        let text = "Ünï cödé_世界 12٣\nſK😀\u{d7ff}\u{e000}\u{10ffff}éé";
        for pattern in [
            r"\pL{1,8}",
            r"\pL{2,8}?",
            r"\pN{0,8}",
            r"(?:\p{Lu}{1,8})?",
            r"(?i)sk|É|世界|\PL{8}",
            r"(?m)^\pL{1,8}|[^\pL]{1,8}$",
            r"\b\pL{1,8}|[^\s\S]",
            r"(?s).{3}|\pL{8}",
            r"[\x{d7ff}-\x{e000}]|\pS{1,8}",
        ] {
            assert!(matches!(cached(pattern, &mut 0).unwrap().engine, Engine::Reduced(..)), "{pattern}");
            let reference = Regex::new(&to_regex_syntax(pattern)).unwrap();
            let expected: Vec<_> = reference.find_iter(text).map(|found| found.as_str()).collect();
            assert_eq!(find_all(pattern, text, usize::MAX).unwrap(), expected, "{pattern}");
        }
    }
}
