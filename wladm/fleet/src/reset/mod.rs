//! `wladm reset`: undoes `init` or `join` on this host, like `kubeadm reset`.

mod pods;
mod stored;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use client::{Key, Object};
use defaults::path::{IMAGE_SUFFIX, POD_LOGS};
use k8s_openapi::api::core::v1::Node;
use nix::mount::{MntFlags, MsFlags, umount2};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use wladm_host::config::Component;
use wladm_host::machine::{self, ETC, STORE_DATA};
use wladm_host::node::host::Host;
use wladm_host::node::runtime::{self, Containerd, PAUSE_ARCHIVE};
use wladm_host::node::supervisor::Supervisor;
use wladm_host::node::{self, data_links, leaves, pod_traces, release, services};
use wladm_host::progress::{Progress, Timeout};
use wladm_host::setup::{self, has_only_copy, loss};
use wladm_host::suggestion::suggest;
use wladm_host::{cluster, command, files};

use self::pods::{OwnPods, Scope};

/// The links to the logs of containers.
const CONTAINER_LOGS: &str = "/var/log/containers";

/// Flags of `wladm reset`.
#[derive(Args, Debug)]
pub struct ResetArgs {
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    /// Do not leave the cluster first: for a control plane whose cluster is gone or has removed it. Also reset
    /// a host whose data disk is missing.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    timeout: Timeout,
}

/// Removes pods, services, keys and state. Backups and the data of volumes stay.
pub async fn run(args: &ResetArgs) -> Result<()> {
    let _lock = node::lock()?;
    let found = Host::find(Path::new("/"))?;
    if found.is_none() && !Path::new(STORE_DATA).exists() && !Path::new(machine::PKI).exists() {
        println!("This host is not part of a cluster.");
        return Ok(());
    }

    let supervisor = Supervisor::detect()?;
    let directories = own_directories(found.as_ref(), supervisor);
    if let Some(host) = &found {
        stored::ensure_spared(host, &[&directories[..], &[ETC.into()]].concat())?;
        for (cause, remedy) in data_links::missing_disks(host) {
            anyhow::ensure!(args.force, "{cause}: {remedy}. --force resets all the same");
            eprintln!("warning: {cause}, so the store data and images on it stay");
        }
    }

    confirm(found.as_ref(), args)?;
    // The agent keeps the record current while the question waits.
    let agreed = loss(found.as_ref(), args.force);
    let found = Host::find(Path::new("/"))?;
    anyhow::ensure!(
        loss(found.as_ref(), args.force) == agreed,
        "the cluster's control planes have changed meanwhile, and nothing was deleted: run the command again"
    );

    let mut progress = Progress::new(args.timeout);
    let mut own_pods = None;
    if let Some(host) = &found {
        if !args.force {
            leave(host, &mut progress)
                .await
                .context("cannot leave the cluster; --force resets all the same")?;
        }
        // On a witness, the files of pods can only be those of another cluster.
        own_pods = (!host.settings.witness).then(|| OwnPods::find(host));
        stop_node(host, args, &mut progress).await?;
        if let Some(pods) = &own_pods
            && let Err(error) = progress.until("Removing pods", async || pods.kill(host)).await
        {
            progress.note(&format!("Warning: {error:#}. Reboot this host after the reset"));
        }
        clean_network(host)?;
    }
    supervisor.retain(|_| false)?;

    progress.show("Removing files");
    if let Some(Err(error)) = found.as_ref().map(node::data_move::settle) {
        anyhow::ensure!(args.force, "{error:#}; --force resets all the same");
        progress.note(&format!("Warning: {error:#}"));
    }
    if let Some((host, pods)) = found.as_ref().zip(own_pods) {
        let scope = pods.into_scope(host);
        if matches!(scope, Scope::Only(_)) {
            progress.note("Another cluster uses this host too. Its pods and their files stay.");
        }
        // The logs first, as a repeated run knows its own pods by their directories.
        remove_logs(host, &scope)?;
        remove_kubelet_data(host, &scope)?;
        runtime::cni::remove_plugin_links(host)?;
    }
    // host.json is removed late, so that a run that was killed can be repeated.
    for directory in directories.iter().chain(&[machine::PKI.into()]) {
        remove(directory)?;
    }
    let warnings = found.as_ref().map(unmount_volumes).transpose()?.unwrap_or_default();
    found.iter().try_for_each(data_links::remove_unused)?;
    if supervisor == Supervisor::Systemd {
        wladm_host::orders::staging::unlink_commands()?;
    }
    wladm_host::sudo::HomeKubeconfig::remove_all();
    node::selinux::uninstall(supervisor)?;
    files::remove(&Path::new(ETC).join("host.json"))?;
    remove(Path::new(ETC))?;
    // Earlier releases made the link in the home directory that `sudo -E` had kept.
    for link in [setup::user_kubeconfig(), wladm_host::suggestion::root_kubeconfig()].into_iter().flatten() {
        if supervisor == Supervisor::Systemd && link.read_link().is_ok_and(|target| target.starts_with(ETC)) {
            files::remove(&link)?;
        }
    }
    drop(progress);
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    println!("This host is reset. Backups and the data of persistent volumes were kept.");
    if let Some(host) = found.filter(|host| args.force && host.joined || !host.machine.control_plane) {
        suggest!(
            "If the cluster still lists it, run on a control plane: {}",
            command!("wladm node remove {} --force", host.machine.name)
        );
    }
    Ok(())
}

/// Removes the pods, and all services but containerd. Volumes stay, so their writers get their grace periods.
async fn stop_node(host: &Host, args: &ResetArgs, progress: &mut Progress) -> Result<()> {
    let supervisor = host.supervisor;
    let has_runtime = || -> Result<bool> {
        let is_running =
            supervisor.observe()?.iter().any(|service| service.name == services::CONTAINERD && service.is_up);
        Ok(is_running || Containerd::on(host).is_none() && !host.settings.witness)
    };

    if !args.force && has_runtime()? {
        if host.machine.control_plane && !has_only_copy(host) {
            // A restarted kubelet would register the Node that has just been deleted.
            supervisor.retain(|name| name != Component::Kubelet.name())?;
        }
        if let Err(error) = runtime::stop_pods(host, args.timeout).await {
            progress.note(&format!("Warning: {error:#}"));
        }
    }

    progress.show("Stopping the services");
    supervisor.retain(|name| name == services::CONTAINERD)?;
    if has_runtime()? {
        progress.step("Removing pods", runtime::remove_pods(host)).await?;
    }
    Ok(())
}

/// The directories that hold nothing but this installation's files, apart from its keys and settings.
fn own_directories(host: Option<&Host>, supervisor: Supervisor) -> Vec<PathBuf> {
    let mut directories = vec![
        STORE_DATA,
        PAUSE_ARCHIVE,
        runtime::images::PINNED,
        node::ingress::CONTROLLER.directory,
        node::ingress::PROXY.directory,
        node::store_user::DIRECTORY,
    ];
    directories.extend(host.and_then(Containerd::on).iter().flat_map(|own| [own.state, own.root]));
    directories.extend(release::directories(supervisor));
    directories.into_iter().map(PathBuf::from).collect()
}

/// Removes the proxy's rules, routes and CNI configuration.
pub fn clean_network(host: &Host) -> Result<()> {
    let proxy = host.binaries.binary(Component::Proxy);
    if proxy.exists() && !host.settings.witness {
        let directory =
            format!("--cni-conf-dir={}", host.path(runtime::cni::proxy_directory(host)).display());
        command::run(&proxy.to_string_lossy(), &["--cleanup", &directory])?;
    }
    Ok(())
}

fn confirm(host: Option<&Host>, args: &ResetArgs) -> Result<()> {
    if let Some(host) = host.filter(|host| has_only_copy(host)) {
        eprintln!(
            "This host has the only copy of the store of the cluster {}, in {STORE_DATA}. A reset deletes every \
             object, Secrets and volume claims included, and the CA keys. Only an archive of `wladm backup` \
             brings them back.",
            host.cluster.config.name
        );
        if !args.yes {
            eprintln!(
                "{}",
                wladm_host::suggestion::adapt(
                    "A changed address, a full disk or an exceeded quota needs no reset: see `wladm status`."
                )
            );
        }
    }
    for notice in host.into_iter().flat_map(stored::notices) {
        eprintln!("{notice}");
    }

    if args.yes {
        return Ok(());
    }
    let loss = loss(host, args.force);
    let hint = format!("this deletes {loss}: add --yes to go ahead");
    wladm_host::prompt::confirm(&format!("This deletes {loss}. "), &hint)
}

/// Removes a control plane from its cluster, against whose quorum it would otherwise count. A worker may not delete its
/// Node.
async fn leave(host: &Host, progress: &mut Progress) -> Result<()> {
    let mut rest = host.clone();
    rest.cluster.control_planes.retain(|one| *one != host.machine);
    if !host.machine.control_plane || has_only_copy(host) || leaves::credentials(host).is_err() {
        return Ok(());
    }
    if super::node::has_left(host).await {
        return Ok(());
    }
    super::node::remove_control_plane(host, &host.machine, progress).await?;
    let nodes = rest.connect().await?.api::<Node>();
    // The name may belong to a replacement by now.
    let own = host.machine.address.to_string();
    let is_own = |node: &Node| cluster::addresses(node).any(|address| address == own);
    if let Some(node) = nodes.get(&Key::new("", &host.machine.name)).await?.filter(is_own) {
        nodes.delete(&node.key(), node.uid()).await?;
    }
    Ok(())
}

fn remove_logs(host: &Host, scope: &Scope) -> Result<()> {
    for (_, directory) in pod_traces::logs(&host.root).iter().filter(|(uid, _)| scope.includes(uid)) {
        process::remove_tree(directory)?;
    }
    for (_, link) in files::entries(&host.path(CONTAINER_LOGS)).iter().filter(|(_, link)| !link.exists()) {
        files::remove(link)?;
    }

    for directory in [POD_LOGS, CONTAINER_LOGS] {
        // The kernel refuses if anything is left in it.
        _ = std::fs::remove_dir(host.path(directory));
    }
    Ok(())
}

/// Removes the kubelet's root directory. One that the user chose, that holds volumes or backups, or that another
/// cluster uses too, loses only the files of pods.
fn remove_kubelet_data(host: &Host, scope: &Scope) -> Result<()> {
    let root = host.path(host.cluster.config.kubelet_root());
    let Some(real) = resolve(&root)? else { return Ok(()) };
    let is_alone = matches!(scope, Scope::All);
    let is_chosen = host.cluster.config.extra_flag(Component::Kubelet, "root-dir").is_some()
        || !real.ends_with("kubelet");
    let may_hold_data = resolve(&host.volume_directory()).is_err()
        || stored::kept(host).iter().any(|path| path.starts_with(&real));
    if is_alone && !is_chosen && !may_hold_data {
        return remove(&root);
    }

    let remove_matching = |directory: &Path, is_ours: &dyn Fn(&str) -> bool| {
        if !resolve(directory)?.is_some_and(|real| real.is_dir()) {
            return Ok(());
        }
        let entries = directory.read_dir().and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let entries = entries.with_context(|| format!("cannot list {}", directory.display()))?;
        let ours = entries.iter().filter(|entry| is_ours(&entry.file_name().to_string_lossy()));
        ours.map(|entry| entry.path()).filter(|path| !path.is_symlink()).try_for_each(|path| remove(&path))
    };
    let [checkpoints, pods, memory] = ["checkpoints", "pods", "memory"].map(|name| root.join(name));
    remove_matching(&checkpoints, &|name| is_alone && is_checkpoint(name))?;
    remove_matching(&pods, &|uid| scope.includes(uid))?;
    // The pods' Secrets and tokens, on a tmpfs if the kubelet could mount one.
    remove_matching(&memory, &|uid| scope.includes(uid))?;
    let is_empty = memory.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    if is_empty && statfs(&memory).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC) {
        _ = umount2(&memory, MntFlags::UMOUNT_NOFOLLOW);
    }
    for directory in [pods, memory] {
        // The kernel refuses if anything is left in it.
        _ = std::fs::remove_dir(directory);
    }
    Ok(())
}

/// The canonical path, or `None` if nothing exists there.
fn resolve(path: &Path) -> Result<Option<PathBuf>> {
    match path.canonicalize() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some).with_context(|| format!("cannot resolve {}", path.display())),
    }
}

fn is_checkpoint(name: &str) -> bool {
    name.starts_with("checkpoint-") && name.contains('_') && name.contains(':') && name.ends_with(".tar")
}

/// Unmounts what is below `path` and removes it. If `path` is itself a mount or a link to a directory, as for a
/// disk of its own, it is emptied and stays.
pub(crate) fn remove(path: &Path) -> Result<()> {
    let Some(real) = resolve(path)? else { return Ok(()) };
    let mounts = mounts()?;
    for mount in mounts.iter().filter(|mount| mount.starts_with(&real) && is_peer(mount)) {
        let flags = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
        let _ = nix::mount::mount(None::<&str>, mount, None::<&str>, flags, None::<&str>);
    }
    for mount in mounts.iter().rev().filter(|mount| mount.starts_with(&real) && **mount != real) {
        // A mount that stays makes the removal fail, which never crosses it.
        let _ = umount2(mount, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    }
    if !real.is_dir() || !path.is_symlink() && !mounts.contains(&real) {
        return Ok(process::remove_tree(path)?);
    }
    for entry in std::fs::read_dir(&real)? {
        process::remove_tree(&entry?.path())?;
    }
    Ok(())
}

/// A pod's mount of a local volume or a subPath is a peer of the volume, whose own submounts must stay.
fn is_peer(mount: &Path) -> bool {
    let is_below = |levels, name: &str| mount.ancestors().nth(levels).is_some_and(|one| one.ends_with(name));
    is_below(1, "kubernetes.io~local-volume") || is_below(3, "volume-subpaths")
}

/// Unmounts the local volumes of stopped pods, and fails if one is still in use.
pub(crate) fn release_volumes(host: &Host) -> Result<()> {
    let root = host.path(host.cluster.config.kubelet_root());
    let Some(root) = resolve(&root)? else { return Ok(()) };
    for mount in mounts()?.iter().rev().filter(|mount| mount.starts_with(&root) && is_peer(mount)) {
        let flags = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
        match nix::mount::mount(None::<&str>, mount, None::<&str>, flags, None::<&str>)
            .and_then(|()| umount2(mount, MntFlags::UMOUNT_NOFOLLOW))
        {
            // It was unmounted with a peer.
            Err(nix::errno::Errno::EINVAL) => {}
            result => result.with_context(|| format!("cannot unmount {}", mount.display()))?,
        }
    }
    let busy = unmount_volumes(host)?;
    anyhow::ensure!(busy.is_empty(), busy.join("; "));
    Ok(())
}

/// Unmounts sized volumes and keeps their images. Returns a warning for each that stays mounted.
fn unmount_volumes(host: &Host) -> Result<Vec<String>> {
    let directory = match resolve(&host.volume_directory()) {
        Ok(Some(directory)) => directory,
        Ok(None) => return Ok(Vec::new()),
        Err(error) => return Ok(vec![format!("volumes may stay mounted: {error:#}")]),
    };
    let mounts = mounts()?;
    let mut warnings = Vec::new();
    for mount in mounts.iter().rev().filter(|mount| mount.starts_with(&directory) && is_sized_volume(mount)) {
        // Never lazily: an image that is still written to would look safe to copy or check.
        match umount2(mount, MntFlags::UMOUNT_NOFOLLOW) {
            // EINVAL: it was unmounted with a peer.
            Ok(()) | Err(nix::errno::Errno::EINVAL) => {}
            Err(error) => warnings.push(format!("the volume {} stays mounted: {error}", mount.display())),
        }
    }
    Ok(warnings)
}

fn is_sized_volume(mount: &Path) -> bool {
    let name = mount.file_name().unwrap_or_default().to_string_lossy();
    name.trim_start_matches(defaults::path::NEW_PREFIX).starts_with("pvc-")
        && mount.with_added_extension(&IMAGE_SUFFIX[1..]).is_file()
}

pub(crate) fn mounts() -> Result<Vec<PathBuf>> {
    Ok(process::mounts::points(process::mounts::MOUNT_INFO)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "0b1f6c1e-52a7-4c3b-9d0e-7f3a5b8c2d41";

    fn host_with(root: &Path, flag: &str) -> Host {
        let mut host = Host::example(root);
        host.cluster.config.extra_flags.insert(Component::Kubelet, vec![flag.to_owned()]);
        host
    }

    #[test]
    fn the_pods_of_another_cluster_keep_their_files() {
        // Of Windlass's kubelet, of upstream's kubelet in this cluster, and of no known owner.
        let uids = ["a", "b", "c"].map(|digit| digit.repeat(32));
        for (evidence, is_shared) in [
            ("/var/lib/rancher/k3s/agent/a".to_owned(), true),
            (format!("/sys/fs/cgroup/kubepods/pod{}/cgroup.procs", uids[2]), true),
            ("/unrelated".to_owned(), false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let host = Host::example(root.path());
            let write = |path: &str, text: &str| files::write_public(&host.path(path), text).unwrap();
            let files_of = |uid: &String| {
                [format!("/var/lib/kubelet/pods/{uid}/a"), format!("{POD_LOGS}/a_b_{uid}/c/0.log")]
            };
            for file in uids.iter().flat_map(files_of) {
                write(&file, "");
            }
            write(&evidence, "77");
            write(&format!("/var/lib/kubelet/pods/{}/allocation.json", uids[0]), "");
            write(
                &format!(
                    "{}/io.containerd.runtime.v2.task/k8s.io/1/config.json",
                    Containerd::on(&host).unwrap().state
                ),
                &uids[1],
            );

            let scope = OwnPods::find(&host).into_scope(&host);
            remove_logs(&host, &scope).unwrap();
            remove_kubelet_data(&host, &scope).unwrap();

            let kept = uids.each_ref().map(|uid| files_of(uid).map(|file| host.path(file).exists()));
            assert_eq!(kept, [[false; 2], [false; 2], [is_shared; 2]], "{evidence}");
        }
    }

    #[test]
    fn a_custom_root_directory_loses_its_secrets_and_keeps_its_volumes() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join("data").join(name.replace("UID", UID));
        let mount = |source: &str, target: &str, flags| {
            std::fs::create_dir_all(path(target)).unwrap();
            nix::mount::mount(Some(&path(source)), &path(target), Some("tmpfs"), flags, None::<&str>)
                .unwrap();
        };
        mount("", "memory", MsFlags::empty());
        mount("", "volume", MsFlags::empty());
        mount("", "volume", MsFlags::MS_SHARED);
        files::write_public(&path("memory/UID/token/file"), "").unwrap();
        mount("memory/UID/token", "pods/UID/volumes/kubernetes.io~secret/token", MsFlags::MS_BIND);
        mount("volume", "pods/UID/volumes/kubernetes.io~local-volume/pv", MsFlags::MS_BIND);
        mount("volume", "pods/UID/volume-subpaths/v/c/0", MsFlags::MS_BIND);
        mount("", "volume/disk", MsFlags::empty());
        files::write_public(&path("volume/disk/file"), "").unwrap();

        remove_kubelet_data(&host_with(root.path(), "--root-dir=/data"), &Scope::All).unwrap();
        let kept = ["memory", "pods", "volume/disk/file"].map(|name| path(name).exists());
        remove(root.path()).unwrap();
        assert_eq!(kept, [false, false, true]);
    }

    #[test]
    fn a_directory_that_cannot_be_read_is_an_error() {
        for name in ["data", "data/pods", "data/memory"] {
            let root = tempfile::tempdir().unwrap();
            let (host, link) = (host_with(root.path(), "--root-dir=/data"), root.path().join(name));
            std::fs::create_dir_all(link.parent().unwrap()).unwrap();
            remove_kubelet_data(&host, &Scope::All).unwrap();
            std::os::unix::fs::symlink(&link, &link).unwrap();
            let error = remove_kubelet_data(&host, &Scope::All).unwrap_err();
            assert_eq!(error.to_string(), format!("cannot resolve {}", link.display()));
        }
    }

    #[test]
    fn a_root_directory_that_holds_other_files_keeps_them() {
        for (flag, directory, is_shared) in [
            ("--root-dir=/data", "data", true),
            ("--root-dir=data", "data", true),
            ("--local-volume-dir=/var/lib/kubelet/volumes", "var/lib/kubelet", true),
            ("--max-pods=9", "var/lib/kubelet", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let path = |name: &str| root.path().join(directory).join(name.replace("UID", UID));
            std::fs::create_dir_all(path("memory")).unwrap();
            nix::mount::mount(Some("tmpfs"), &path("memory"), Some("tmpfs"), MsFlags::empty(), None::<&str>)
                .unwrap();
            let ours =
                ["pods/UID/hosts", "memory/UID/token", "checkpoints/checkpoint-a_b-c-00:00.tar"].map(path);
            let others =
                ["pods/web.yaml", "memory/cache/a", "checkpoints/model.tar", "volumes/pv/a"].map(path);
            ours.iter().chain(&others).for_each(|file| _ = files::write_public(file, "").unwrap());

            remove_kubelet_data(&host_with(root.path(), flag), &Scope::All).unwrap();
            let kept = (ours.map(|file| file.exists()), others.map(|file| file.exists()));
            remove(root.path()).unwrap();
            assert_eq!(kept, ([false; 3], [is_shared; 4]), "{flag}");
        }
    }
}
