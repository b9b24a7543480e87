//! `wlctl kuberc view` and `set`.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Command, Subcommand};
use serde_json::{Value, json};

use crate::kubeconfig;
use crate::kuberc::{File, Location, Preferences, check_entry};
use crate::lookup::Lookup;
use crate::output::{OutputFormat, PrintArgs, render_value, show, show_raw};

#[derive(Debug, Subcommand)]
pub(crate) enum KubercCommand {
    /// Print the preferences.
    View(PrintArgs),
    /// Set the default flags of a command, an alias, or the credential plugin policy.
    Set(SetArgs),
}

#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// The part of the preferences to change.
    #[arg(long, value_parser = ["defaults", "aliases", "credentialplugin"])]
    section: String,
    /// The command that gets the defaults, or that the alias runs, such as "set env".
    #[arg(long)]
    command: Option<String>,
    /// Name of the alias; letters only.
    #[arg(long)]
    name: Option<String>,
    /// Default value of a flag, by its long name; may be repeated.
    #[arg(long, allow_hyphen_values = true, value_name = "FLAG=VALUE")]
    option: Vec<String>,
    /// Argument that the alias puts before yours; may be repeated.
    #[arg(long, allow_hyphen_values = true, value_name = "ARGUMENT")]
    prependarg: Vec<String>,
    /// Argument that the alias puts after yours; may be repeated.
    #[arg(long, allow_hyphen_values = true, value_name = "ARGUMENT")]
    appendarg: Vec<String>,
    /// Change an existing alias or default. Lists that are not given stay as they are.
    #[arg(long)]
    overwrite: bool,
    /// Which exec credential plugins a kubeconfig may run: AllowAll, DenyAll or Allowlist.
    #[arg(long)]
    policy: Option<String>,
    /// With --policy=Allowlist, the name or path of a permitted plugin; may be repeated.
    #[arg(long, value_delimiter = ',', value_name = "command=PLUGIN")]
    allowlist_entry: Vec<String>,
}

impl KubercCommand {
    /// Runs the subcommand. `flag` is the value of `--kuberc`.
    pub(crate) fn run(self, root: &Command, flag: Option<&Path>) -> Result<()> {
        let disabled = "KUBERC is disabled via KUBERC=off environment variable, or by KUBECTL_KUBERC=false";
        let path = Location::find(flag)?.context(disabled)?.path;
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                ensure!(
                    matches!(self, Self::Set(_)),
                    "kuberc file not found at {}; `wlctl kuberc set` creates it",
                    path.display()
                );
                Vec::new()
            }
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let mut file = File::parse(&bytes, &path)?;
        for section in ["aliases", "defaults"] {
            file.preference[section] = file.preference.items(section).into();
        }
        match self {
            Self::View(print) => {
                let format = if print.is_given() { print.format()? } else { OutputFormat::Yaml };
                show_raw(render_value(&format, &file.preference)?)
            }
            Self::Set(args) => {
                args.check()?;
                if args.section == "credentialplugin" {
                    args.set_policy(&mut file.preference)?;
                } else {
                    args.set_entry(root, &mut file.preference)?;
                }
                // An invalid file would fail every later command.
                Preferences::new(&file.preference)?;
                kubeconfig::replace(&path, file.print().as_bytes())
                    .with_context(|| format!("cannot write {}", path.display()))?;
                show(format!("Updated {}\n", path.display()))
            }
        }
    }
}

impl SetArgs {
    fn check(&self) -> Result<()> {
        let section = self.section.as_str();
        let (is_alias, is_policy) = (section == "aliases", section == "credentialplugin");
        for (flag, is_given, applies) in [
            ("name", self.name.is_some(), is_alias),
            ("prependarg", !self.prependarg.is_empty(), is_alias),
            ("appendarg", !self.appendarg.is_empty(), is_alias),
            ("command", self.command.is_some(), !is_policy),
            ("option", !self.option.is_empty(), !is_policy),
            ("policy", self.policy.is_some(), is_policy),
            ("allowlist-entry", !self.allowlist_entry.is_empty(), is_policy),
        ] {
            ensure!(applies || !is_given, "--{flag} should not be specified when --section={section}");
        }
        ensure!(!is_alias || self.name.is_some(), "--name is required when --section=aliases");
        Ok(())
    }

    fn set_entry(&self, root: &Command, preference: &mut Value) -> Result<()> {
        let command = self
            .command
            .as_ref()
            .context("--command is required when --section=aliases or --section=defaults")?;
        let (key, name, exists) = match &self.name {
            Some(name) => {
                ensure!(
                    root.find_subcommand(name).is_none() && name != "help",
                    "{name:?} is a built-in command"
                );
                ("name", name, format!("alias {name:?} already exists"))
            }
            None => ("command", command, format!("defaults for command {command:?} already exist")),
        };
        let entries = preference[&self.section].as_array_mut().expect("the section was made a list");
        let existing = entries.iter().position(|entry| entry[key] == *name);
        ensure!(existing.is_none() || self.overwrite, "{exists}, use --overwrite to replace");
        let index = existing.unwrap_or(entries.len());
        entries.extend(existing.is_none().then(|| json!({key: name})));
        let entry = &mut entries[index];
        entry["command"] = json!(command);
        let options = self.option.iter().map(|text| option(text)).collect::<Result<Value>>()?;
        for (field, list) in [
            ("options", options),
            ("prependArgs", json!(self.prependarg)),
            ("appendArgs", json!(self.appendarg)),
        ] {
            if !list.items("").is_empty() {
                entry[field] = list;
            }
        }
        check_entry(root, entry)
    }

    fn set_policy(&self, preference: &mut Value) -> Result<()> {
        let policy =
            self.policy.as_deref().context("--policy is required when --section=credentialplugin")?;
        let condition = "when --section=credentialplugin and --policy=Allowlist";
        let allowlist = match (policy, self.allowlist_entry.as_slice()) {
            ("AllowAll" | "DenyAll", []) => Value::Null,
            ("AllowAll" | "DenyAll", _) => bail!("--allowlist-entry may only be used {condition}"),
            ("Allowlist", []) => bail!("--allowlist-entry is required {condition}"),
            ("Allowlist", entries) => {
                entries.iter().map(|text| allowlist_entry(text)).collect::<Result<_>>()?
            }
            // The two spaces are kubectl's.
            _ => bail!(r#"--policy must be  "AllowAll", "DenyAll", or "Allowlist", got: {policy}"#),
        };
        let patch = json!({"credentialPluginPolicy": policy, "credentialPluginAllowlist": allowlist});
        *preference = api::patch::merge(preference, &patch);
        Ok(())
    }
}

fn option(text: &str) -> Result<Value> {
    let (name, value) = text
        .split_once('=')
        .with_context(|| format!("invalid option format {text:?}, expected flag=value"))?;
    Ok(json!({"name": name.trim_start_matches('-'), "default": value}))
}

fn allowlist_entry(text: &str) -> Result<Value> {
    match text.split_once('=') {
        Some(("command", value)) if !value.trim().is_empty() => Ok(json!({"command": value})),
        Some(("command", _)) => bail!(r#"empty value in allowlist entry for field "command""#),
        Some(("name", _)) => bail!(r#"allowlist entry field "name" is deprecated, use "command" instead"#),
        Some((field, _)) => bail!("unrecognized allowlist entry field: {field:?}"),
        None => bail!("improperly formatted allowlist entry: {text:?}"),
    }
}
