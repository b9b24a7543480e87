//! Alphabet reduction for regular expressions that repeat large Unicode classes.
//!
//! The `regex` crate compiles a class to an automaton over UTF-8 and copies it for each repetition, so `\p{L}{1,63}`
//! takes megabytes. Go's `regexp` matches code points and needs one instruction. Here, code points that a pattern
//! cannot distinguish share one byte; pattern and text are translated to those bytes, and each class is one state.

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind};

/// The first symbol for non-ASCII code points. ASCII stands for itself.
const FIRST_SYMBOL: u8 = 0x80;

/// Maps each code point to a one-byte symbol.
#[derive(Debug)]
pub(super) struct Alphabet {
    /// The first code point of each non-ASCII interval, ascending, with the interval's symbol.
    intervals: Vec<(u32, u8)>,
    /// One code point for each symbol from [`FIRST_SYMBOL`] on.
    samples: Vec<u32>,
}

impl Alphabet {
    /// Returns the alphabet of a pattern and the pattern over it. `None` if the pattern is invalid, or has more than 64
    /// distinct non-ASCII classes and characters, or needs more than 128 symbols for them.
    pub(super) fn reduce(pattern: &str) -> Option<(Self, String)> {
        let hir = regex_syntax::parse(pattern)
            .ok()
            .filter(|hir| !hir.properties().look_set().contains_word_unicode())?;
        let mut classes = Vec::new();
        collect_classes(&hir, &mut classes)?;
        let ranges = classes.iter().flat_map(ClassUnicode::ranges);
        let bounds = ranges.flat_map(|range| [u32::from(range.start()), u32::from(range.end()) + 1]);
        let mut starts: Vec<_> = bounds.chain([FIRST_SYMBOL.into()]).collect();
        starts.sort_unstable();
        starts.dedup();

        let (mut alphabet, mut memberships) =
            (Self { intervals: Vec::new(), samples: Vec::new() }, Vec::new());
        for start in starts {
            let membership =
                classes.iter().fold(0_u64, |bits, class| bits << 1 | u64::from(contains(class, start)));
            let index = memberships.iter().position(|known| *known == membership).unwrap_or_else(|| {
                memberships.push(membership);
                alphabet.samples.push(start);
                memberships.len() - 1
            });
            alphabet.intervals.push((start, FIRST_SYMBOL.checked_add(u8::try_from(index).ok()?)?));
        }
        let mut reduced = "(?-u)".to_owned();
        alphabet.write(&hir, &mut reduced)?;
        Some((alphabet, reduced))
    }

    /// Translates a string to one symbol per character.
    pub(super) fn translate(&self, text: &str) -> Vec<u8> {
        let symbol = |character: char| match character.is_ascii() {
            true => character as u8,
            false => {
                self.intervals[self.intervals.partition_point(|(start, _)| *start <= character.into()) - 1].1
            }
        };
        text.chars().map(symbol).collect()
    }

    /// Appends the pattern over this alphabet to `out`.
    fn write(&self, hir: &Hir, out: &mut String) -> Option<()> {
        match hir.kind() {
            HirKind::Empty | HirKind::Look(_) => out.push_str(&hir.to_string()),
            HirKind::Literal(literal) => {
                let symbols = self.translate(std::str::from_utf8(&literal.0).ok()?);
                out.extend(symbols.iter().map(|symbol| format!(r"\x{symbol:02X}")));
            }
            HirKind::Class(class) => {
                let class = as_unicode(class)?;
                let ascii = class.iter().take_while(|range| range.start().is_ascii());
                let ascii = ascii.map(|range| (range.start() as u8, range.end().min('\x7f') as u8));
                let symbols = self.samples.iter().zip(FIRST_SYMBOL..=u8::MAX);
                let others = symbols.filter(|(sample, _)| contains(&class, **sample)).map(|(_, it)| (it, it));
                let members: String =
                    ascii.chain(others).map(|(low, high)| format!(r"\x{low:02X}-\x{high:02X}")).collect();
                // The syntax has no empty class.
                out.extend(["[", if members.is_empty() { "a&&b" } else { &members }, "]"]);
            }
            HirKind::Repetition(repetition) => {
                out.push_str("(?:");
                self.write(&repetition.sub, out)?;
                let max = repetition.max.map(|max| max.to_string()).unwrap_or_default();
                out.push_str(&format!(
                    "){{{},{max}}}{}",
                    repetition.min,
                    if repetition.greedy { "" } else { "?" }
                ));
            }
            HirKind::Capture(_) | HirKind::Concat(_) => {
                hir.kind().subs().iter().try_for_each(|sub| self.write(sub, out))?
            }
            HirKind::Alternation(alternatives) => {
                for (index, alternative) in alternatives.iter().enumerate() {
                    out.push_str(if index == 0 { "(?:" } else { "|" });
                    self.write(alternative, out)?;
                }
                out.push(')');
            }
        }
        Some(())
    }
}

/// Collects the distinct non-ASCII parts of a pattern's classes and literals. `None` if they exceed a `u64` bit set.
fn collect_classes(hir: &Hir, classes: &mut Vec<ClassUnicode>) -> Option<()> {
    let range = |start, end| ClassUnicode::new([ClassUnicodeRange::new(start, end)]);
    let mut add = |mut class: ClassUnicode| {
        class.intersect(&range(FIRST_SYMBOL.into(), char::MAX));
        if !class.ranges().is_empty() && !classes.contains(&class) {
            classes.push(class);
        }
        (classes.len() <= u64::BITS as usize).then_some(())
    };
    match hir.kind() {
        HirKind::Class(class) => add(as_unicode(class)?),
        HirKind::Literal(literal) => {
            let characters = std::str::from_utf8(&literal.0).ok()?.chars();
            characters.filter(|it| !it.is_ascii()).try_for_each(|it| add(range(it, it)))
        }
        other => other.subs().iter().try_for_each(|sub| collect_classes(sub, classes)),
    }
}

fn as_unicode(class: &Class) -> Option<ClassUnicode> {
    match class {
        Class::Unicode(class) => Some(class.clone()),
        Class::Bytes(class) => class.to_unicode_class(),
    }
}

fn contains(class: &ClassUnicode, code_point: u32) -> bool {
    let index = class.ranges().partition_point(|range| u32::from(range.end()) < code_point);
    class.ranges().get(index).is_some_and(|range| u32::from(range.start()) <= code_point)
}
