//! Runs `wlctl-*` and `kubectl-*` executables as subcommands, and lists them (kubectl's `PluginHandler`).

use std::collections::HashMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::{Command, Subcommand};

use crate::executables;
use crate::flags::{Scan, binary_name};
use crate::output::show;

/// The prefixes of a plugin's file name, in order of precedence.
const PREFIXES: [&str; 2] = ["wlctl-", "kubectl-"];
/// The only built-in command to which plugins can add subcommands.
const EXTENSIBLE: &str = "create";
/// The variable that gives a plugin the path of the binary that runs it.
const CALLER_VARIABLE: &str = "KUBECTL_PATH";
/// Maximum number of words in a plugin's name.
const MAX_NAME_WORDS: usize = 16;

#[derive(Debug, Subcommand)]
pub(crate) enum PluginCommand {
    /// List the plugins on the PATH, and warn of those that can never run.
    List {
        /// Print file names instead of paths.
        #[arg(long)]
        name_only: bool,
    },
}

/// A file on the `PATH` with a plugin's prefix.
pub(crate) struct Plugin {
    path: PathBuf,
    prefix: &'static str,
    /// The file name after the prefix.
    name: String,
}

/// Replaces this process with the plugin that the command line names. Returns if it names none.
pub(crate) fn exec(scan: &Scan<'_>, words: &[OsString]) -> Result<()> {
    let subcommand = scan.positionals.first().copied().filter(|_| scan.verbs == [EXTENSIBLE]);
    let Some(start) = scan.unknown_command().or(subcommand) else { return Ok(()) };
    let Some((path, count)) = lookup(&scan.verbs, &scan.rest[start..], executables::find) else {
        return Ok(());
    };
    ensure!(start == 0, "flags cannot be placed before plugin name: {}", scan.rest[0].display());
    // The scan has normalized some flags, and the plugin gets them as they were typed.
    let arguments = &words[1 + scan.verbs.len() + count..];
    Err(command(&path, arguments).exec()).with_context(|| format!("cannot run the plugin {}", path.display()))
}

/// Lists the plugins in order of precedence.
pub(crate) fn installed() -> Vec<Plugin> {
    let mut plugins = Vec::new();
    for directory in executables::directories() {
        let mut paths: Vec<_> = match directory.read_dir() {
            Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => {
                eprintln!("Warning: cannot read the directory {directory:?} of your PATH: {error}");
                continue;
            }
        };
        paths.sort();
        plugins.extend(paths.into_iter().filter_map(Plugin::at));
    }
    plugins.sort_by_key(|plugin| plugin.prefix != PREFIXES[0]);
    plugins
}

impl PluginCommand {
    pub(crate) fn run(self, root: &Command) -> Result<()> {
        let Self::List { name_only } = self;
        let plugins = installed();
        ensure!(!plugins.is_empty(), "unable to find any kubectl plugins in your PATH");
        show("The following compatible plugins are available:\n\n")?;
        let (mut first, mut warnings) = (HashMap::new(), 0);
        for plugin in &plugins {
            let (path, file) =
                (plugin.path.display().to_string(), format!("{}{}", plugin.prefix, plugin.name));
            show(format!("{}\n", if name_only { &file } else { &path }))?;
            let mut warn = |text: String| {
                eprintln!("  - warning: {text}");
                warnings += 1;
            };
            if !executables::is_executable(&plugin.path) {
                warn(format!("{path} identified as a kubectl plugin, but it is not executable"));
            } else if let Some(other) = first.get(&plugin.name) {
                warn(format!("{path} is overshadowed by a similarly named plugin: {other}"));
            } else {
                first.insert(&plugin.name, path);
            }
            let Scan { verbs, rest, .. } = Scan::path(root, plugin.words().iter().map(String::as_str));
            if !verbs.is_empty() && (verbs != [EXTENSIBLE] || rest.is_empty()) {
                warn(format!(
                    "{file} overwrites existing command: \"{} {}\"",
                    binary_name(),
                    verbs.join(" ")
                ));
            }
        }
        match warnings {
            0 => Ok(()),
            1 => bail!("one plugin warning was found"),
            _ => bail!("{warnings} plugin warnings were found"),
        }
    }
}

impl Plugin {
    /// The words that call the plugin: `view-secret all` for `kubectl-view_secret-all`.
    pub(crate) fn words(&self) -> Vec<String> {
        self.name.split('-').map(|word| word.replace('_', "-")).collect()
    }

    fn at(path: PathBuf) -> Option<Self> {
        let file = path.file_name()?.to_str()?;
        let (prefix, name) =
            PREFIXES.into_iter().find_map(|prefix| Some((prefix, file.strip_prefix(prefix)?.to_owned())))?;
        (!path.is_dir()).then_some(Self { path, prefix, name })
    }
}

fn command(plugin: &Path, arguments: &[OsString]) -> std::process::Command {
    let mut command = std::process::Command::new(plugin);
    command.args(arguments);
    // Without /proc the path is unknown, and an inherited value would name another binary.
    match std::env::current_exe() {
        Ok(path) => command.env(CALLER_VARIABLE, path),
        Err(_) => command.env_remove(CALLER_VARIABLE),
    };
    command
}

/// Finds the plugin below `verbs` whose name takes the most of `words`. Returns it with the number of those words.
fn lookup(
    verbs: &[String],
    words: &[OsString],
    find: fn(&str) -> Option<PathBuf>,
) -> Option<(PathBuf, usize)> {
    let is_name = |word: &&str| !word.starts_with('-') && !word.contains('/');
    let names = words.iter().take(MAX_NAME_WORDS).map_while(|word| word.to_str().filter(is_name));
    let names: Vec<_> = names.map(|name| name.replace('-', "_")).collect();
    (1..=names.len()).rev().find_map(|count| {
        let name = [verbs, &names[..count]].concat().join("-");
        Some((PREFIXES.iter().find_map(|prefix| find(&format!("{prefix}{name}")))?, count))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::words;

    #[test]
    fn the_longest_name_wins_and_then_the_own_prefix() {
        let find = |name: &str| {
            ["kubectl-a", "wlctl-a", "kubectl-a-b_c", "kubectl-a-b/c"].contains(&name).then(|| name.into())
        };
        for (line, file, count) in [
            ("a x", "wlctl-a", 1),
            ("a b-c x", "kubectl-a-b_c", 2),
            ("a -f b-c", "wlctl-a", 1),
            ("a b/c", "wlctl-a", 1),
        ] {
            assert_eq!(lookup(&[], &words(line), find), Some((file.into(), count)), "{line}");
        }
        assert_eq!(lookup(&["create".to_owned()], &words("a"), find), None);
    }

    #[test]
    fn a_plugin_gets_the_path_of_the_running_binary() {
        let output = command(Path::new("printenv"), &words("KUBECTL_PATH")).output().unwrap();

        let expected = format!("{}\n", std::env::current_exe().unwrap().display());
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
}
