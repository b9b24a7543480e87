//! Translates a KubeletConfiguration into flags, so that both are parsed and checked by the same code.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use process::flags::duration;
use serde_json::{Map, Value};

use crate::fields::{self, Form};
use crate::{NO_RESOLV_CONF, SIGNALS};

const TYPE: [(&str, &str); 2] =
    [("apiVersion", "kubelet.config.k8s.io/v1beta1"), ("kind", "KubeletConfiguration")];

/// A field of the file, translated to a flag.
#[derive(Debug)]
pub struct Flag {
    /// The field's path, such as `authentication.x509.clientCAFile`.
    pub field: String,
    /// The flag's name, such as `client-ca-file`.
    pub name: &'static str,
    /// The flag's value, or why the field's cannot be written as one.
    pub value: Result<String, String>,
}

/// The flags and warnings that a file translates to.
#[derive(Debug, Default)]
pub struct Translation {
    /// The supported fields that are not at their zero value.
    pub flags: Vec<Flag>,
    /// One message for each field that has no effect.
    pub warnings: Vec<String>,
}

/// Parses the YAML or JSON text of a file in `directory` into an object of fields, with absolute paths.
pub fn parse(text: &str, directory: &Path) -> Result<Value, String> {
    let documents = api::yaml::confidential::documents(text).map_err(|error| error.to_string())?;
    let Ok([Value::Object(mut config)]) = <[Value; 1]>::try_from(documents) else {
        return Err("it must hold exactly one document, a KubeletConfiguration".to_owned());
    };
    // Either of two values for one key may be the intended one.
    if let Ok((_, Some(duplicates))) = api::yaml::read(text.as_bytes()) {
        return Err(duplicates);
    }
    for (field, expected) in TYPE {
        let found = config.remove(field).unwrap_or_default();
        if found != expected {
            return Err(format!("{field} is {found}, and must be {expected}"));
        }
    }
    let mut config = Value::Object(config);
    for (field, ..) in fields::SUPPORTED.iter().filter(|(.., form)| *form == Form::Path) {
        if let Some(value) = config.pointer_mut(&format!("/{}", field.replace('.', "/")))
            && let Some(path) = scalar(value).ok().filter(|path| !path.is_empty())
        {
            *value = directory.join(path).to_string_lossy().into();
        }
    }
    Ok(config)
}

/// The signals and amounts of the default `evictionHard`.
pub fn default_thresholds() -> impl Iterator<Item = (&'static str, &'static str)> {
    defaults::EVICTION_HARD.split(',').filter_map(|part| part.split_once('<'))
}

/// Translates parsed fields. An error names the field.
pub fn translate(config: &Value) -> Result<Translation, String> {
    let mut config = config.as_object().cloned().unwrap_or_default();
    let mut translation = Translation::default();
    translation.healthz(&mut config)?;
    merge_default_thresholds(&mut config);
    // An empty section turns tracing on too.
    if let Some(Value::Object(tracing)) = config.get_mut("tracing") {
        tracing.entry("samplingRatePerMillion").or_insert(0.into());
    }
    translation.section("", &config)?;
    Ok(translation)
}

/// With `mergeDefaultEvictionSettings`, a signal that `evictionHard` does not name keeps its default.
fn merge_default_thresholds(config: &mut Map<String, Value>) {
    let is_wanted = config.get("mergeDefaultEvictionSettings").is_some_and(|merge| merge == true);
    if is_wanted && let Some(Value::Object(hard)) = config.get_mut("evictionHard") {
        for (signal, minimum) in default_thresholds() {
            hard.entry(signal).or_insert(minimum.into());
        }
    }
}

impl Translation {
    fn section(&mut self, prefix: &str, section: &Map<String, Value>) -> Result<(), String> {
        for (key, value) in section {
            let field = format!("{prefix}{key}");
            let inner = format!("{field}.");
            if !fields::names().any(|name| name.starts_with(&inner)) {
                self.field(&field, value).map_err(|error| format!("{field}: {error}"))?;
            } else if !value.is_null() {
                let section = value.as_object().ok_or_else(|| format!("{field}: {value} is not a map"))?;
                self.section(&inner, section)?;
            }
        }
        Ok(())
    }

    fn field(&mut self, field: &str, value: &Value) -> Result<(), String> {
        let harmless = |table: &[(&str, &'static [&'static str])]| {
            table.iter().find(|(name, _)| *name == field).map(|(_, values)| *values)
        };
        if let Some(&(_, name, form)) = fields::SUPPORTED.iter().find(|(known, ..)| *known == field) {
            let value = match (field, form) {
                _ if value.is_null() => Ok(None),
                // Unlike other empty strings this is not the default: pods inherit nothing.
                ("resolvConf", _) if value == "" => Ok(Some(NO_RESOLV_CONF.to_owned())),
                (_, Form::Thresholds) => self.signals(field, value, "<").map(Some),
                (_, Form::Signals) => {
                    self.signals(field, value, "=").map(|text| (!text.is_empty()).then_some(text))
                }
                // One flag for each gate, so that one that is not honoured leaves the others in effect.
                (_, Form::Gates) => pairs(value).map(|gates| {
                    let flag = |(gate, value)| Flag {
                        field: field.to_owned(),
                        name,
                        value: Ok(format!("{gate}={value}")),
                    };
                    self.flags.extend(gates.into_iter().map(flag));
                    None
                }),
                (_, Form::Enforcement) => self.enforcement(value).map(Some),
                _ => flag_value(value, form),
            };
            self.flags.extend(value.transpose().map(|value| Flag { field: field.to_owned(), name, value }));
        } else if let Some(values) = harmless(fields::RESTRICTING) {
            if !is_among(value, values) {
                let remedy = values.last().map(|value| format!(" or set it to {value}")).unwrap_or_default();
                return Err(format!(
                    "{value} is not supported, and is not ignored because it concerns security: remove the field{remedy}"
                ));
            }
        } else if let Some(values) = harmless(fields::IGNORED) {
            if !is_among(value, values) {
                // The URL and its headers may hold credentials.
                let shown =
                    if field.starts_with("staticPodURL") { String::new() } else { format!(": {value}") };
                self.warnings.push(format!("{field}{shown} is not supported and has no effect"));
            }
        } else {
            let similar = fields::names().find(|name| name.eq_ignore_ascii_case(field));
            let hint = similar.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
            self.warnings.push(format!("{field} is an unknown field and has no effect{hint}"));
        }
        Ok(())
    }

    /// Combines `healthzBindAddress` and `healthzPort` into `--ops-bind-address`.
    fn healthz(&mut self, config: &mut Map<String, Value>) -> Result<(), String> {
        let mut take =
            |field: &str, default: &str| match config.remove(field).filter(|value| !is_empty(value)) {
                Some(value) => scalar(&value).map_err(|error| format!("{field}: {error}")),
                None => Ok(default.to_owned()),
            };
        let (address, port) = (take("healthzBindAddress", "127.0.0.1")?, take("healthzPort", "10248")?);
        let address: IpAddr =
            address.parse().map_err(|_| format!("healthzBindAddress: {address:?} is not an IP address"))?;
        match port.parse().map_err(|_| format!("healthzPort: {port:?} is not a port"))? {
            0 => self
                .warnings
                .push("healthzPort: 0 is not supported; /healthz is served on loopback".to_owned()),
            port => {
                let value = Ok(SocketAddr::new(address, port).to_string());
                self.flags.push(Flag { field: "healthzPort".to_owned(), name: "ops-bind-address", value });
            }
        }
        Ok(())
    }

    fn signals(&mut self, field: &str, value: &Value, operator: &str) -> Result<String, String> {
        let (known, unknown): (Vec<_>, Vec<_>) =
            pairs(value)?.into_iter().partition(|(signal, _)| SIGNALS.contains(&signal.as_str()));
        for (signal, _) in unknown {
            self.warnings.push(format!("{field}: the signal {signal} is not supported and has no effect"));
        }
        Ok(joined(known, operator))
    }

    /// Translates `enforceNodeAllocatable`. Unlike the flag, it only warns about an unsupported cgroup.
    fn enforcement(&mut self, value: &Value) -> Result<String, String> {
        let names = value.as_array().ok_or_else(|| format!("{value} is not a list"))?;
        for name in names.iter().filter(|name| *name != "pods" && *name != "none") {
            self.warnings.push(format!("enforceNodeAllocatable: {name} is not supported and has no effect"));
        }
        Ok(if names.iter().any(|name| name == "pods") { "pods" } else { "none" }.to_owned())
    }
}

fn pairs(value: &Value) -> Result<Vec<(&String, String)>, String> {
    let map = value.as_object().ok_or_else(|| format!("{value} is not a map"))?;
    map.iter().map(|(key, value)| Ok((key, scalar(value)?))).collect()
}

fn joined(pairs: Vec<(&String, String)>, operator: &str) -> String {
    pairs.into_iter().map(|(key, value)| format!("{key}{operator}{value}")).collect::<Vec<_>>().join(",")
}

/// Formats a field's value for its flag; `None` if the value stands for the default.
fn flag_value(value: &Value, form: Form) -> Result<Option<String>, String> {
    let text = match form {
        Form::List | Form::Taints | Form::Priorities => {
            let items = value.as_array().ok_or_else(|| format!("{value} is not a list"))?;
            let item = match form {
                Form::Taints => taint,
                Form::Priorities => priority_period,
                _ => scalar,
            };
            items.iter().map(item).collect::<Result<Vec<_>, _>>()?.join(",")
        }
        Form::Map => joined(pairs(value)?, "="),
        _ => scalar(value)?,
    };
    Ok(match form {
        _ if text.is_empty() => None,
        Form::Number if text == "0" => None,
        Form::Duration if duration(&text).is_ok_and(|time| time.is_zero()) => None,
        _ => Some(text),
    })
}

fn scalar(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        _ => Err(format!("{value} is not a single value")),
    }
}

fn taint(taint: &Value) -> Result<String, String> {
    let is_known = |key: &String| ["key", "value", "effect", "timeAdded"].contains(&key.as_str());
    let is_taint = taint.as_object().is_some_and(|fields| fields.keys().all(is_known));
    let value = if taint["value"].is_null() { String::new() } else { scalar(&taint["value"])? };
    match (taint["key"].as_str(), taint["effect"].as_str()) {
        (Some(key), Some(effect)) if is_taint => Ok(format!("{key}={value}:{effect}")),
        _ => Err(format!("{taint} is not a taint with key, effect and optional value")),
    }
}

fn priority_period(entry: &Value) -> Result<String, String> {
    const KEYS: [&str; 2] = ["priority", "shutdownGracePeriodSeconds"];
    let fields = entry.as_object().filter(|fields| fields.keys().all(|key| KEYS.contains(&key.as_str())));
    let fields = fields.ok_or_else(|| format!("{entry} is not a map of {}", KEYS.join(" and ")))?;
    Ok(KEYS.map(|key| fields.get(key).map_or_else(|| "0".to_owned(), Value::to_string)).join("="))
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Whether the value is empty or one of these; `2m0s` counts as `2m`.
fn is_among(value: &Value, values: &[&str]) -> bool {
    let text = scalar(value).unwrap_or_else(|_| value.to_string());
    let is_same =
        |other: &&str| *other == text || duration(other).is_ok_and(|time| duration(&text) == Ok(time));
    is_empty(value) || values.iter().any(is_same)
}
