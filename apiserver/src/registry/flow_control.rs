//! Keeps the spec of the mandatory FlowSchemas and priority levels, `exempt` and `catch-all`, fixed.

use api::json::JsonExt;
use api::{defaults, validation};
use serde_json::Value;

use crate::error::Error;
use crate::flowcontrol::bootstrap;
use crate::request::Request;

pub(super) fn check(request: &Request, new: &Value) -> Result<(), Error> {
    let (resource, name) = (&*request.resource, new["metadata"]["name"].str());
    if !request.subresource.is_empty() {
        return Ok(());
    }
    let Some(mandatory_spec) = bootstrap::mandatory_spec(&resource.plural, name) else {
        return Ok(());
    };
    let mut wanted = new.clone();
    wanted["spec"] = mandatory_spec;
    defaults::apply(resource, &mut wanted);
    let (mut spec, mut except) = (new["spec"].clone(), "");
    // `spec.exempt` is the one part that administrators may change.
    if wanted["spec"].as_object_mut().is_some_and(|spec| spec.remove("exempt").is_some()) {
        spec.as_object_mut().map(|spec| spec.remove("exempt"));
        except = " except the 'spec.exempt' field";
    }
    if wanted["spec"] == spec {
        return Ok(());
    }
    let why = format!("spec of '{name}'{except} must equal the fixed value");
    Err(Error::invalid(resource, name, validation::invalid(new, "spec", &why)))
}
