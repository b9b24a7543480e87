//! The path to the value that is being decoded, and Go's messages for a value of the wrong type.

use std::fmt::{self, Write};

use crate::limits::clipped;
use crate::schema::{Field, Shape, Struct, StructRef, Type};

/// A path, as a linked list on the stack.
pub(super) struct Path<'a> {
    pub(super) parent: Option<&'a Path<'a>>,
    pub(super) step: Step<'a>,
}

/// One step from an object to a value within.
pub(super) enum Step<'a> {
    Root,
    Field(&'a Struct, &'a Field),
    Key(&'a str),
    Index(usize),
}

impl Path<'_> {
    pub(super) const ROOT: Self = Self { parent: None, step: Step::Root };

    pub(super) fn steps(&self) -> Vec<&Step<'_>> {
        let mut steps: Vec<_> =
            std::iter::successors(Some(self), |path| path.parent).map(|path| &path.step).collect();
        steps.reverse();
        steps
    }

    /// In a custom resource, the path of the `ObjectMeta` that this path is in: its own, or an embedded resource's.
    pub(super) fn enclosing_metadata(&self) -> Option<&Self> {
        std::iter::successors(Some(self), |path| path.parent).find(|path| {
            matches!(path.step, Step::Field(fields, field)
                if !fields.typed && matches!(field.kind.shape, Shape::Struct(StructRef::BuiltIn(_))))
        })
    }

    /// Whether the path names a field of the object itself.
    pub(super) fn is_top_level(&self) -> bool {
        self.parent.is_some_and(|parent| parent.parent.is_none())
    }

    /// Go's `cannot unmarshal` message for the value at this path.
    pub(super) fn mismatch(&self, found: &str, expected: &str) -> String {
        let mut names = Vec::new();
        let mut owner: Option<&Struct> = None;
        for step in self.steps() {
            // A custom resource's metadata is decoded separately, so only typed fields count.
            if let Step::Field(fields, field) = step
                && fields.typed
            {
                names.extend(Some(field.embedded).filter(|embedded| !embedded.is_empty()));
                names.push(&field.name);
                owner = Some(fields);
            }
        }
        let expected = go_type(expected, owner.map_or("v1", |owner| owner.package));
        let message = match owner {
            Some(owner) => {
                let field = names.join(".");
                format!(
                    "json: cannot unmarshal {found} into Go struct field {}.{field} of type {expected}",
                    owner.name
                )
            }
            None => format!("json: cannot unmarshal {found} into Go value of type {expected}"),
        };

        match self.enclosing_metadata().filter(|metadata| !metadata.is_top_level()) {
            Some(embedded) => format!("{embedded}: Invalid value: {message}"),
            None => message,
        }
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, step) in self.steps().into_iter().skip(1).enumerate() {
            let dot = if at == 0 { "" } else { "." };
            match step {
                Step::Root => {}
                Step::Field(_, field) => write!(f, "{dot}{}", field.name)?,
                Step::Key(key) => write!(f, "{dot}{}", clipped(key))?,
                Step::Index(index) => write!(f, "[{index}]")?,
            }
        }
        Ok(())
    }
}

/// The message of upstream's `FromUnstructured` for a value of the wrong type.
pub(super) fn from_unstructured_error(found: &str, kind: &Type) -> String {
    let is_number = found.starts_with("number");
    let found = match found {
        "object" => "map",
        "array" => "slice",
        _ if is_number && found.contains('.') => "float64",
        _ if is_number => "int64",
        other => other,
    };
    match kind.shape {
        Shape::Struct(_) => format!("cannot restore struct from: {found}"),
        Shape::List(_) | Shape::Bytes => format!("cannot restore slice from {found}"),
        Shape::Map(_) => format!("cannot restore map from {found}"),
        Shape::String if is_number => format!("cannot convert {found} to {}", go_type(kind.spelling, "v1")),
        Shape::Int32 | Shape::Int64 if is_number => format!("cannot convert {found} to {}", kind.spelling),
        Shape::String => "unrecognized type: string".to_owned(),
        Shape::Bool => "unrecognized type: bool".to_owned(),
        _ => format!("unrecognized type: {}", kind.spelling),
    }
}

/// Qualifies a type as Go prints it: `[]ContainerPort` in `core.v1` is `[]v1.ContainerPort`.
fn go_type(spelling: &str, package: &str) -> String {
    let version = |package: &str| package.rsplit('.').next().unwrap_or_default().to_owned();
    let mut text = String::new();
    for word in spelling.split_inclusive(['[', ']']) {
        let (name, bracket) = match word.strip_suffix(['[', ']']) {
            Some(name) => (name, &word[name.len()..]),
            None => (word, ""),
        };
        let _ = match name.rsplit_once('.') {
            Some((package, name)) => write!(text, "{}.{name}", version(package)),
            None if name == "byte" => write!(text, "uint8"),
            None if name.starts_with(|c: char| c.is_ascii_uppercase()) => {
                write!(text, "{}.{name}", version(package))
            }
            None => write!(text, "{name}"),
        };
        text.push_str(bracket);
    }
    text
}
