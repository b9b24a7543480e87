//! What `profile: hardened` adds to a host: flags, and the files that they name. See docs/operate/security.md.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;

use anyhow::{Context, Result};

use super::host::Host;
use super::services::Flags;
use super::store_user;
use crate::config::{Component, hardened};
use crate::files;

const AUDIT_POLICY: (&str, &str) =
    (hardened::AUDIT_POLICY_FILE, include_str!("../../../../deploy/manifests/hardened/audit-policy.yaml"));
const ADMISSION: (&str, &str) =
    (hardened::ADMISSION_FILE, include_str!("../../../../deploy/manifests/hardened/admission.yaml"));

/// The profile's flags for `component`, which replace wladm's usual ones of the same name. None is left out for an
/// older binary: the preflight rejects that.
pub(super) fn flags(host: &Host, component: Component) -> Flags {
    let flags = if host.cluster.config.is_hardened() { hardened::flags(component) } else { &[] };
    let user = (component == Component::Store && store_user::is_wanted(host))
        .then(|| ("run-as-user", store_user::USER.to_string()));
    flags.iter().map(|(name, value)| (*name, (*value).to_owned())).chain(user).collect()
}

/// Writes the files of the store and the API server, and creates the directory of the audit log.
pub fn write_files(host: &Host) -> Result<()> {
    store_user::write_files(host)?;
    if !host.machine.control_plane || !host.cluster.config.is_hardened() {
        return Ok(());
    }
    for (path, text) in [AUDIT_POLICY, ADMISSION] {
        files::write_secret(&host.path(path), text)?;
    }
    let mut directory = host.path(hardened::AUDIT_LOG);
    directory.pop();
    let parent = directory.parent().map_or(Ok(()), std::fs::create_dir_all);
    let created = parent.and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(&directory));
    created.with_context(|| format!("cannot create {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::config::Profile;
    use crate::machine::ETC;
    use crate::node::{leaves, services};

    fn values(host: &Host, component: Component, name: &str) -> Vec<String> {
        let (arguments, prefix) = (services::component(host, component).arguments, format!("--{name}="));
        arguments.iter().filter_map(|one| one.strip_prefix(&prefix)).map(str::to_owned).collect()
    }

    #[test]
    fn the_profile_replaces_the_usual_flags_and_yields_to_extra_ones() {
        let mut host = Host::example("/".as_ref());
        assert!(values(&host, Component::Apiserver, "audit-log-path").is_empty());
        assert_eq!(values(&host, Component::Scheduler, "bind-address"), ["192.0.2.11"]);
        host.cluster.config.profile = Profile::Hardened;
        host.cluster.config.extra_flags.insert(Component::Kubelet, vec!["--pod-max-pids=99".to_owned()]);
        let plugins = values(&host, Component::Apiserver, "enable-admission-plugins");
        assert_eq!(plugins, ["NodeRestriction,DenyServiceExternalIPs"]);
        assert_eq!(values(&host, Component::Kubelet, "pod-max-pids"), ["99"]);
        assert!(values(&host, Component::Scheduler, "bind-address").is_empty());
        assert!(
            !services::component(&host, Component::Store).arguments.contains(&"--client-cert-auth".into())
        );
    }

    #[test]
    fn extra_admission_plugins_add_to_those_of_the_profile() {
        let mut host = Host::example("/".as_ref());
        let extra = "NodeRestriction,AlwaysPullImages";
        host.cluster
            .config
            .extra_flags
            .insert(Component::Apiserver, vec![format!("--enable-admission-plugins={extra}")]);
        assert_eq!(values(&host, Component::Apiserver, "enable-admission-plugins"), [extra]);

        host.cluster.config.profile = Profile::Hardened;
        assert_eq!(
            values(&host, Component::Apiserver, "enable-admission-plugins"),
            ["NodeRestriction,DenyServiceExternalIPs", extra]
        );
    }

    #[test]
    fn the_files_are_private_and_only_wladm_is_in_system_masters() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        // Its files need root, and have a test of their own.
        host.binaries.store = "etcd".into();
        let admin = |host: &Host| {
            host.write_files().unwrap();
            let text = files::read(&host.path(ETC).join("admin.conf")).unwrap();
            let used = leaves::required_by(host)
                .into_iter()
                .find(|leaf| text.contains(&format!("/{}.crt", leaf.name)));
            used.unwrap().subject.group.unwrap()
        };
        assert_eq!(admin(&host), "system:masters");
        host.cluster.config.profile = Profile::Hardened;
        assert_eq!(admin(&host), "windlass:cluster-admins");
        let mut masters = leaves::required_by(&host);
        masters.retain(|leaf| leaf.subject.group.as_deref() == Some("system:masters"));
        assert_eq!(Vec::from_iter(masters.iter().map(|leaf| leaf.name)), [leaves::ADMIN]);
        for flag in ["audit-policy-file", "admission-control-config-file"] {
            let path = host.path(&values(&host, Component::Apiserver, flag)[0]);
            assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
            api::yaml::documents(&files::read(&path).unwrap()).unwrap();
        }
        assert_eq!(host.path("/var/log/windlass/audit").metadata().unwrap().mode() & 0o777, 0o700);
    }
}
