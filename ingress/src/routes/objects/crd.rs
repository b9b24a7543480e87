//! The CRDs of Gateway API.

use serde::Deserialize;

use super::Text;
use super::core::Conditions;

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct Crd {
    spec: CrdSpec,
    status: Conditions,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct CrdSpec {
    versions: Box<[CrdVersion]>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct CrdVersion {
    name: Text,
    served: bool,
    schema: Schema,
}

/// The steps from a version's `schema` to the type of the items of `status.supportedFeatures`.
#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct Schema {
    #[serde(rename = "openAPIV3Schema")]
    root: Option<Box<Schema>>,
    properties: Properties,
    items: Option<Box<Schema>>,
    r#type: Text,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
struct Properties {
    status: Option<Box<Schema>>,
    supported_features: Option<Box<Schema>>,
}

impl Crd {
    /// Whether `status.supportedFeatures` is a list of objects. Earlier releases lack it, or have strings.
    pub(crate) fn has_supported_features(&self) -> bool {
        let item = || {
            let version = self.spec.versions.iter().find(|version| Some(&*version.name) == self.version())?;
            let status = version.schema.root.as_ref()?.properties.status.as_ref()?;
            status.properties.supported_features.as_ref()?.items.as_ref()
        };
        item().is_some_and(|item| &*item.r#type == "object")
    }

    /// The version of Gateway API to read, once one is served.
    pub(crate) fn version(&self) -> Option<&'static str> {
        let is_served =
            |name: &&str| self.spec.versions.iter().any(|version| version.served && *version.name == **name);
        ["v1", "v1beta1", "v1alpha3", "v1alpha2"]
            .into_iter()
            .find(is_served)
            .filter(|_| self.status.is_true("Established"))
    }
}
