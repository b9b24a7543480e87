//! Builds JSON values from libyaml's events, resolving aliases and merge keys as go-yaml does.

use std::collections::HashMap;
use std::io::{Chain, Read};

use libyaml_safer::{ErrorKind, Event, EventData, Parser, ScalarStyle};
use serde_json::{Map, Value};

use super::YamlError;
use super::scalar;
use crate::limits::{self, Size, clipped};

/// The maximum nesting depth, as for JSON.
const MAX_DEPTH: usize = 128;
/// The maximum size of a document's expanded aliases, in bytes.
const MAX_ALIAS_BYTES: usize = 4 << 20;
/// A short document's aliases may expand to this and [`MAX_ALIAS_RATIO`] times its length.
const MIN_ALIAS_BYTES: usize = 64 << 10;
const MAX_ALIAS_RATIO: usize = 100;
/// The size charged for a copied scalar, in addition to its text.
const SCALAR_BYTES: usize = 4;
/// The size charged for a copied map or list, in addition to its content.
const CONTAINER_BYTES: usize = 64;
/// The parser searches all directives for each directive and each tag.
const MAX_TAG_DIRECTIVES: usize = 100;
/// The parser copies the prefix into each tag.
const MAX_TAG_PREFIX: usize = 1024;
/// The maximum number of duplicate keys that are reported.
const MAX_DUPLICATES: usize = 100;
const MERGE_TAG: &str = "tag:yaml.org,2002:merge";

pub(super) struct Node {
    pub(super) line: u64,
    pub(super) content: Content,
}

/// A scalar as it is written.
#[derive(Clone)]
pub(super) struct Verbatim {
    pub(super) text: String,
    pub(super) tag: Option<String>,
    /// Whether it has neither quotes nor a tag.
    pub(super) is_plain: bool,
}

pub(super) enum Content {
    Scalar(Value),
    Verbatim(Verbatim),
    /// The key `<<`.
    Merge,
    List(Vec<usize>),
    /// Alternating keys and values.
    Map(Vec<usize>),
    Alias(String, usize),
}

struct Document {
    nodes: Vec<Node>,
    value: Value,
    duplicates: Vec<String>,
}

/// Reads the documents of a stream one at a time.
pub(super) struct Documents<'a> {
    parser: Parser<Chain<&'a [u8], &'static [u8]>>,
    /// Set if the last line has no line break, to whether it is blank. The parser gets an extra break then, since it
    /// panics on a block scalar without one.
    open_line: Option<bool>,
    size: u64,
    /// The offset that the parser has reached.
    position: u64,
    /// Whether the limits of an object apply to each document.
    is_limited: bool,
    /// Whether scalars stay unresolved, and errors have the exact line instead of go-yaml's.
    is_verbatim: bool,
}

impl<'a> Documents<'a> {
    pub(super) fn new(text: &'a [u8]) -> Result<Self, YamlError> {
        if count_tag_directives(text) > MAX_TAG_DIRECTIVES {
            return Err(YamlError::syntax(format!("more than {MAX_TAG_DIRECTIVES} %TAG directives")));
        }
        let mut parser = Parser::new();
        let last = text.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        let open_line = (!last.is_empty()).then(|| last.iter().all(|byte| *byte == b' '));
        parser.set_input(text.chain(if open_line.is_some() { &b"\n"[..] } else { b"" }));
        Ok(Self {
            parser,
            open_line,
            size: text.len() as u64,
            position: 0,
            is_limited: false,
            is_verbatim: false,
        })
    }

    pub(super) fn limited(self) -> Self {
        Self { is_limited: true, ..self }
    }

    pub(super) fn verbatim(self) -> Self {
        Self { is_verbatim: true, ..self }
    }

    fn event(&mut self) -> Result<Event, YamlError> {
        // Some malformed input makes the library panic. The parser is never used again after an error.
        let parsed = unwind::catch(|| self.parser.parse());
        let on_panic = |_| YamlError::syntax("did not find expected whitespace or line break".to_owned());
        let convert = if self.is_verbatim { exact_syntax_error } else { syntax_error };
        let mut event = parsed.map_err(on_panic)?.map_err(|error| convert(&error))?;
        if let EventData::Scalar { value, style: ScalarStyle::Literal | ScalarStyle::Folded, .. } =
            &mut event.data
            && let Some(is_blank) = self.open_line
            && event.end_mark.index > self.size
        {
            // The added line break is not part of the block scalar.

            if value.ends_with("\n\n") || value.ends_with('\n') && !is_blank {
                value.pop();
            }
        }
        self.position = event.end_mark.index;
        Ok(event)
    }

    /// The next document and its duplicate key errors; `None` after the last one.
    pub(super) fn next(&mut self) -> Result<Option<(Value, Vec<String>)>, YamlError> {
        Ok(self.next_document()?.map(|document| (document.value, document.duplicates)))
    }

    /// The nodes of the next document, the root first. Its aliases, keys and merges are valid, and within the limits.
    pub(super) fn next_nodes(&mut self) -> Result<Option<Vec<Node>>, YamlError> {
        Ok(self.next_document()?.map(|document| document.nodes))
    }

    fn next_document(&mut self) -> Result<Option<Document>, YamlError> {
        loop {
            match self.event()?.data {
                EventData::StreamEnd => return Ok(None),
                EventData::DocumentStart { tag_directives, .. } => {
                    if tag_directives.iter().any(|directive| directive.prefix.len() > MAX_TAG_PREFIX) {
                        let message = format!("a %TAG prefix is longer than {MAX_TAG_PREFIX} bytes");
                        return Err(YamlError::syntax(message));
                    }
                    break;
                }
                _ => {}
            }
        }
        let start = self.position;
        let nodes = self.nodes()?;
        let length = usize::try_from(self.position.saturating_sub(start)).unwrap_or(usize::MAX);
        let mut builder = Builder {
            nodes: &nodes,
            max_copied: MAX_ALIAS_BYTES.min(MIN_ALIAS_BYTES + length.min(MAX_ALIAS_BYTES) * MAX_ALIAS_RATIO),
            ..Builder::default()
        };
        let value = builder.value(0, 0)?;
        let duplicates = builder.duplicates;
        Ok(Some(Document { nodes, value, duplicates }))
    }

    /// Reads the nodes of one document, the root first.
    fn nodes(&mut self) -> Result<Vec<Node>, YamlError> {
        let (mut nodes, mut anchors, mut open) = (Vec::<Node>::new(), HashMap::new(), Vec::<usize>::new());
        let mut size = Size::default();
        loop {
            let event = self.event()?;
            let (anchor, content) = match event.data {
                EventData::Scalar { anchor, tag, value, plain_implicit, .. } => {
                    let is_merge = value == "<<" && (plain_implicit || tag.as_deref() == Some(MERGE_TAG));
                    let content = if is_merge {
                        Content::Merge
                    } else if self.is_verbatim {
                        Content::Verbatim(Verbatim { text: value, tag, is_plain: plain_implicit })
                    } else {
                        Content::Scalar(scalar::resolve(tag.as_deref(), plain_implicit, value)?)
                    };
                    (anchor, content)
                }
                EventData::SequenceStart { anchor, .. } => (anchor, Content::List(Vec::new())),
                EventData::MappingStart { anchor, .. } => (anchor, Content::Map(Vec::new())),
                EventData::Alias { anchor } => {
                    let unknown = || YamlError::syntax(format!("unknown anchor '{anchor}' referenced"));
                    let target = *anchors.get(&anchor).ok_or_else(unknown)?;
                    (None, Content::Alias(anchor, target))
                }
                _ => {
                    open.pop();
                    if open.is_empty() {
                        return Ok(nodes);
                    }
                    continue;
                }
            };
            let at = nodes.len();
            if let Some(anchor) = anchor {
                anchors.insert(anchor, at);
            }
            if let Some(Content::List(inner) | Content::Map(inner)) =
                open.last().map(|&parent| &mut nodes[parent].content)
            {
                size.containers += usize::from(inner.is_empty());
                inner.push(at);
            }
            size.values += 1;
            if self.is_limited
                && let Some(message) = size.excess()
            {
                return Err(YamlError::syntax(format!("line {}: {message}", event.start_mark.line + 1)));
            }
            let is_container = matches!(content, Content::List(_) | Content::Map(_));
            nodes.push(Node { line: event.start_mark.line + 1, content });
            if is_container {
                open.push(at);
                if self.is_limited && open.len() > limits::MAX_DEPTH {
                    return Err(YamlError::syntax(limits::too_deep()));
                } else if open.len() > MAX_DEPTH {
                    return Err(too_deep());
                }
            } else if open.is_empty() {
                return Ok(nodes);
            }
        }
    }
}

/// Counts occurrences of `%TAG !`, in UTF-8 or UTF-16.
fn count_tag_directives(text: &[u8]) -> usize {
    let is_directive = |rest: &&[u8]| {
        let mut rest = rest.iter().filter(|byte| **byte != 0);
        rest.by_ref().take(3).eq(b"TAG")
            && matches!(rest.next(), Some(b' ' | b'\t'))
            && rest.find(|byte| !matches!(byte, b' ' | b'\t')) == Some(&b'!')
    };
    if text.contains(&b'%') {
        text.split(|byte| *byte == b'%').skip(1).filter(is_directive).count()
    } else {
        0
    }
}

fn too_deep() -> YamlError {
    YamlError::syntax(format!("exceeded max depth of {MAX_DEPTH}"))
}

/// Converts a parser error. go-yaml reports a zero-based line for all but scanner errors.
fn syntax_error(error: &libyaml_safer::Error) -> YamlError {
    let line = |mark: Option<libyaml_safer::Mark>| mark.map_or(0, |mark| mark.line);
    let line = match (line(error.problem_mark()), error.kind()) {
        (0, _) => line(error.context_mark()),
        (line, ErrorKind::Scanner) => line + 1,
        (line, _) => line,
    };
    let prefix = if line == 0 { String::new() } else { format!("line {line}: ") };
    YamlError::syntax(format!("{prefix}{}", error.problem()))
}

/// Converts a parser error. The cause, such as a bracket that is not closed, may be where the enclosing value starts.
fn exact_syntax_error(error: &libyaml_safer::Error) -> YamlError {
    let [line, start] = [error.problem_mark(), error.context_mark()].map(|mark| Some(mark?.line + 1));
    let problem = error.problem();
    YamlError::syntax(match (line, start) {
        (Some(line), Some(start)) if start < line => {
            format!("line {line}: {problem}, in the value from line {start}")
        }
        (Some(line), _) => format!("line {line}: {problem}"),
        (None, _) => problem.to_string(),
    })
}

/// Builds a value from nodes, replacing each alias with a copy of its anchor.
#[derive(Default)]
struct Builder<'a> {
    nodes: &'a [Node],
    /// The aliases that are being expanded.
    open: Vec<usize>,
    built: usize,
    /// How many of the built values came from aliases.
    repeated: usize,
    /// Bytes that aliases have expanded to.
    copied: usize,
    max_copied: usize,
    duplicates: Vec<String>,
}

impl Builder<'_> {
    fn value(&mut self, at: usize, depth: usize) -> Result<Value, YamlError> {
        self.count(at, depth)?;
        Ok(match &self.nodes[at].content {
            Content::Scalar(value) => value.clone(),
            Content::Verbatim(scalar) => scalar.text.as_str().into(),
            Content::Merge => "<<".into(),
            Content::List(items) => {
                items.iter().map(|&item| self.value(item, depth + 1)).collect::<Result<_, _>>()?
            }
            Content::Map(_) => {
                let mut map = Map::new();
                self.fill(&mut map, at, depth)?;
                map.into()
            }
            Content::Alias(name, target) => {
                self.expand_alias(at, name, |builder| builder.value(*target, depth + 1))?
            }
        })
    }

    /// Counts a node against the limits on depth and alias expansion, including go-yaml's alias ratio.
    fn count(&mut self, at: usize, depth: usize) -> Result<(), YamlError> {
        const RATIO_RANGE_LOW: f64 = 400_000.0;
        const RATIO_RANGE_HIGH: f64 = 4_000_000.0;
        if depth > MAX_DEPTH {
            return Err(too_deep());
        }
        if !self.open.is_empty() {
            self.copied += match &self.nodes[at].content {
                Content::Scalar(Value::String(text)) | Content::Verbatim(Verbatim { text, .. }) => {
                    SCALAR_BYTES + text.len()
                }
                Content::List(_) | Content::Map(_) => CONTAINER_BYTES,
                _ => SCALAR_BYTES,
            };
        }
        if self.copied > self.max_copied {
            let limit = format!("aliases may expand to {} bytes", self.max_copied);
            return Err(YamlError::syntax(format!("document contains excessive aliasing: {limit}")));
        }
        self.built += 1;
        self.repeated += usize::from(!self.open.is_empty());
        let built = self.built as f64;
        let allowed =
            0.99 - 0.89 * ((built - RATIO_RANGE_LOW) / (RATIO_RANGE_HIGH - RATIO_RANGE_LOW)).clamp(0.0, 1.0);
        if self.repeated > 100 && self.built > 1000 && self.repeated as f64 / built > allowed {
            return Err(YamlError::syntax("document contains excessive aliasing".to_owned()));
        }
        Ok(())
    }

    fn expand_alias<T>(
        &mut self,
        alias: usize,
        name: &str,
        build: impl FnOnce(&mut Self) -> Result<T, YamlError>,
    ) -> Result<T, YamlError> {
        if self.open.contains(&alias) {
            return Err(YamlError::syntax(format!("anchor '{name}' value contains itself")));
        }
        self.open.push(alias);
        let result = build(self);
        self.open.pop();
        result
    }

    fn fill(&mut self, map: &mut Map<String, Value>, at: usize, depth: usize) -> Result<(), YamlError> {
        let nodes = self.nodes;
        let Content::Map(entries) = &nodes[at].content else { return Ok(()) };
        for &[key, value] in entries.as_chunks().0 {
            if matches!(nodes[key].content, Content::Merge) {
                self.merge(map, value, depth)?;
                continue;
            }
            let key = self.value(key, depth + 1)?;
            let name = match &key {
                Value::String(name) => name.clone(),
                Value::Bool(_) | Value::Number(_) => key.to_string(),
                _ => return Err(YamlError::syntax(format!("invalid map key: {key}"))),
            };
            let inner = self.value(value, depth + 1)?;
            if map.insert(name, inner).is_some() && self.duplicates.len() < MAX_DUPLICATES {
                let key = key.to_string();
                let (line, key) = (nodes[value].line, clipped(&key));
                self.duplicates.push(format!("line {line}: key {key} already set in map"));
            }
        }
        Ok(())
    }

    /// Applies `<<: *base`, or a list of such maps, of which earlier ones win.
    fn merge(&mut self, map: &mut Map<String, Value>, at: usize, depth: usize) -> Result<(), YamlError> {
        self.count(at, depth)?;
        let nodes = self.nodes;
        let sources = match &nodes[at].content {
            Content::List(items) => &items[..],
            _ => &[at],
        };
        for &source in sources.iter().rev() {
            self.count(source, depth)?;
            match &nodes[source].content {
                Content::Map(_) => self.fill(map, source, depth + 1)?,
                Content::Alias(name, target) if matches!(nodes[*target].content, Content::Map(_)) => {
                    self.expand_alias(source, name, |builder| builder.fill(map, *target, depth + 1))?;
                }
                _ => {
                    let message = "map merge requires map or sequence of maps as the value";
                    return Err(YamlError::syntax(message.to_owned()));
                }
            }
        }
        Ok(())
    }
}
