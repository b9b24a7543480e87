//! Custom resources that are stored in a version that their CRD no longer lists.
//!
//! Upstream fails every read of such a kind. Here the objects are served with all their fields and a warning, and no
//! write drops those fields unasked.

use api::Resource;
use serde_json::Value;

use crate::error::Error;
use crate::scheme::Scheme;
use crate::storage::Object;

/// Unknown fields that a rejection names.
const MAX_NAMED_FIELDS: usize = 10;

/// The version that an object is stored in, if its CRD does not list it.
pub(crate) fn version(scheme: &Scheme, resource: &Resource, stored: &Object) -> Option<String> {
    let is_in = |version: &Resource| stored.has_version(&version.group, &version.version);
    if is_in(resource) || scheme.crd(resource)?.versions.iter().any(|listed| is_in(listed)) {
        return None;
    }
    Some(stored.version())
}

/// The warning for the reader of an object, if its version is unlisted.
pub(crate) fn warning(scheme: &Scheme, resource: &Resource, stored: &Object) -> Option<String> {
    let version = version(scheme, resource, stored)?;
    let Resource { kind, plural, group, .. } = resource;
    Some(format!(
        "{kind} {} is stored in version {version}, which its CRD no longer lists; see `kubectl describe crd {plural}.{group}`",
        stored.key()
    ))
}

/// Rejects a write that would prune fields of `object`, which was read from the unlisted `version`.
pub(crate) fn check_lossless(
    scheme: &Scheme,
    resource: &Resource,
    name: &str,
    version: &str,
    mut object: Value,
) -> Result<(), Error> {
    let without_webhook = scheme.crd(resource).filter(|crd| crd.conversion.is_none());
    let mut lost = Vec::new();
    for pruning in [resource].into_iter().chain(without_webhook.as_ref().map(|crd| &*crd.stored)) {
        lost.extend(api::decode::prune(&mut object, &pruning.schema).map_err(Error::internal)?.0);
    }
    if lost.is_empty() {
        return Ok(());
    }

    lost.truncate(MAX_NAMED_FIELDS);
    let why = format!(
        "it is stored in version {version}, which its CRD no longer lists, and this write would lose data: {}; \
         add {version} and its conversion to the CRD again, or remove these fields with a merge patch",
        lost.join(", ")
    );
    Err(Error::forbidden(resource, name, why))
}
