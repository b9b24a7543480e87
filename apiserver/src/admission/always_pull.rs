//! `AlwaysPullImages`: forces a pull, so that a pod cannot use a cached image without pull credentials.

use std::collections::BTreeSet;

use api::json::{JsonExt, items_mut};
use serde_json::Value;

use super::{Attributes, Context, Outcome, Plugin};
use crate::auth::references::containers;

const KINDS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

pub(super) struct AlwaysPullImages;

fn images(pod: &Value) -> BTreeSet<&str> {
    containers(pod).map(|container| container["image"].str()).collect()
}

impl Plugin for AlwaysPullImages {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is("", "pods") && attributes.writes()
    }

    async fn mutate(&self, _context: &Context, attributes: &Attributes<'_>, pod: &mut Value) -> Outcome {
        let old = attributes.old;
        if old.is_none_or(|old| !images(pod).is_subset(&images(old))) {
            for kind in KINDS {
                for container in items_mut(&mut pod["spec"], kind) {
                    container["imagePullPolicy"] = "Always".into();
                }
            }
            for volume in items_mut(&mut pod["spec"], "volumes") {
                if let Some(image) = volume.get_mut("image") {
                    image["pullPolicy"] = "Always".into();
                }
            }
        }
        Ok(())
    }
}
