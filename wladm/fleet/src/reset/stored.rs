//! What a reset does to the volumes, backups and earlier store data on a host.

use std::path::PathBuf;

use anyhow::{Result, bail};
use process::terminal::words;
use wladm_data::backups::catalog;
use wladm_host::files;
use wladm_host::machine::STORE_DATA;
use wladm_host::node::host::Host;

/// How many volumes a message names.
const MAX_NAMED: usize = 10;

/// The directories that a reset keeps, without links.
pub(super) fn kept(host: &Host) -> Vec<PathBuf> {
    [host.volume_directory(), catalog::directory(host)]
        .iter()
        .filter_map(|path| path.canonicalize().ok())
        .collect()
}

/// Fails if volumes or backups lie in one of the directories that are to be `deleted`.
pub(super) fn ensure_spared(host: &Host, deleted: &[PathBuf]) -> Result<()> {
    let deleted = Vec::from_iter(deleted.iter().filter_map(|path| host.path(path).canonicalize().ok()));

    for directory in kept(host) {
        let Some(above) = deleted.iter().find(|above| directory.starts_with(above)) else { continue };
        let entries = files::entries(&directory).into_iter();
        let data = entries.filter(|(name, _)| name.starts_with("pvc-") || catalog::is_archive(name));
        let paths = Vec::from_iter(data.map(|(_, path)| path.display().to_string()));
        if !paths.is_empty() {
            let saved = host.path("/var/lib/windlass/saved");
            bail!(
                "a reset deletes {}, which holds volumes or backups: first run `{}` on {}",
                above.display(),
                command!("mkdir -p -m 700 {} && mv {} {}", saved.display(), words(paths), saved.display()),
                host.machine.name
            );
        }
    }
    Ok(())
}

/// What the user should know before the question.
pub(super) fn notices(host: &Host) -> Vec<String> {
    let mut notices = Vec::new();
    for (_, path) in
        files::entries(&host.path(STORE_DATA)).iter().filter(|(name, _)| name.starts_with("replaced-"))
    {
        notices.push(format!(
            "A reset deletes {}, which may be the last copy of the state from before a restore.",
            path.display()
        ));
    }

    let entries = files::entries(&host.volume_directory()).into_iter();
    let mut volumes = Vec::from_iter(
        entries.filter(|(name, path)| name.starts_with("pvc-") && path.is_dir()).map(|(name, _)| name),
    );
    if volumes.len() > MAX_NAMED {
        let rest = volumes.split_off(MAX_NAMED);
        volumes.push(format!("and {} more", rest.len()));
    }
    if !volumes.is_empty() {
        notices.push(format!(
            "These volumes stay in {}, where no pod reaches them after a reset: {}.",
            host.volume_directory().display(),
            volumes.join(", ")
        ));
    }
    notices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_in_a_deleted_directory_stop_a_reset_until_they_are_moved() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.cluster.config.backup.directory = "/etc/windlass/backups".into();
        files::write_public(&host.path("/etc/windlass/backups/a.backup"), "").unwrap();
        let deleted = ["/etc/windlass".into()];

        let error = ensure_spared(&host, &deleted).unwrap_err().to_string();
        wladm_host::command::run("sh", &["-c", error.split('`').nth(1).unwrap()]).unwrap();
        ensure_spared(&host, &deleted).unwrap();
        assert!(host.path("/var/lib/windlass/saved/a.backup").exists());
    }

    #[test]
    fn volumes_and_earlier_store_data_are_named() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        assert!(notices(&host).is_empty());

        for file in ["store/replaced-1/identity.json", "volumes/pvc-a/row", "volumes/pvc-a.img"] {
            files::write_public(&host.path("/var/lib/windlass").join(file), "").unwrap();
        }
        let notices = notices(&host);
        assert!(notices[0].contains("store/replaced-1") && notices[1].ends_with(": pvc-a."), "{notices:?}");
    }
}
