//! A container's environment, from all the places it may come from.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Container, EnvFromSource, EnvVar, EnvVarSource, Pod, Secret};

use super::expansion::expand;
use super::{Place, env_file, services};
use crate::cluster::{Cluster, beside, no_config_map, no_secret};
use crate::{downward, spec};

/// Variables by name.
pub(crate) type Variables = BTreeMap<String, String>;

/// Config maps and secrets that a container's environment names, fetched once each.
#[derive(Default)]
struct Fetched {
    maps: BTreeMap<String, Option<ConfigMap>>,
    secrets: BTreeMap<String, Option<Secret>>,
}

impl Fetched {
    async fn map(
        &mut self,
        cluster: &dyn Cluster,
        pod: &Pod,
        name: &str,
    ) -> Result<Option<&ConfigMap>, String> {
        if !self.maps.contains_key(name) {
            let map = cluster.config_map(&beside(pod, name)).await.map_err(|error| error.to_string())?;
            self.maps.insert(name.to_owned(), map);
        }
        Ok(self.maps[name].as_ref())
    }

    async fn secret(
        &mut self,
        cluster: &dyn Cluster,
        pod: &Pod,
        name: &str,
    ) -> Result<Option<&Secret>, String> {
        if !self.secrets.contains_key(name) {
            let secret = cluster.secret(&beside(pod, name)).await.map_err(|error| error.to_string())?;
            self.secrets.insert(name.to_owned(), secret);
        }
        Ok(self.secrets[name].as_ref())
    }
}

/// All variables of a container: those of services, then of `envFrom`, then of `env`, each
/// replacing what came before. The error is what the user reads in the container's status.
pub(crate) async fn variables(
    place: &Place<'_>,
    pod: &Pod,
    container: &Container,
) -> Result<Variables, String> {
    let links = spec::of(pod).enable_service_links != Some(false);
    let of_services = services::variables(place.services, client::Object::namespace(pod), links);
    let mut fetched = Fetched::default();
    let mut variables = from_whole_objects(place.cluster, pod, container, &mut fetched).await?;
    for EnvVar { name, value, value_from } in container.env.iter().flatten() {
        let value = match (value, value_from) {
            (Some(text), _) if !text.is_empty() => {
                let known = |name: &str| variables.get(name).or_else(|| of_services.get(name)).cloned();
                Some(expand(text, known))
            }
            (_, Some(source)) => from_source(place, pod, container, source, &mut fetched).await?,
            _ => Some(String::new()),
        };
        if let Some(value) = value {
            variables.insert(name.clone(), value);
        }
    }
    for (name, value) in of_services {
        variables.entry(name).or_insert(value);
    }
    // runc would fail too, with the value, often a Secret's, in an error that becomes an event.
    if let Some((name, _)) = variables.iter().find(|(_, value)| value.contains('\0')) {
        return Err(format!("environment variable {name:?} contains a NUL byte"));
    }
    Ok(variables)
}

async fn from_whole_objects(
    cluster: &dyn Cluster,
    pod: &Pod,
    container: &Container,
    fetched: &mut Fetched,
) -> Result<Variables, String> {
    let mut variables = Variables::new();
    for EnvFromSource { prefix, config_map_ref, secret_ref } in container.env_from.iter().flatten() {
        let prefix = prefix.as_deref().unwrap_or_default();
        if let Some(wanted) = config_map_ref {
            match fetched.map(cluster, pod, &wanted.name).await? {
                Some(map) => {
                    let data = map.data.iter().flatten();
                    variables.extend(data.map(|(key, value)| (format!("{prefix}{key}"), value.clone())));
                }
                None if wanted.optional == Some(true) => {}
                None => return Err(no_config_map(&wanted.name)),
            }
        }
        if let Some(wanted) = secret_ref {
            match fetched.secret(cluster, pod, &wanted.name).await? {
                Some(secret) => {
                    let data = secret.data.iter().flatten();
                    variables.extend(data.map(|(key, value)| (format!("{prefix}{key}"), text(&value.0))));
                }
                None if wanted.optional == Some(true) => {}
                None => return Err(no_secret(&wanted.name)),
            }
        }
    }
    Ok(variables)
}

/// The value that a source gives; `None` for an optional one that is not there.
async fn from_source(
    place: &Place<'_>,
    pod: &Pod,
    container: &Container,
    source: &EnvVarSource,
    fetched: &mut Fetched,
) -> Result<Option<String>, String> {
    let EnvVarSource { config_map_key_ref, field_ref, file_key_ref, resource_field_ref, secret_key_ref } =
        source;
    let (cluster, around) = (place.cluster, place.around);
    if let Some(selector) = file_key_ref {
        return env_file::value(selector, place.volumes);
    }
    if let Some(field) = field_ref {
        return downward::field(pod, &field.field_path, around).map(Some);
    }
    if let Some(resource) = resource_field_ref {
        return downward::resource(pod, Some(container), resource, around).map(Some);
    }
    let namespace = client::Object::namespace(pod);
    if let Some(wanted) = config_map_key_ref {
        let map = fetched.map(cluster, pod, &wanted.name).await?;
        let optional = wanted.optional == Some(true);
        return match map.map(|map| map.data.as_ref().and_then(|data| data.get(&wanted.key))) {
            Some(Some(value)) => Ok(Some(value.clone())),
            _ if optional => Ok(None),
            Some(None) => {
                Err(format!("couldn't find key {} in ConfigMap {namespace}/{}", wanted.key, wanted.name))
            }
            None => Err(no_config_map(&wanted.name)),
        };
    }
    if let Some(wanted) = secret_key_ref {
        let secret = fetched.secret(cluster, pod, &wanted.name).await?;
        let optional = wanted.optional == Some(true);
        return match secret.map(|secret| secret.data.as_ref().and_then(|data| data.get(&wanted.key))) {
            Some(Some(value)) => Ok(Some(text(&value.0))),
            _ if optional => Ok(None),
            Some(None) => {
                Err(format!("couldn't find key {} in Secret {namespace}/{}", wanted.key, wanted.name))
            }
            None => Err(no_secret(&wanted.name)),
        };
    }
    Ok(Some(String::new()))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
