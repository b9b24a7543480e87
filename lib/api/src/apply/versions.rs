//! Ownership across the versions of a kind (structured-merge-diff's `Converter`).
//!
//! A manager's paths are those of the version that it wrote. They are never translated: the object is converted instead.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use serde_json::Value;

use super::Manager;
use super::compare::{Comparison, difference};
use super::managed_fields::Entry;
use crate::Schema;

/// A converted object, or the message of the failure. It is a future because a webhook may convert.
pub type Converted<'a> = Pin<Box<dyn Future<Output = Result<Value, String>> + Send + 'a>>;

/// The versions of one kind.
pub trait Converter: Sync {
    /// The schema of a version, such as `autoscaling/v1`. `None` if the kind no longer has the version; its managers'
    /// paths then count as those of the written version.
    fn schema(&self, api_version: &str) -> Option<&Schema>;

    /// Converts an object, which may be incomplete, without pruning or defaulting it.
    fn convert<'a>(&'a self, object: Value, api_version: &'a str) -> Converted<'a>;
}

/// The converter of a kind that has one version.
pub struct SingleVersion;

impl Converter for SingleVersion {
    fn schema(&self, _: &str) -> Option<&Schema> {
        None
    }

    fn convert<'a>(&'a self, object: Value, _: &'a str) -> Converted<'a> {
        Box::pin(std::future::ready(Ok(object)))
    }
}

/// The result of a write whose converter never waits.
pub(super) fn immediately<T>(write: impl Future<Output = T>) -> T {
    match pin!(write).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("only a converter can make a write wait"),
    }
}

/// The written version of a kind, and the way to the others.
#[derive(Clone, Copy)]
pub(super) struct Versions<'a> {
    pub(super) schema: &'a Schema,
    pub(super) manager: &'a Manager<'a>,
    pub(super) converter: &'a dyn Converter,
}

impl<'a> Versions<'a> {
    /// The schema of a version, unless its paths are those of the written one.
    fn other(self, api_version: &str) -> Option<&'a Schema> {
        if api_version == self.manager.api_version { None } else { self.converter.schema(api_version) }
    }

    /// The schema that the paths of a version follow.
    pub(super) fn schema_of(self, api_version: &str) -> &'a Schema {
        self.other(api_version).unwrap_or(self.schema)
    }

    /// The version that an entry's paths are read in.
    pub(super) fn of(self, entry: &'a Entry) -> &'a str {
        if self.other(&entry.api_version).is_some() { &entry.api_version } else { self.manager.api_version }
    }

    /// Compares two states of an object once in each other version among its owners. `written` is their difference in
    /// the written version.
    pub(super) async fn compare(
        self,
        entries: &[Entry],
        [old, new]: [&Value; 2],
        written: &Comparison,
    ) -> Result<BTreeMap<String, Comparison>, String> {
        let mut comparisons = BTreeMap::new();
        for Entry { api_version, .. } in entries {
            let Some(schema) = self.other(api_version) else { continue };
            if comparisons.contains_key(api_version) {
                continue;
            }
            // A no-op needs no conversion webhook.
            if comparisons.is_empty() && !written.has_ownable_fields() {
                break;
            }

            let old = self.converter.convert(old.clone(), api_version).await?;
            let new = self.converter.convert(new.clone(), api_version).await?;
            let comparison =
                difference(&old, &new, &schema.root).without_reset_fields(schema, self.manager.subresource);
            comparisons.insert(api_version.clone(), comparison);
        }
        Ok(comparisons)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::apply::{ApplyError, apply_across_versions, scale_owners, track_update_across_versions};
    use crate::json::JsonExt;
    use crate::schema::ScalePaths;

    /// A kind whose `v1` has `spec.a1` and `spec.b1`, whose `v2` has `spec.a2` and `spec.b2`, and so on.
    struct Renaming {
        schemas: BTreeMap<String, Schema>,
        is_down: bool,
    }

    impl Converter for Renaming {
        fn schema(&self, api_version: &str) -> Option<&Schema> {
            self.schemas.get(api_version)
        }

        fn convert<'a>(&'a self, mut object: Value, api_version: &'a str) -> Converted<'a> {
            assert_eq!(object["metadata"]["name"], "x");
            object["apiVersion"] = api_version.into();
            if let Some(spec) = object.get_mut("spec") {
                *spec = spec
                    .members()
                    .map(|(name, value)| ([&name[..1], &api_version[1..]].concat(), value.clone()))
                    .collect();
            }
            Box::pin(std::future::ready(if self.is_down { Err("down".to_owned()) } else { Ok(object) }))
        }
    }

    impl Renaming {
        fn new() -> Self {
            let version = |number| {
                let fields = json!({format!("a{number}"): {"type": "integer"}, format!("b{number}"): {"type": "integer"}});
                let mut schema = Schema::custom(
                    &json!({"properties": {"spec": {"type": "object", "properties": fields}}}),
                );
                schema.scale = Some(ScalePaths { spec: format!("/spec/a{number}"), ..ScalePaths::default() });
                (format!("v{number}"), schema)
            };
            Self { schemas: (1..=3).map(version).collect(), is_down: false }
        }

        /// Writes as `MANAGER FIELD=VALUE...`, in the fields' version. The manager `put` updates, and the others apply.
        fn write(&self, live: Option<Value>, step: &str) -> Result<Value, ApplyError> {
            let (name, fields) = step.split_once(' ').unwrap();
            let version = format!("v{}", &fields[1..2]);
            let spec: Value =
                fields.split(' ').map(|field| (&field[..2], field[3..].parse::<i64>().unwrap())).collect();
            let mut object =
                json!({"apiVersion": version, "metadata": {"name": "x", "labels": {name: ""}}, "spec": spec});

            let live = live.map(|live| immediately(Self::new().convert(live, &version)).unwrap());
            let manager = Manager { name, api_version: &version, subresource: "", time: "t" };
            let schema = &self.schemas[&version];
            if name != "put" {
                return immediately(apply_across_versions(
                    schema,
                    live.as_ref(),
                    &object,
                    &manager,
                    false,
                    self,
                ));
            }
            immediately(track_update_across_versions(schema, live.as_ref(), &mut object, &manager, self));
            Ok(object)
        }
    }

    #[test]
    fn a_field_keeps_its_owners_in_every_version() {
        for (steps, expected) in [
            ("m a1=1 b1=1, m a2=1", json!({"a2": 1})),
            ("m a1=1 b1=1, m a2=2 b2=1", json!({"a2": 2, "b2": 1})),
            ("m a1=1, n a2=2", json!(".spec.a1")),
            ("put a1=1, n a2=2", json!(".spec.a1")),
            ("m a1=1, n a2=1 b2=1, n b2=1", json!({"a2": 1, "b2": 1})),
            ("m a1=1 b1=1, n a2=1, m b3=1", json!({"a3": 1, "b3": 1})),
            ("m a1=1 b1=1, n b2=1, m b3=1", json!({"b3": 1})),
            ("m a1=1 b1=1, put a2=9 b2=1, m b1=1", json!({"a1": 9, "b1": 1})),
            ("m a1=1 b1=1, put b2=1, n a1=5", json!({"a1": 5, "b1": 1})),
        ] {
            let kind = Renaming::new();
            let outcome =
                match steps.split(", ").try_fold(None, |live, step| kind.write(live, step).map(Some)) {
                    Err(ApplyError::Conflicts(conflicts)) => conflicts[0].field.as_str().into(),
                    result => result.unwrap().unwrap()["spec"].take(),
                };
            assert_eq!(outcome, expected, "{steps}");
        }
    }

    #[test]
    fn a_failed_conversion_fails_an_apply_but_no_update() {
        let kind = Renaming { is_down: true, ..Renaming::new() };
        let live = kind.write(None, "m a1=1").ok();

        assert_eq!(kind.write(live.clone(), "n a2=2"), Err(ApplyError::Invalid("down".to_owned())));
        let updated = kind.write(live, "put a2=1 b2=1").unwrap();
        assert_eq!(updated["metadata"]["managedFields"][0]["fieldsV1"], json!({"f:spec": {"f:a1": {}}}));
    }

    #[test]
    fn a_scale_has_the_owners_of_the_replicas_in_every_version() {
        let kind = Renaming::new();
        let workload = kind.write(None, "m a1=1").unwrap();
        assert_eq!(scale_owners(&workload, "/spec/a2", &kind)[0]["manager"], "m");
    }
}
