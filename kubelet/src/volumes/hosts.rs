//! A pod's host name and its managed /etc/hosts.

use std::fmt::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use client::Object;
use k8s_openapi::api::core::v1::Pod;

use crate::spec;

/// The pod's host name, and the domain that its `subdomain` puts it in.
pub(crate) fn names(pod: &Pod, cluster_domain: &str) -> (String, Option<String>) {
    let pod_spec = spec::of(pod);
    let cut = |name: &str| {
        let cut = &name[..name.floor_char_boundary(63)];
        if cut.len() < name.len() { cut.trim_end_matches(['-', '.']).to_owned() } else { name.to_owned() }
    };
    if let Some(name) = &pod_spec.hostname_override {
        return (cut(name), None);
    }
    let hostname = pod_spec.hostname.as_deref().filter(|name| !name.is_empty()).unwrap_or(pod.name());
    let subdomain = pod_spec.subdomain.as_deref().filter(|name| !name.is_empty());
    (cut(hostname), subdomain.map(|name| format!("{name}.{}.svc.{cluster_domain}", pod.namespace())))
}

/// Writes the file that a pod's containers see as /etc/hosts.
pub(crate) fn write(
    pod: &Pod,
    file: &Path,
    addresses: &[String],
    cluster_domain: &str,
) -> std::io::Result<()> {
    let text = if spec::on_host_network(spec::of(pod)) {
        let of_node = std::fs::read("/etc/hosts")?;
        format!("# Kubernetes-managed hosts file (host network).\n{}", String::from_utf8_lossy(&of_node))
    } else {
        managed(addresses, names(pod, cluster_domain))
    };
    if let Some(directory) = file.parent() {
        std::fs::create_dir_all(directory)?;
    }
    std::fs::write(file, text + &aliases(pod))?;
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o644))
}

fn managed(addresses: &[String], (hostname, domain): (String, Option<String>)) -> String {
    let mut text = String::from(
        "# Kubernetes-managed hosts file.\n\
         127.0.0.1\tlocalhost\n\
         ::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::0\tip6-localnet\n\
         fe00::0\tip6-mcastprefix\n\
         fe00::1\tip6-allnodes\n\
         fe00::2\tip6-allrouters\n",
    );
    for address in addresses {
        let _ = match &domain {
            Some(domain) => writeln!(text, "{address}\t{hostname}.{domain}\t{hostname}"),
            None => writeln!(text, "{address}\t{hostname}"),
        };
    }
    text
}

fn aliases(pod: &Pod) -> String {
    let aliases = spec::of(pod).host_aliases.as_deref().unwrap_or_default();
    if aliases.is_empty() {
        return String::new();
    }
    let lines = aliases.iter().map(|alias| {
        let names = alias.hostnames.as_deref().unwrap_or_default();
        format!("{}\t{}\n", alias.ip, names.join("\t"))
    });
    format!("\n# Entries added by HostAliases.\n{}", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_subdomain_gives_the_pod_a_full_name() {
        let spec = json!({"containers": [], "hostname": "db", "subdomain": "sql"});
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec}))
                .unwrap();
        let text = managed(&["10.0.0.9".to_owned()], names(&pod, "cluster.local"));
        assert!(text.ends_with("10.0.0.9\tdb.sql.n.svc.cluster.local\tdb\n"));
    }
}
