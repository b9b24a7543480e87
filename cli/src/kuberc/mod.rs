//! The user's preferences: aliases, defaults for flags and the credential plugin policy (kubectl's `kuberc`, KEP-3104).

mod file;
mod policy;

use std::collections::HashSet;
use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Arg, Command};
use serde_json::Value;

pub(crate) use self::file::{File, Location};
pub(crate) use self::policy::PluginPolicy;
use crate::flags::Scan;
use crate::klog;
use crate::lookup::Lookup;

/// A validated `Preference`.
#[derive(Debug, Default)]
pub(crate) struct Preferences {
    pub(crate) aliases: Vec<Value>,
    defaults: Vec<Value>,
    pub(crate) policy: PluginPolicy,
}

impl Preferences {
    /// Reads the file that the command line or the environment selects.
    ///
    /// An invalid file is an error even at the default path: to ignore it would lift its policy.
    pub(crate) fn load(scan: &Scan<'_>) -> Result<Self> {
        let Some(Location { path, is_explicit }) = Location::find(scan.value("kuberc").map(Path::new))?
        else {
            return Ok(Self::default());
        };
        let context = || format!("kuberc {}", path.display());
        let bytes = match std::fs::read(&path) {
            // A home directory that this user cannot enter has no preferences either.
            Err(_) if !is_explicit && path.symlink_metadata().is_err() => {
                return Ok(Self::default());
            }
            bytes => bytes.with_context(context)?,
        };
        let file = File::parse(&bytes, &path)
            .map_err(|error| anyhow!("{error:#}; set KUBERC=off to ignore the file"))?;
        if scan.value("v").and_then(|level| level.parse::<u8>().ok()) >= Some(5) {
            let outcome = if file.is_empty() { "no preferences found in" } else { "using" };
            klog::info(&format!("kuberc: {outcome} {}", path.display()));
        }
        Self::new(&file.preference).with_context(context)
    }

    /// Validates a document of version v1beta1.
    pub(crate) fn new(preference: &Value) -> Result<Self> {
        let [aliases, defaults] = ["aliases", "defaults"].map(|section| preference.items(section).to_vec());
        let mut names = HashSet::new();
        for name in aliases.iter().map(|alias| alias.text("name")) {
            ensure!(
                !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic()),
                "invalid alias name, can only include alphabetical characters: {name:?}"
            );
            ensure!(names.insert(name), "duplicate alias name {name}");
        }
        for option in aliases.iter().chain(&defaults).flat_map(|entry| entry.items("options")) {
            let name = option.text("name");
            ensure!(!name.starts_with('-'), "flag name {name} should be in long form without dashes");
        }
        Ok(Self { aliases, defaults, policy: PluginPolicy::new(preference)? })
    }

    /// Returns the command line with its alias expanded, or `None` if it has none. Defaults do not apply to aliases.
    pub(crate) fn expand_alias(&self, root: &Command, scan: &Scan<'_>) -> Result<Option<Vec<OsString>>> {
        let find = |name: &str| self.aliases.iter().find(|alias| alias["name"] == name);
        if let Some(verb) = scan.verbs.first().filter(|verb| find(verb).is_some()) {
            eprintln!("Warning: the kuberc alias {verb:?} has no effect, since a command has that name");
        }
        let Some(index) = scan.unknown_command() else { return Ok(None) };
        let Some(alias) = find(&scan.rest[index].to_string_lossy()) else { return Ok(None) };
        let mut words = vec![OsString::from(root.get_name())];
        let command = command_of(root, alias)?;
        warn_of_extra_words(alias, &command);
        words.extend(command.verbs.into_iter().map(OsString::from));
        words.extend_from_slice(&scan.rest[..index]);
        words.extend(alias.texts("prependArgs").into_iter().map(OsString::from));
        words.extend_from_slice(&scan.rest[index + 1..]);
        words.extend(alias.texts("appendArgs").into_iter().map(OsString::from));
        with_options(root, &Scan::new(root, &words), alias.items("options")).map(Some)
    }

    /// Returns the command line with the defaults of its command, or `None` if there are none.
    pub(crate) fn add_defaults(&self, root: &Command, scan: &Scan<'_>) -> Result<Option<Vec<OsString>>> {
        let mut options = Vec::new();
        for entry in &self.defaults {
            match command_of(root, entry) {
                Ok(command) if command.verbs == scan.verbs => {
                    warn_of_extra_words(entry, &command);
                    options.extend_from_slice(entry.items("options"));
                }
                Ok(_) => {}
                Err(error) => eprintln!("Warning: {error}"),
            }
        }
        (!options.is_empty()).then(|| with_options(root, scan, &options)).transpose()
    }
}

/// Checks that the command and the flags of an alias or a default exist.
pub(crate) fn check_entry(root: &Command, entry: &Value) -> Result<()> {
    let scan = command_of(root, entry)?;
    ensure!(
        scan.rest.is_empty(),
        "kuberc: command {:?} has arguments, which belong in the prependArgs of an alias",
        entry.text("command")
    );
    with_options(root, &scan, entry.items("options")).map(drop)
}

/// As in kubectl, an entry for `delete pods` applies to `delete`.
fn command_of<'a>(root: &'a Command, entry: &Value) -> Result<Scan<'a>> {
    let command = entry.text("command");
    let scan = Scan::path(root, command.split_whitespace());
    ensure!(!scan.verbs.is_empty(), "kuberc: command {command:?} not found");
    Ok(scan)
}

fn warn_of_extra_words(entry: &Value, command: &Scan<'_>) {
    if !command.rest.is_empty() {
        eprintln!(
            "Warning: kuberc: command {:?} is treated as {:?}; arguments belong in the prependArgs of an alias",
            entry.text("command"),
            command.verbs.join(" ")
        );
    }
}

/// Rebuilds a command line with those options that it does not set itself.
fn with_options(root: &Command, scan: &Scan<'_>, options: &[Value]) -> Result<Vec<OsString>> {
    let mut words = vec![OsString::from(root.get_name())];
    words.extend(scan.verbs.iter().map(OsString::from));
    for option in options {
        let name = option.text("name");
        let long = scan.flag(name).and_then(Arg::get_long);
        let long = long
            .with_context(|| format!("kuberc: invalid flag {name} for command {}", scan.verbs.join(" ")))?;
        if scan.value(long).is_none() {
            words.push(format!("--{long}={}", option.text("default")).into());
        }
    }
    words.extend_from_slice(&scan.rest);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::flags::tests::words;

    fn parse(version: &str, body: &str) -> Result<Preferences> {
        let text = format!("apiVersion: kubectl.config.k8s.io/{version}\nkind: Preference\n{body}");
        Preferences::new(&File::parse(text.as_bytes(), Path::new("f"))?.preference)
    }

    #[test]
    fn the_command_line_overrides_defaults_and_aliases() {
        let beta = "defaults: [{command: get pods, options: [{name: output, default: wide}]}]\naliases:\n\
            - {name: sh, command: exec, options: [{name: tty, default: 'true'}], appendArgs: ['--', sh]}\n\
            - {name: po, command: get, prependArgs: [pods]}";
        let alpha = beta.replace("defaults", "overrides").replace("options", "flags");
        let root = crate::Arguments::command();
        for preferences in [parse("v1beta1", beta).unwrap(), parse("v1alpha1", &alpha).unwrap()] {
            for (line, expected) in [
                ("wlctl get pods", "wlctl get --output=wide pods"),
                ("wlctl get pods -Aojson", "wlctl get pods -Aojson"),
                ("wlctl get pods -nfoo", "wlctl get --output=wide pods -nfoo"),
                ("wlctl -n sh po web", "wlctl get -n sh pods web"),
                ("wlctl sh web", "wlctl exec --tty=true web -- sh"),
                ("wlctl sh web -t=false", "wlctl exec web -t=false -- sh"),
            ] {
                let scan = Scan::new(&root, &words(line));
                let alias = preferences.expand_alias(&root, &scan).unwrap();
                assert_eq!(alias.or(preferences.add_defaults(&root, &scan).unwrap()), Some(words(expected)));
            }
        }
    }

    #[test]
    fn invalid_preferences_are_rejected_with_their_cause() {
        let allowlist =
            |list| format!("credentialPluginPolicy: Allowlist\ncredentialPluginAllowlist: {list}");
        for (body, cause) in [
            ("defaults: [{options: [{default: true}]}]", "defaults[0].options[0].default must be a string"),
            ("defaults: [{options: [{name: -o}]}]", "long form without dashes"),
            ("aliases: {a: b}", "aliases must be a list"),
            ("aliases: [{name: a1}]", "invalid alias name"),
            ("aliases: [{name: a}, {name: a}]", "duplicate alias name a"),
            ("credentialPluginPolicy: denyall", "unknown plugin policy"),
            ("credentialPluginAllowlist: []", "allowlist is non-nil"),
            (&allowlist("[]"), "allowlist is empty"),
            (&allowlist("[{}]"), "empty allowlist entry #1"),
            (&allowlist("[{name: a, command: b}]"), "different name and command"),
            (&allowlist("[{command: /a/../b}]"), "non-normalized"),
        ] {
            let error = format!("{:#}", parse("v1beta1", body).unwrap_err());
            assert!(error.contains(cause), "{error}");
        }
        assert!(parse("v9", "").is_err());
    }
}
