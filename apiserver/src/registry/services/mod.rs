//! Cluster addresses and node ports of Services.
//!
//! Who holds an address or a port stands in the store, a key for each, so that no two servers give the
//! same one away: an `IPAddress` object for an address, a reservation for a port.

mod addresses;
mod candidates;
mod families;
mod holdings;
mod ports;
mod repair;

use api::Resource;
use futures_util::future::{BoxFuture, FutureExt};
use k8s_openapi::api::core::v1::ServiceSpec;
use serde_json::{Value, json};

use super::{Call, Claim, Hook};
use crate::error::Error;
use crate::state::State;
use holdings::{Claims, Owner};

pub(super) use repair::start;

/// The hook of Services.
pub(super) struct Services;

impl Hook for Services {
    fn create<'a>(
        &'a self,
        state: &'a State,
        call: Call<'a>,
        new: &'a mut Value,
    ) -> BoxFuture<'a, Result<Claim, Error>> {
        assign(state, call, new, None).boxed()
    }

    fn update<'a>(
        &'a self,
        state: &'a State,
        call: Call<'a>,
        new: &'a mut Value,
        old: &'a Value,
    ) -> BoxFuture<'a, Result<Claim, Error>> {
        async move {
            if call.subresource.is_empty() {
                assign(state, call, new, Some(old)).await
            } else {
                Ok(Claim::none())
            }
        }
        .boxed()
    }

    fn deleted<'a>(&'a self, state: &'a State, old: &'a Value) -> BoxFuture<'a, ()> {
        async move {
            let Ok(spec) = read(old) else { return };
            let owner = Owner::of(old);
            for holding in holdings::of(&spec) {
                holding.release(&state.store, &owner).await;
            }
            holdings::delete_endpoints(&state.store, &owner).await;
        }
        .boxed()
    }
}

fn read(service: &Value) -> Result<ServiceSpec, Error> {
    serde_json::from_value(service["spec"].clone()).map_err(|error| Error::BadRequest(error.to_string()))
}

/// Completes a Service's addresses and ports and claims them.
async fn assign(state: &State, call: Call<'_>, new: &mut Value, old: Option<&Value>) -> Result<Claim, Error> {
    let mut spec = read(new)?;
    let before = old.map(read).transpose()?;
    if let Some(before) = &before {
        addresses::keep(&mut spec, before);
        ports::keep(&mut spec, before);
    }
    addresses::normalize(&mut spec, before.as_ref());
    let configured = addresses::families(state);
    let settled = families::settle(&mut spec, before.as_ref(), &configured, |spec| {
        new["spec"] = json!(spec);
        api::validation::service_families(new, old)
    });
    settled.map_err(|faults| refuse(call.resource, new, faults))?;

    let mut claims = Claims::new(state, call, Owner::of(new));
    let assigned = async {
        addresses::assign(&mut claims, &mut spec, before.as_ref()).await?;
        ports::assign(&mut claims, &mut spec, before.as_ref()).await
    };
    let assigned = assigned.await;
    new["spec"] = json!(spec);
    match assigned {
        Ok(()) => Ok(claims.finish()),
        Err(error) => {
            claims.finish().settle(Ok(false)).await;
            Err(error)
        }
    }
}

fn refuse(resource: &Resource, service: &Value, faults: Vec<api::FieldError>) -> Error {
    Error::invalid(resource, service["metadata"]["name"].as_str().unwrap_or_default(), faults)
}
