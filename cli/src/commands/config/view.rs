//! `wlctl config view` and `get-contexts`.

use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, ensure};
use api::jsonpath::plain;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::{Value, json};

use super::remove;
use crate::failures::Failures;
use crate::flags::OnByDefault;
use crate::kubeconfig::{Files, SECTIONS, document, fields};
use crate::output::columns::Columns;
use crate::output::{OutputFormat, PrintArgs, render_value, show};
use crate::session::ConnectionArgs;

/// Fields that name a file, and have a `-data` variant for its content.
pub(super) const EMBEDDABLE: [&str; 3] = ["certificate-authority", "client-certificate", "client-key"];

#[derive(Args, Debug)]
pub(crate) struct ViewArgs {
    /// Show only the current context, with its cluster and user.
    #[arg(long)]
    minify: bool,
    /// Show tokens, passwords, keys and certificates instead of redacting them.
    #[arg(long)]
    raw: bool,
    /// Embed the referenced certificate and key files, so that the output is self-contained; implies --raw.
    #[arg(long)]
    flatten: bool,
    /// Merge all kubeconfig files; with =false, show only the file given with --kubeconfig.
    #[arg(long, on_by_default = ())]
    merge: bool,
    #[command(flatten)]
    print: PrintArgs,
}

impl ViewArgs {
    pub(super) fn text(&self, paths: &[PathBuf], flags: &ConnectionArgs) -> Result<String> {
        ensure!(self.merge || flags.kubeconfig.is_some(), "if merge==false a precise file must be specified");
        let files = Files::read(paths)?;
        let mut config = files.merged();
        if self.minify {
            minify(&mut config, flags.context.as_deref())?;
        }
        for (section, field) in SECTIONS {
            for (name, entry) in config[section].as_object_mut().into_iter().flatten() {
                if self.flatten {
                    flatten(&mut entry[field], &|path| files.directory(section, name).join(path))?;
                } else if !self.raw {
                    redact(&mut entry[field]);
                }
            }
        }
        let format = match self.print.format()? {
            OutputFormat::Table { .. } => OutputFormat::Yaml,
            format => format,
        };
        render_value(&format, &document(&config))
    }
}

fn minify(config: &mut Value, chosen: Option<&str>) -> Result<()> {
    let current = chosen.or(config["current-context"].as_str());
    let current = current.context("current-context must exist in order to minify")?.to_owned();
    let context = config["contexts"][&current]["context"].clone();
    for (section, field) in SECTIONS.into_iter().rev() {
        let name = if field == "context" { current.clone() } else { plain(&context[field]) };
        let entry = remove(&mut config[section], &name);
        ensure!(entry.is_some() || name.is_empty(), "cannot locate {field} {name}");
        config[section] = entry.map_or(json!({}), |entry| json!({name: entry}));
    }
    config["current-context"] = json!(current);
    Ok(())
}

fn flatten(settings: &mut Value, locate: &dyn Fn(&str) -> PathBuf) -> Result<()> {
    for field in EMBEDDABLE {
        if let Some(path) = remove(settings, field).filter(|path| path.is_string() && path != "") {
            let (path, data) = (locate(&plain(&path)), format!("{field}-data"));
            ensure!(plain(&settings[&data]).is_empty(), "cannot have values for both {field} and {data}");
            settings[data] = json!(
                STANDARD.encode(std::fs::read(&path).with_context(|| format!("open {}", path.display()))?)
            );
        }
    }
    Ok(())
}

fn redact(settings: &mut Value) {
    for (key, value) in
        settings.as_object_mut().into_iter().flatten().filter(|(_, value)| !plain(value).is_empty())
    {
        if key == "token" || key == "password" {
            *value = json!("REDACTED");
        } else if key.strip_suffix("-data").is_some_and(|field| EMBEDDABLE.contains(&field)) {
            *value = json!("DATA+OMITTED");
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct ContextsArgs {
    /// Contexts to list (default: all).
    names: Vec<String>,
    /// Output format: name prints only the context names.
    #[arg(short, long, value_parser = ["name"])]
    output: Option<String>,
    /// Omit the header row.
    #[arg(long)]
    no_headers: bool,
}

impl ContextsArgs {
    pub(super) fn run(&self, config: &Value) -> Result<()> {
        let headings = ["CURRENT", "NAME", "CLUSTER", "AUTHINFO", "NAMESPACE"].map(str::to_owned).to_vec();
        let mut lines: Vec<_> =
            (!self.no_headers && self.output.is_none()).then_some(headings).into_iter().collect();
        for (name, entry) in
            fields(&config["contexts"]).filter(|(name, _)| self.names.is_empty() || self.names.contains(name))
        {
            let mark = if config["current-context"] == *name { "*" } else { " " };
            let [cluster, user, namespace] =
                ["cluster", "user", "namespace"].map(|key| plain(&entry["context"][key]));
            lines.push(if self.output.is_some() {
                vec![name.clone()]
            } else {
                vec![mark.to_owned(), name.clone(), cluster, user, namespace]
            });
        }
        show(Columns::default().render(&lines))?;
        let missing = self.names.iter().filter(|name| config["contexts"].get(name).is_none());
        Failures(missing.map(|name| anyhow!("context {name} not found")).collect()).into_result()
    }
}
