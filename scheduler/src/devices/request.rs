//! What a claim asks for, with classes found and selectors compiled.

use std::sync::Arc;

use api::Gate;
use api::pod::{Amounts, parsed};
use client::{Key, Object};
use k8s_openapi::api::resource::v1::{
    Device, DeviceAttribute, DeviceClass, DeviceRequest, DeviceSelector, DeviceToleration,
    ExactDeviceRequest, ResourceClaim,
};

use super::Devices;
use super::selector::Selector;

/// The most devices that an allocation can list.
pub(super) const CLAIM_LIMIT: usize = 32;

/// A claim that has no devices yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingClaim {
    pub(crate) claim: Arc<ResourceClaim>,
    /// For each request, the ways to satisfy it, the preferred one first.
    pub(super) requests: Vec<Vec<Alternative>>,
    pub(super) constraints: Vec<Constraint>,
}

/// An exact request, or one entry of `firstAvailable`.
#[derive(Clone, Debug)]
pub(super) struct Alternative {
    /// `request` or `request/subrequest`.
    pub(super) name: String,
    pub(super) class: Arc<DeviceClass>,
    /// The class's selectors, then the request's, each with its name for messages.
    pub(super) selectors: Vec<(String, Arc<Selector>)>,
    /// How many devices; `None` for all that match.
    pub(super) count: Option<usize>,
    pub(super) is_admin: bool,
    pub(super) tolerations: Option<Vec<DeviceToleration>>,
    pub(super) capacity: Amounts,
    /// Whether a range with fractional bounds or steps rounds `capacity` in thousandths.
    pub(super) allows_fractions: bool,
}

/// The devices of some requests must all have an attribute, with equal or with distinct values.
#[derive(Clone, Debug)]
pub(super) struct Constraint {
    /// The requests that the constraint applies to; empty for all.
    pub(super) requests: Vec<String>,
    attribute: String,
    pub(super) is_distinct: bool,
}

impl PendingClaim {
    /// Resolves the claim's classes and compiles its selectors. The error is for the pod's event.
    pub(crate) fn new(claim: Arc<ResourceClaim>, devices: &Devices) -> Result<Self, String> {
        let (key, spec) = (claim.key(), claim.spec.devices.clone().unwrap_or_default());
        let mut requests = Vec::new();
        for request in spec.requests.unwrap_or_default() {
            let name = request.name.clone();
            let ways = exact_forms(request).into_iter();
            let ways = ways.map(|(name, exact)| Alternative::new(&key, name, exact, devices));
            let ways = ways.collect::<Result<Vec<_>, _>>()?;
            if ways.is_empty() {
                return Err(format!("resource claim {key}, request {name}: unknown request type"));
            }
            requests.push(ways);
        }
        let fewest =
            |ways: &Vec<Alternative>| ways.iter().map(|way| way.count.unwrap_or(1)).min().unwrap_or(0);
        let minimum = requests.iter().map(fewest).fold(0, usize::saturating_add);
        if minimum > CLAIM_LIMIT {
            return Err(format!(
                "claim {key}: number of requested devices {minimum} exceeds the claim limit of {CLAIM_LIMIT}"
            ));
        }
        let mut constraints = Vec::new();
        for (index, constraint) in spec.constraints.into_iter().flatten().enumerate() {
            let is_distinct = constraint.match_attribute.is_none();
            let attribute =
                constraint.match_attribute.or(constraint.distinct_attribute).ok_or_else(|| {
                    format!(
                        "claim {key}, constraint #{index}: empty constraint (unsupported constraint type?)"
                    )
                })?;
            constraints.push(Constraint {
                requests: constraint.requests.unwrap_or_default(),
                attribute,
                is_distinct,
            });
        }
        Ok(Self { claim, requests, constraints })
    }
}

fn exact_forms(request: DeviceRequest) -> Vec<(String, ExactDeviceRequest)> {
    if let Some(exact) = request.exactly {
        return vec![(request.name, exact)];
    }
    let exact_forms = request.first_available.into_iter().flatten().map(|sub| {
        let exact = ExactDeviceRequest {
            admin_access: None,
            allocation_mode: sub.allocation_mode,
            capacity: sub.capacity,
            count: sub.count,
            device_class_name: sub.device_class_name,
            selectors: sub.selectors,
            tolerations: sub.tolerations,
        };
        (format!("{}/{}", request.name, sub.name), exact)
    });
    exact_forms.collect()
}

impl Alternative {
    fn new(claim: &Key, name: String, exact: ExactDeviceRequest, devices: &Devices) -> Result<Self, String> {
        let class = &exact.device_class_name;
        let found = devices.classes.get(&Key::new("", class.as_str()));
        let class = found.ok_or_else(|| format!("request {name}: device class {class} does not exist"))?;
        let mut selectors =
            compile(&format!("class {}", class.name()), class.spec.selectors.as_deref(), devices)?;
        selectors.extend(compile(&format!("claim {claim}"), exact.selectors.as_deref(), devices)?);
        let count = match exact.allocation_mode.as_deref() {
            None | Some("ExactCount") => Some(usize::try_from(exact.count.unwrap_or(1)).unwrap_or(1).max(1)),
            Some("All") => None,
            Some(other) => {
                return Err(format!("claim {claim}, request {name}: unsupported count mode {other}"));
            }
        };
        Ok(Self {
            name,
            class,
            selectors,
            count,
            is_admin: exact.admin_access == Some(true),
            tolerations: exact.tolerations,
            capacity: parsed(exact.capacity.as_ref().and_then(|capacity| capacity.requests.as_ref())),
            allows_fractions: Gate::DRAFractionalCapacityRange.is_enabled(),
        })
    }

    /// Whether a list of request names, of a constraint or a configuration, applies to it.
    pub(super) fn is_among(&self, names: &[String]) -> bool {
        let parent = self.name.split_once('/').map(|(parent, _)| parent);
        names.is_empty() || names.iter().any(|name| *name == self.name || Some(name.as_str()) == parent)
    }
}

fn compile(
    owner: &str,
    selectors: Option<&[DeviceSelector]>,
    devices: &Devices,
) -> Result<Vec<(String, Arc<Selector>)>, String> {
    let compiled = selectors.unwrap_or_default().iter().enumerate().map(|(index, selector)| {
        let origin = format!("{owner}: selector #{index}");
        let Some(cel) = &selector.cel else {
            return Err(format!("{origin}: CEL expression empty (unsupported selector type?)"));
        };
        match devices.selectors.get(&cel.expression) {
            Ok(selector) => Ok((origin, selector)),
            Err(why) => Err(format!("{origin}: CEL compile error: {why}")),
        }
    });
    compiled.collect()
}

impl Constraint {
    /// The device's value of the attribute, which it may list without the domain of its driver.
    pub(super) fn value<'a>(&self, driver: &str, device: &'a Device) -> Option<&'a DeviceAttribute> {
        let attributes = device.attributes.as_ref()?;
        let short = || attributes.get(self.attribute.strip_prefix(driver)?.strip_prefix('/')?);
        attributes.get(&self.attribute).or_else(short)
    }
}
