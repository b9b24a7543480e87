//! The administrator's kubeconfig: the lab's own file, and the lab's context in the user's file.

mod edit;

use std::fs::{self, File};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use process::terminal::built;
use serde_json::Value;
use wladm_host::files;
use wladm_host::machine::ETC;
use wladm_host::node::host::Host;
use wladm_host::pki::Subject;
use wladm_host::setup::admin_kubeconfig;

use crate::state::Lab;
use crate::{sudo, suggest};

/// The lifetime of the certificate in a lab's kubeconfig, which each `lab up` renews.
const ADMIN_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Runs `lab kubeconfig`.
pub(crate) fn print(lab: &Lab, server: Option<&str>) -> Result<()> {
    ensure!(server.is_none_or(|url| url.starts_with("https://")), "--server must be an https:// URL");
    let text = files::read_optional(&lab.own_kubeconfig())?.context("the lab is not up yet")?;
    // Unescaped: programs read this kubeconfig.
    std::print!("{}", text.replace(&lab.server(), server.unwrap_or(&lab.server())));
    Ok(())
}

/// Fails unless the lab's context can be merged into `path`. Returns the owner that the file is to have.
pub(crate) fn check(lab: &Lab, path: &Path) -> Result<Option<u32>> {
    read(path)?;
    let users = [sudo::user().map(|user| user.uid.as_raw()), lab.owner()];
    let Ok(file) = path.metadata() else {
        let is_recorded = lab.kubeconfig.as_deref() == Some(path);
        return Ok(lab.owner().filter(|uid| is_recorded && *uid != 0).or(users[0]));
    };
    ensure!(
        file.uid() == 0 || users.contains(&Some(file.uid())),
        "{} belongs to another user, whom the lab's credentials would make root",
        path.display()
    );
    ensure!(!path.canonicalize()?.starts_with(ETC), "{} belongs to this host's cluster", path.display());
    Ok(Some(file.uid()))
}

/// Fails if a merge that the user has not asked for would cost access to another cluster.
fn check_default(lab: &Lab, path: &Path) -> Result<()> {
    let name = &lab.cluster.name;
    ensure!(
        edit::server(&read(path)?, name).is_none_or(|server| server == lab.server()),
        "{} has another cluster named {name}",
        path.display()
    );
    let is_shared = path.metadata().is_ok_and(|file| file.uid() == 0 && file.mode() & 0o044 != 0);
    ensure!(
        !is_shared || sudo::user().is_none(),
        "{} is root's, and you could no longer read it",
        path.display()
    );
    Ok(())
}

/// Renews the lab's own kubeconfig, and merges it into `wanted` or the user's. Returns a command that uses it.
pub(crate) fn write(lab: &mut Lab, wanted: Option<&Path>) -> Result<String> {
    let own = std::path::absolute(lab.own_kubeconfig())?;
    // A node of the first release has no host state until it reboots.
    if let Some(host) = Host::find(&lab.root(&lab.cluster.members[0].name))? {
        let admin = Subject::user("admin", Some(host.cluster.config.admin_group()));
        let text = admin_kubeconfig::generate(&host, &admin, &lab.server(), ADMIN_LIFETIME)?;
        sudo::write_secret(&own, &text, lab.owner())?;
    }
    let usual = usual_path();
    // Users export the path of a lab's own kubeconfig, which is no place for another lab.
    let default = usual.clone().filter(|path| !path.with_file_name("lab.json").exists()).or_else(in_home);
    let chosen = wanted.map(Path::to_owned).or(lab.kubeconfig.clone()).or(default);
    let mut path = std::path::absolute(chosen.as_ref().unwrap_or(&own))?;
    if wanted.is_some() {
        merge(lab, &path)?;
    } else if let Err(error) = check_default(lab, &path).and_then(|()| merge(lab, &path)) {
        eprintln!("warning: your kubeconfig did not get the lab's context: {error:#}");
        path = own;
    }
    let mut command = suggest::kubectl(&lab.binaries.directory);
    // sudo hides the user's KUBECONFIG, which may name another cluster.
    if sudo::user().is_some() || usual.as_ref() != Some(&path) {
        command = format!("{}; {command}", command!("export KUBECONFIG={}", path.display()));
    }
    if edit::current_context(&read(&path)?) != Some(&lab.cluster.name) {
        command = command!("{} --context {}", built(&command), lab.cluster.name);
    }
    Ok(command)
}

/// Removes the lab's context from a file, and the file if it has nothing else.
pub(crate) fn remove(lab: &Lab, path: &Path) -> Result<()> {
    let Ok(file) = path.canonicalize() else { return Ok(()) };
    let _lock = lock(&file)?;
    let mut config = read(&file)?;
    if !edit::remove(&mut config, &lab.cluster.name, &lab.server()) {
        return Ok(());
    }
    if edit::is_empty(&config) && !path.is_symlink() {
        return files::remove(path).map(drop);
    }
    sudo::write_secret(&file, &api::yaml::print(&config), sudo::owner(&file))
}

fn merge(lab: &mut Lab, path: &Path) -> Result<()> {
    let owner = check(lab, path)?;
    // Recorded first, so that `lab down` finds whatever is written.
    lab.earlier_kubeconfigs.extend(lab.kubeconfig.replace(path.to_owned()));
    lab.earlier_kubeconfigs.remove(path);
    lab.save()?;
    let file = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if file == lab.own_kubeconfig().canonicalize()? {
        return Ok(());
    }
    create_parent(&file, owner)
        .with_context(|| format!("cannot create the directory of {}", file.display()))?;
    let _lock = lock(&file)?;
    let mut config = read(path)?;
    edit::merge(&mut config, &read(&lab.own_kubeconfig())?, &lab.cluster.name);
    sudo::write_secret(&file, &api::yaml::print(&config), owner)
}

/// The file from which the user's kubectl takes its current context.
fn usual_path() -> Option<PathBuf> {
    let variable = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let paths = std::env::split_paths(&variable).filter_map(|path| std::path::absolute(path).ok());
    let has_current = |path: &Path| read(path).is_ok_and(|config| edit::current_context(&config).is_some());
    paths.min_by_key(|path| !has_current(path)).or_else(in_home)
}

fn in_home() -> Option<PathBuf> {
    Some(sudo::user().map(|user| user.dir).or_else(std::env::home_dir)?.join(".kube/config"))
}

fn read(path: &Path) -> Result<Value> {
    ensure!(path.is_file() || !path.exists(), "{} is not a regular file", path.display());
    let text = files::read_optional(path)?.unwrap_or_default();
    edit::parse(&text).with_context(|| format!("cannot use {}", path.display()))
}

/// Creates the missing directories above `path`, for its owner.
fn create_parent(path: &Path, owner: Option<u32>) -> std::io::Result<()> {
    let Some(parent) = path.parent().filter(|parent| !parent.exists()) else { return Ok(()) };
    create_parent(parent, owner)?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    sudo::give(parent, owner)
}

/// Keeps other labs from editing a file. Its directory is locked, since the file is replaced.
fn lock(file: &Path) -> Result<File> {
    let directory = File::open(file.parent().context("a file is in a directory")?)?;
    directory.lock().with_context(|| format!("cannot lock {}", file.display()))?;
    Ok(directory)
}
