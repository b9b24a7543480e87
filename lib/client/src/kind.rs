//! Declares a typed kind that `k8s-openapi` lacks.

/// Declares a struct that implements [`Object`](crate::Object), crate-private unless it is documented and `pub`. Every
/// field may be missing from its JSON. The calling crate must depend on `k8s-openapi` and `serde`.
#[doc(hidden)]
#[macro_export]
macro_rules! kind {
    ($name:ident, $($rest:tt)*) => {
        $crate::kind!(pub(crate) $name, $($rest)*);
    };
    (
        $(#[$doc:meta])* $visibility:vis $name:ident, $group:literal / $version:literal, $kind:literal, $plural:literal, $scope:ident,
        { $($field:ident: $of:ty),* }
    ) => {
        $(#[$doc])*
        #[allow(missing_docs, reason = "the fields are those of the API")]
        #[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
        #[serde(default, tag = "kind", rename = $kind)]
        $visibility struct $name {
            #[serde(rename = "apiVersion")]
            $visibility api_version: String,
            $visibility metadata: k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta,
            $($visibility $field: $of,)*
        }

        impl Default for $name {
            fn default() -> Self {
                let api_version = <Self as k8s_openapi::Resource>::API_VERSION.to_owned();
                Self { api_version, metadata: Default::default(), $($field: <$of>::default(),)* }
            }
        }

        impl k8s_openapi::Resource for $name {
            const API_VERSION: &str = concat!($group, "/", $version);
            const GROUP: &str = $group;
            const KIND: &str = $kind;
            const VERSION: &str = $version;
            const URL_PATH_SEGMENT: &str = $plural;
            type Scope = k8s_openapi::$scope;
        }

        impl k8s_openapi::Metadata for $name {
            type Ty = k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

            fn metadata(&self) -> &Self::Ty {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut Self::Ty {
                &mut self.metadata
            }
        }
    };
}
