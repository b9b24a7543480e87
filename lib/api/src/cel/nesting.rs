//! Limits on an expression's length and depth, checked before the recursive parser runs, and the stack that it needs.

use super::issue::Issue;

/// The maximum length of an expression in characters, as in cel-go.
pub(super) const MAX_LENGTH: usize = 100_000;
/// The maximum depth of brackets and of the checked tree. cel-go applies it before macros are expanded.
/// Chains of `&&` and `||` are balanced, so they add few levels.
pub(super) const MAX_DEPTH: usize = 250;
/// The maximum number of operators with no `&&`, `||` or comma between them. Not every one adds a level to the tree.
const MAX_CHAIN: usize = 2000;

/// Stack for one level of brackets in the parser, unoptimized. Only what is used takes memory.
const PARSER_STACK_PER_BRACKET: usize = 256 * 1024;
/// Stack for each byte of a chain such as `1+1+1`, of which [`check`] may miss some in malformed text.
const PARSER_STACK_PER_BYTE: usize = 4 * 1024;
/// Stack for one level of the tree in the checker, the evaluator and the estimator, unoptimized.
const STACK_PER_LEVEL: usize = 16 * 1024;
/// Stack for what is called at the leaves: library functions, the regex compiler, the authorizer.
const LEAF_STACK: usize = 512 * 1024;

/// Rejects a text that is too long or nested too deeply.
pub(super) fn check(text: &str) -> Result<(), Issue> {
    if text.len() > MAX_LENGTH && text.chars().count() > MAX_LENGTH {
        let size = text.chars().count();
        let message = format!("expression code point size exceeds limit: size: {size}, limit {MAX_LENGTH}");
        return Err(Issue::at(1, 1, message));
    }
    // For each open bracket, the length of the chain that leads to it.
    let (mut open, mut chain, mut at) = (Vec::new(), 0, 0);
    let bytes = text.as_bytes();
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'\'' | b'"' => at = string_end(bytes, at),
            b'/' if bytes.get(at + 1) == Some(&b'/') => {
                at += bytes[at..].iter().take_while(|byte| **byte != b'\n').count();
            }
            b'(' | b'[' | b'{' => {
                chain += 1;
                open.push(chain);
            }
            b')' | b']' | b'}' => chain = open.pop().unwrap_or(chain),
            b',' | b'&' | b'|' => chain = open.last().copied().unwrap_or_default(),
            b'+' | b'-' | b'*' | b'/' | b'%' | b'<' | b'>' | b'=' | b'!' | b'.' | b'?' => chain += 1,
            _ => {}
        }
        if open.len() > MAX_DEPTH || chain > MAX_CHAIN {
            return Err(Issue::at_offset(text, at, too_deep()));
        }
        at += 1;
    }
    Ok(())
}

/// The message for an expression past [`MAX_DEPTH`].
pub(super) fn too_deep() -> String {
    format!("expression recursion limit exceeded: {MAX_DEPTH}")
}

/// Parses and checks on a stack that suffices for any text of this length, whatever the thread has left.
pub(super) fn with_parser_stack<T>(text: &str, compile: impl FnOnce() -> T) -> T {
    let levels = text.bytes().filter(|byte| b"([{?".contains(byte)).count().min(MAX_DEPTH);
    let checker = text.len().min(MAX_DEPTH) * STACK_PER_LEVEL;
    let size = LEAF_STACK + checker + levels * PARSER_STACK_PER_BRACKET + text.len() * PARSER_STACK_PER_BYTE;
    stacker::maybe_grow(size, size, compile)
}

/// Walks a checked tree of this depth on a stack that suffices.
pub(super) fn with_stack<T>(depth: usize, walk: impl FnOnce() -> T) -> T {
    let size = LEAF_STACK + depth * STACK_PER_LEVEL;
    stacker::maybe_grow(size, 2 * size, walk)
}

/// The offset of the closing quote of the string literal that begins at `start`.
fn string_end(bytes: &[u8], start: usize) -> usize {
    let is_raw = matches!(bytes[..start].last(), Some(b'r' | b'R'));
    let triple = [bytes[start]; 3];
    let quote = if bytes[start..].starts_with(&triple) { &triple[..] } else { &triple[..1] };
    let mut at = start + quote.len();
    while at < bytes.len() && !bytes[at..].starts_with(quote) {
        at += if bytes[at] == b'\\' && !is_raw { 2 } else { 1 };
    }
    at + quote.len() - 1
}
