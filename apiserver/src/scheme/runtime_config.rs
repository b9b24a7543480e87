//! `--runtime-config`: which built-in APIs are served (upstream's `resourceconfig`).

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{bail, ensure};
use api::Resource;

use super::{has_gate_on, version_rank};

/// The built-in resources that `KEY=BOOL` entries leave enabled. The most specific key decides.
pub(crate) fn enabled(entries: &[String]) -> anyhow::Result<Vec<Arc<Resource>>> {
    let entries = entries.iter().filter(|entry| !entry.is_empty()).map(|entry| parse(entry));
    let values = entries.collect::<anyhow::Result<BTreeMap<_, _>>>()?;
    for level in ["api/beta", "api/alpha"] {
        if let Some((key, true)) = values.get_key_value(level).or_else(|| values.get_key_value("api/all")) {
            bail!("{key}=true: alpha and beta APIs are not implemented");
        }
    }
    let is_enabled = |resource: &&Arc<Resource>| {
        let version = resource.api_version();
        let keys: [&str; 4] = [&format!("{version}/{}", resource.plural), &version, "api/ga", "api/all"];
        keys.iter().find_map(|key| values.get(*key)) != Some(&false) && has_gate_on(resource)
    };
    ensure!(
        api::builtin().iter().all(|resource| !resource.group.is_empty() || is_enabled(&resource)),
        "the core group cannot be turned off: set v1=true"
    );
    Ok(api::builtin().iter().filter(is_enabled).cloned().collect())
}

fn parse(entry: &str) -> anyhow::Result<(&str, bool)> {
    let (key, value) = entry.split_once('=').unwrap_or((entry, ""));
    let (key, value) = match value.trim() {
        "" | "1" | "t" | "T" | "true" | "True" | "TRUE" => (key.trim(), true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => (key.trim(), false),
        _ => bail!("{entry}: the value must be true or false"),
    };
    let (group, version, plural) = match key.split('/').collect::<Vec<_>>()[..] {
        ["api", "all" | "ga" | "beta" | "alpha"] => return Ok((key, value)),
        ["v1"] | ["api" | "", "v1"] => return Ok(("v1", value)),
        ["v1", ..] | ["api" | "", "v1", ..] => bail!("{entry}: core resources are always served"),
        [group, version] => (group, version, None),
        [group, version, plural] => (group, version, Some(plural)),
        _ => bail!("{entry}: the key must be GROUP/VERSION or GROUP/VERSION/RESOURCE"),
    };
    let mut of_group = api::builtin().iter().filter(|resource| resource.group == group).peekable();
    if matches!(version_rank(version).0, 1 | 2) {
        ensure!(!value, "{entry}: alpha and beta APIs are not implemented");
        return Ok((key, value));
    }
    ensure!(of_group.peek().is_some(), "{entry}: unknown API group {group:?}");
    ensure!(
        of_group.any(|one| one.version == version && plural.is_none_or(|plural| one.plural == plural)),
        "{entry}: the group has no such version or resource; resources are lowercase plurals"
    );
    Ok((key, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(flag: &str) -> anyhow::Result<Vec<Arc<Resource>>> {
        enabled(&flag.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_most_specific_key_decides() {
        for (flag, expected) in [
            ("", [true, true]),
            ("api/all=true,api/beta=false,api/alpha=false,batch/v1beta1=false", [true, true]),
            ("batch/v1=false", [false, false]),
            ("batch/v1/jobs,batch/v1=0", [true, false]),
            ("api/all=false,api/ga=true,batch/v1/jobs=false", [false, true]),
            ("api/all=false,api/v1=true", [false, false]),
        ] {
            let served = with(flag).unwrap();
            let found = ["jobs", "cronjobs"].map(|plural| served.iter().any(|one| one.plural == plural));
            assert_eq!(found, expected, "{flag}");
        }
    }

    #[test]
    fn what_cannot_be_honoured_is_an_error() {
        for (flag, expected) in [
            ("api/all=true", "api/all=true: alpha and beta"),
            ("resource.k8s.io/v1beta2", "resource.k8s.io/v1beta2: alpha and beta"),
            ("api/all=false", "the core group"),
            ("api/v1/pods=false", "core resources"),
            ("bach/v1=false", "unknown API group"),
            ("batch/v1/Job=false", "no such version or resource"),
            ("batch=false", "the key must be"),
            ("batch/v1=no", "true or false"),
        ] {
            assert!(with(flag).is_err_and(|error| error.to_string().contains(expected)), "{flag}");
        }
    }
}
