//! The variables and types that a CEL expression can name.

use std::collections::BTreeMap;

use super::types::Type;

/// The declarations that an expression can use in addition to the library.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    /// Variables; a name may have dots.
    pub variables: BTreeMap<String, Type>,
    /// Whether `Object{..}` and `JSONPatch{..}` literals are allowed, as in mutating admission policies.
    pub has_patches: bool,
}

/// Types that expressions can name.
const TYPES: &[(&str, &str)] = &[
    ("bool", "bool"),
    ("bytes", "bytes"),
    ("double", "double"),
    ("int", "int"),
    ("null_type", "null"),
    ("string", "string"),
    ("uint", "uint"),
    ("google.protobuf.Timestamp", "timestamp"),
    ("google.protobuf.Duration", "duration"),
    ("kubernetes.URL", "kubernetes.URL"),
    ("kubernetes.Quantity", "kubernetes.Quantity"),
    ("kubernetes.Semver", "kubernetes.Semver"),
    ("net.IP", "net.IP"),
    ("net.CIDR", "net.CIDR"),
];

/// Looks up a type by its name in CEL.
pub(super) fn named_type(name: &str) -> Option<Type> {
    Some(match name {
        "list" => Type::list(Type::Dyn),
        "map" => Type::Of("map", [Type::Dyn, Type::Dyn].into()),
        "type" => Type::Of("type", [].into()),
        "optional_type" => Type::optional(Type::Dyn),
        _ => Type::Simple(TYPES.iter().find(|(known, _)| *known == name)?.1),
    })
}
