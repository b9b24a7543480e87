//! The `hosts.toml` files and certificates of the cluster's registries. Specified in containerd's hosts.md.

use std::collections::BTreeMap;
use std::fs;

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::{Containerd, edits};
use crate::config::containerd::schema::Version;
use crate::config::{DEFAULT_REGISTRY, Registry};
use crate::files;
use crate::node::host::Host;
use crate::toml::inline;

type Registries = BTreeMap<String, Registry>;

/// The first line of the `hosts.toml` files that wladm may remove again.
const GENERATED: &str = "# Written by wladm from the cluster's configuration.\n";
/// A version of containerd for each form in which a `hosts.toml` is written.
const DIALECTS: [Version; 3] = [(1, 6), (2, 0), (2, 4)];

/// How containerd gets a registry's username and password. Each way is tied to one host, unlike the credentials in a
/// kubelet's request, which containerd also offers to every mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Login {
    /// `registry.configs` in its configuration, which 2.4 is to remove.
    Setting,
    /// An `Authorization` header in `hosts.toml`. Before 2.1 containerd does not pass that on to a token server.
    Header,
}

impl Login {
    pub(super) fn of(version: Version) -> Self {
        if version < (2, 4) { Self::Setting } else { Self::Header }
    }
}

/// The host that serves a registry.
pub(super) fn contacted(registry: &str) -> &str {
    if registry == "docker.io" { "registry-1.docker.io" } else { registry }
}

/// Writes a directory for each registry, and removes those of `earlier` ones. Returns notes on edited files.
pub(super) fn write(
    host: &Host,
    containerd: Containerd,
    version: Version,
    earlier: &Registries,
) -> Result<Vec<String>> {
    let (root, wanted) = (host.path(containerd.registries), &host.cluster.config.registries);
    let mut notes = Vec::new();
    for entry in fs::read_dir(&root).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Ok(present) = files::read(&entry.path().join("hosts.toml")) else { continue };
        if !present.starts_with(GENERATED) && !wanted.contains_key(&name) {
            continue;
        }
        let is_written_from = |all: &Registries| {
            let matches =
                |version| comparable(&present).eq(comparable(&hosts_file(&name, all, containerd, version)));
            all.contains_key(&name) && DIALECTS.into_iter().any(matches)
        };
        if !is_written_from(earlier) && !is_written_from(wanted) {
            let copy = edits::save_copy(host, &format!("{name}.hosts.toml"), &present)?;
            notes.push(format!(
                "{}/{name}/hosts.toml was edited, and `registries` in the cluster's configuration replaces it. \
                 The edited file is {copy}.",
                containerd.registries
            ));
        }
        if !wanted.contains_key(&name) {
            process::remove_tree(&entry.path())?;
        }
    }
    for (name, registry) in wanted {
        let (directory, had) = (root.join(name), earlier.get(name).cloned().unwrap_or_default());
        for (file, pem, before) in [
            ("ca.crt", &registry.ca, had.ca),
            ("client.cert", &registry.cert, had.cert),
            ("client.key", &registry.key, had.key),
        ] {
            match (pem, before) {
                (Some(pem), _) => files::write_secret(&directory.join(file), pem)?,
                (None, Some(_)) => files::remove(&directory.join(file))?,
                (None, None) => false,
            };
        }
        files::write_secret(&directory.join("hosts.toml"), hosts_file(name, wanted, containerd, version))?;
    }
    Ok(notes)
}

/// The lines of a `hosts.toml` other than those that releases write differently for the same configuration.
fn comparable(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !matches!(*line, "override_path = true" | "server = \"https://_default\""))
}

fn hosts_file(name: &str, all: &Registries, containerd: Containerd, version: Version) -> String {
    let login = Login::of(version);
    let access = |name: &str| {
        let Some(registry) = all.get(name) else { return String::new() };
        let path = |file: &str| format!("{}/{name}/{file}", containerd.registries);
        let pair =
            registry.username.as_ref().zip(registry.password.as_ref()).filter(|_| login == Login::Header);
        let basic = pair.map(|(username, password)| {
            format!("Basic {}", STANDARD.encode(format!("{username}:{password}")))
        });
        let settings = [
            ("ca", registry.ca.is_some(), json!(path("ca.crt"))),
            ("client", registry.cert.is_some(), json!([[path("client.cert"), path("client.key")]])),
            ("skip_verify", registry.skip_verify, json!(true)),
            ("header", basic.is_some(), json!({ "Authorization": basic })),
        ];
        let set = settings.iter().filter(|(_, is_set, _)| *is_set);
        set.map(|(key, _, value)| format!("{key} = {}\n", inline(value))).collect()
    };
    let mut text = GENERATED.to_owned();
    // Without a server, containerd takes the image's registry.
    if name != DEFAULT_REGISTRY {
        let scheme = if all[name].plain_http { "http" } else { "https" };
        text += &format!("server = \"{scheme}://{}\"\n", contacted(name));
    }
    // containerd 1.6 rejects a file without this table.
    text += &format!("{}\n[host]\n", access(name));

    // containerd 1 ignores a file with an IPv6 address in a table's header. It takes dotted keys, in their order.
    let is_dotted = version < (2, 0) && all[name].mirrors.iter().any(|mirror| mirror.contains('['));
    for mirror in &all[name].mirrors {
        let mut parts = mirror.trim_end_matches('/').split('/').skip(2);
        let server = parts.next().unwrap_or_default();
        let mut settings = format!(
            "capabilities = [\"pull\", \"resolve\"]\n{}",
            access(all.keys().find(|name| contacted(name) == server).map_or(server, String::as_str))
        );
        // containerd appends /v2 to a path, which is wrong for one that has the API's root and goes on.
        if parts.skip_while(|part| *part != "v2").count() > 1 {
            settings += "override_path = true\n";
        }

        let key = inline(&json!(mirror));
        if is_dotted {
            text.extend(settings.lines().map(|line| format!("{key}.{line}\n")));
        } else {
            text += &format!("\n[host.{key}]\n{settings}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Registry;

    #[test]
    fn containerd_1_gets_no_ipv6_address_in_a_tables_header() {
        let containerd = Containerd::on(&Host::example(std::path::Path::new("/"))).unwrap();
        let mirrors = vec!["http://[fd00::1]:5000".to_owned(), "https://mirror.test".to_owned()];
        let all = Registries::from([("a.test".to_owned(), Registry { mirrors, ..Registry::default() })]);
        let file = |version| hosts_file("a.test", &all, containerd, version);

        let dotted = "[host]\n\
                      \"http://[fd00::1]:5000\".capabilities = [\"pull\", \"resolve\"]\n\
                      \"https://mirror.test\".capabilities = [\"pull\", \"resolve\"]\n";
        assert!(file((1, 7)).ends_with(dotted), "{}", file((1, 7)));
        assert!(file((2, 0)).contains("\n[host.\"http://[fd00::1]:5000\"]\n"));
    }
}
