//! The builder behind the table of built-in kinds.

use std::sync::Arc;

use release::{Gate, Release};
use serde_json::Value;

use super::kinds::GROUPS;
use super::{Resource, Strategy, Subresource, Validate};
use crate::releases::{PerRelease, is_in};
use crate::{columns, schema};

/// All built-in kinds that the served release has on by default, in the order of discovery.
pub fn builtin() -> &'static [Arc<Resource>] {
    builtin_in(Release::served())
}

/// All built-in kinds that `release` has on by default, in the order of discovery.
pub fn builtin_in(release: Release) -> &'static [Arc<Resource>] {
    static ALL: PerRelease<Vec<Arc<Resource>>> = PerRelease::new(|release| {
        let present = rows().filter(|(_, kind)| kind.gate.is_none_or(|gate| gate.since() <= release));
        present.map(|(group, kind)| Arc::new(kind.resource(group, release))).collect()
    });
    ALL.get(release)
}

/// The feature gate that a built-in resource needs.
pub fn gate(resource: &Resource) -> Option<Gate> {
    rows().find(|(group, kind)| group.name == resource.group && kind.plural == resource.plural)?.1.gate
}

fn rows() -> impl Iterator<Item = (&'static Group, &'static Kind)> {
    GROUPS.iter().flat_map(|group| group.kinds.iter().map(move |kind| (group, kind)))
}

pub(super) struct Group {
    name: &'static str,
    version: &'static str,
    kinds: &'static [Kind],
}

pub(super) struct Kind {
    kind: &'static str,
    plural: &'static str,
    scope: Scope,
    short_names: &'static [&'static str],
    category: Option<&'static str>,
    verbs: &'static str,
    subresources: &'static [SubresourceRow],
    selectable_fields: &'static [&'static str],
    strategy: Strategy,
    gate: Option<Gate>,
    /// The gate that gives the kind a generation.
    counted: Option<Gate>,
}

#[derive(PartialEq)]
pub(super) enum Scope {
    Cluster,
    Namespaced,
}

/// A subresource's name, its kind (`group/version/Kind`, or `""` for the parent's) and its verbs.
pub(super) type SubresourceRow = (&'static str, &'static str, &'static str);

const ALL: &str = "create delete deletecollection get list patch update watch";
pub(super) const READ_WRITE: &str = "get patch update";
pub(super) const CONNECT: &str = "create delete get patch update";
pub(super) const STATUS: SubresourceRow = ("status", "", READ_WRITE);
pub(super) const SCALE: SubresourceRow = ("scale", "autoscaling/v1/Scale", READ_WRITE);

impl Kind {
    fn resource(&'static self, group: &Group, release: Release) -> Resource {
        let schema = schema::builtin_in(release, group.name, group.version, self.kind);
        let selectable = self.selectable_fields.iter().filter(|field| is_in(release, field));
        let part = |part: &SubresourceRow| Subresource {
            name: part.0.to_owned(),
            takes: match part.1.split('/').collect::<Vec<_>>()[..] {
                [group, version, kind] => (group.to_owned(), version.to_owned(), kind.to_owned()),
                _ => (group.name.to_owned(), group.version.to_owned(), self.kind.to_owned()),
            },
            verbs: words(part.2),
        };
        Resource {
            group: group.name.to_owned(),
            version: group.version.to_owned(),
            kind: self.kind.to_owned(),
            plural: self.plural.to_owned(),
            singular: self.kind.to_lowercase(),
            short_names: self.short_names.iter().map(|&name| name.to_owned()).collect(),
            categories: self.category.iter().map(|&name| name.to_owned()).collect(),
            namespaced: self.scope == Scope::Namespaced,
            verbs: words(self.verbs),
            subresources: self.subresources.iter().map(part).collect(),
            schema: schema.expect("every built-in kind has a schema"),
            columns: columns::for_kind(release, self.kind).into(),
            selectable_fields: selectable
                .filter_map(|field| field.split(' ').next())
                .map(str::to_owned)
                .collect(),
            strategy: match self.counted.is_some_and(|gate| gate.since() <= release && gate.is_enabled()) {
                true => Box::leak(Box::new(Strategy { has_generation: true, ..self.strategy })),
                false => &self.strategy,
            },
        }
    }

    pub(super) const fn short(self, short_names: &'static [&'static str]) -> Self {
        Self { short_names, ..self }
    }

    pub(super) const fn category(self, category: &'static str) -> Self {
        Self { category: Some(category), ..self }
    }

    /// `metadata.generation` counts changes of the spec.
    pub(super) const fn generation(mut self) -> Self {
        self.strategy.has_generation = true;
        self
    }

    /// Like [`Self::generation`], if the gate is on.
    pub(super) const fn generation_with(self, gate: Gate) -> Self {
        Self { counted: Some(gate), ..self }
    }

    /// An update may create the object.
    pub(super) const fn upsert(mut self) -> Self {
        self.strategy.creates_on_update = true;
        self
    }

    /// An update must carry a resourceVersion.
    pub(super) const fn conditional(mut self) -> Self {
        self.strategy.updates_unconditionally = false;
        self
    }

    /// The kind exists from the gate's release, and is served while the gate is on.
    pub(super) const fn gate(self, gate: Gate) -> Self {
        Self { gate: Some(gate), ..self }
    }

    /// Sets the fields that field selectors may use. A path may be followed by `since=RELEASE`.
    pub(super) const fn select(self, selectable_fields: &'static [&'static str]) -> Self {
        Self { selectable_fields, ..self }
    }

    /// Sets the function that prepares an object for validation.
    pub(super) const fn prepare(mut self, prepare: fn(&str, &mut Value, Option<&Value>)) -> Self {
        self.strategy.prepare = prepare;
        self
    }

    /// Sets the deprecation warning.
    pub(super) const fn deprecated(mut self, msg: &'static str) -> Self {
        self.strategy.deprecated = Some(msg);
        self
    }

    /// Sets the function that computes warnings.
    pub(super) const fn warn(mut self, warnings: fn(&Value, Option<&Value>) -> Vec<String>) -> Self {
        self.strategy.warnings = warnings;
        self
    }

    /// Sets the validation function.
    pub(super) const fn validate(mut self, validate: Validate) -> Self {
        self.strategy.validate = validate;
        self
    }

    pub(super) const fn verbs(self, verbs: &'static str) -> Self {
        Self { verbs, ..self }
    }

    pub(super) const fn with(self, subresources: &'static [SubresourceRow]) -> Self {
        Self { subresources, ..self }
    }
}

pub(super) const fn group(name: &'static str, version: &'static str, kinds: &'static [Kind]) -> Group {
    Group { name, version, kinds }
}

pub(super) const fn kind(kind: &'static str, plural: &'static str, scope: Scope) -> Kind {
    Kind {
        kind,
        plural,
        scope,
        short_names: &[],
        category: None,
        verbs: ALL,
        subresources: &[],
        selectable_fields: &[],
        strategy: Strategy::PLAIN,
        gate: None,
        counted: None,
    }
}

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}
