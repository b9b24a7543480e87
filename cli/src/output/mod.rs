//! The `-o` formats: JSON, YAML, names, templates and custom columns (kubectl's `PrintFlags` and printers).

pub(crate) mod columns;
mod go_template;

mod kyaml;
pub(crate) mod tabs;

use std::io::IsTerminal;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use api::jsonpath::{Template, plain};
use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};

use self::columns::Columns;
use crate::flags::OnByDefault;
use crate::resource_info::ResourceInfo;
use crate::terminal::{escape, escape_json};
use crate::text;

/// `-o` and the flags that go with it.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct PrintArgs {
    /// Output format: json, yaml, kyaml, name, jsonpath=TEMPLATE, go-template=TEMPLATE or custom-columns=SPEC. The last
    /// three also have a -file form, such as jsonpath-file=FILE.
    #[arg(short, long, default_value = "", hide_default_value = true, value_name = "FORMAT")]
    pub(crate) output: String,
    /// Template for -o go-template or jsonpath, or the template's file for their -file forms.
    #[arg(long, value_name = "TEMPLATE")]
    template: Option<String>,
    /// Ignore keys that a Go template does not find, instead of failing.
    #[arg(long, on_by_default = ())]
    allow_missing_template_keys: bool,
    /// Keep metadata.managedFields in the output.
    #[arg(long)]
    pub(crate) show_managed_fields: bool,
}

impl PrintArgs {
    /// Whether `-o` or `--template` is given.
    pub(crate) fn is_given(&self) -> bool {
        !self.output.is_empty() || self.template.is_some()
    }

    /// Parses the output format that the flags select.
    pub(crate) fn format(&self) -> Result<OutputFormat> {
        let mut format = match (self.output.as_str(), &self.template) {
            ("", Some(template)) => OutputFormat::parse(&format!("go-template={template}"))?,
            (name, Some(template)) if !name.contains('=') => {
                OutputFormat::parse(&format!("{name}={template}"))?
            }
            (output, _) => OutputFormat::parse(output)?,
        };
        match &mut format {
            OutputFormat::Go { allows_missing, .. } => *allows_missing = self.allow_missing_template_keys,
            OutputFormat::Path(_) | OutputFormat::PathAsJson(_) => ensure!(
                self.allow_missing_template_keys,
                "--allow-missing-template-keys=false is supported for Go templates only"
            ),
            _ => {}
        }
        Ok(format)
    }

    /// Prints objects in any form but a table. YAML documents of several calls are separated.
    pub(crate) fn print(&self, found: &[ResourceInfo], single: bool) -> Result<()> {
        show_raw(self.text(found, single)?)
    }

    /// Renders the text that [`Self::print`] prints.
    fn text(&self, found: &[ResourceInfo], single: bool) -> Result<String> {
        static HAS_PRINTED: AtomicBool = AtomicBool::new(false);
        let (format, mut found) = (self.format()?, found.to_vec());
        if !self.show_managed_fields {
            found.iter_mut().for_each(|info| drop_managed_fields(&mut info.object));
        }
        let is_further = format == OutputFormat::Yaml && HAS_PRINTED.swap(true, Ordering::Relaxed);
        Ok(format!("{}{}", if is_further { "---\n" } else { "" }, render(&format, &found, single)?))
    }

    /// Prints what was done to an object, as `pod/web created`, or the object if `-o` asks for it.
    pub(crate) fn report(&self, found: &ResourceInfo, operation: &str) -> Result<()> {
        match self.format()? {
            OutputFormat::Table { .. } => show_progress(format!("{} {operation}\n", found.title())),
            _ => self.report_all(std::slice::from_ref(found), true),
        }
    }

    /// Prints objects that a command has written. A closed pipe does not stop the command.
    pub(crate) fn report_all(&self, found: &[ResourceInfo], single: bool) -> Result<()> {
        write_out(self.text(found, single)?.as_bytes()).map(drop)
    }
}

/// Removes `metadata.managedFields`.
pub(crate) fn drop_managed_fields(object: &mut Value) {
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("managedFields");
    }
}

/// An output format, as selected by `-o`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OutputFormat {
    /// The server's table; with all columns if wide.
    Table {
        wide: bool,
    },
    Json,
    Yaml,
    /// YAML with braces and quoted strings.
    Kyaml,
    Name,
    /// A Go template.
    Go {
        template: String,
        allows_missing: bool,
    },
    Path(Template),
    /// The results of a JSONPath template, as a JSON list.
    PathAsJson(Template),
    /// Headings and paths, and whether to show the headings.
    Columns(Vec<(String, Template)>, bool),
}

impl OutputFormat {
    /// Parses the value of `-o`.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let (name, argument) = text.split_once('=').unwrap_or((text, ""));
        let given = || {
            let what = if name.starts_with("custom") { "custom-columns" } else { "template" };
            let missing = if name.starts_with("custom") { "custom columns" } else { "template" };
            ensure!(!argument.is_empty(), "{what} format specified but no {missing} given");
            if name.ends_with("file") { text::read(Path::new(argument)) } else { Ok(argument.to_owned()) }
        };
        Ok(match name.to_ascii_lowercase().as_str() {
            "" => Self::Table { wide: false },
            "wide" => Self::Table { wide: true },
            "json" => Self::Json,
            "yaml" => Self::Yaml,
            "kyaml" => Self::Kyaml,
            "name" => Self::Name,
            "jsonpath" | "jsonpath-file" => Self::Path(Template::parse(&given()?)?),
            "jsonpath-as-json" => Self::PathAsJson(Template::parse(&given()?)?),
            "go-template" | "go-template-file" | "template" | "templatefile" => {
                let template = given()?;
                go_template::parse(&template, true)?;
                Self::Go { template, allows_missing: true }
            }
            "custom-columns" => Self::Columns(custom(&given()?)?, true),
            "custom-columns-file" => Self::Columns(custom_from_file(&given()?)?, true),
            _ => bail!(
                "unable to match a printer suitable for the output format \"{text}\", allowed formats are: custom-columns,custom-columns-file,go-template,go-template-file,json,jsonpath,jsonpath-as-json,jsonpath-file,kyaml,name,template,templatefile,wide,yaml"
            ),
        })
    }
}

/// Parses a custom-columns file: a line of headings and a line of paths.
fn custom_from_file(text: &str) -> Result<Vec<(String, Template)>> {
    let mut lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let (headings, paths) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    ensure!(
        !headings.is_empty() && headings.len() == paths.len(),
        "number of headers ({}) and field specifications ({}) don't match",
        headings.len(),
        paths.len()
    );
    let column = |(heading, path): (&str, &str)| Ok((heading.to_owned(), Template::parse(path)?));
    headings.into_iter().zip(paths).map(column).collect()
}

fn custom(text: &str) -> Result<Vec<(String, Template)>> {
    let columns = text.split(',').map(|column| {
        let (heading, path) = column.split_once(':').with_context(|| {
            format!("unexpected custom-columns spec: {column}, expected <header>:<json-path-expr>")
        })?;
        Ok((heading.to_owned(), Template::parse(path)?))
    });
    columns.collect()
}

/// Renders objects in any form but a table. `single`: the user asked for one object, not for a list.
pub(crate) fn render(format: &OutputFormat, found: &[ResourceInfo], single: bool) -> Result<String> {
    let whole = || match found {
        [only] if single => only.object.clone(),
        _ => {
            let items: Vec<_> = found.iter().map(|info| info.object.clone()).collect();
            json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": items})
        }
    };
    Ok(match format {
        OutputFormat::Name => found.iter().map(|info| escape(&info.title()) + "\n").collect(),
        OutputFormat::Columns(columns, with_headings) => {
            let headings = || columns.iter().map(|(heading, _)| heading.clone()).collect();
            let mut rows: Vec<Vec<String>> = with_headings.then(headings).into_iter().collect();
            rows.extend(found.iter().map(|info| {
                let cell = |template: &Template| {
                    let values = template.values(&info.object).unwrap_or_default();
                    let text = values.into_iter().map(plain).collect::<Vec<_>>().join(",");
                    if text.is_empty() { "<none>".to_owned() } else { text }
                };
                columns.iter().map(|(_, template)| cell(template)).collect()
            }));
            Columns::default().render(&rows)
        }
        _ => render_value(format, &whole())?,
    })
}

/// Renders any document as JSON or YAML, or through a template.
pub(crate) fn render_value(format: &OutputFormat, value: &Value) -> Result<String> {
    Ok(match format {
        OutputFormat::Json => pretty(value)?,
        OutputFormat::Yaml => api::yaml::print(value),
        OutputFormat::Kyaml => kyaml::print(value),
        OutputFormat::Go { template, allows_missing } => {
            go_template::render(template, *allows_missing, value)?
        }
        OutputFormat::Path(template) => template.render(value)?,
        OutputFormat::PathAsJson(template) => pretty(&json!(template.values(value)?))?,
        OutputFormat::Table { .. } | OutputFormat::Name | OutputFormat::Columns(..) => {
            bail!("this output format is not available here")
        }
    })
}

/// JSON with four spaces of indentation, as kubectl prints it.
pub(crate) fn pretty(value: &Value) -> Result<String> {
    let mut text = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut text, formatter))?;
    Ok(escape_json(&escape_like_go(&String::from_utf8(text)?)) + "\n")
}

/// JSON on one line, as kubectl writes it into annotations and patches.
pub(crate) fn compact(value: &Value) -> String {
    escape_like_go(&value.to_string())
}

/// Escapes the HTML characters in JSON, as Go's encoder does.
fn escape_like_go(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    let mut start = 0;
    for (at, found) in json.match_indices(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        escaped.push_str(&json[start..at]);
        escaped.extend(found.chars().map(|special| format!("\\u{:04x}", u32::from(special))));
        start = at + found.len();
    }
    escaped + &json[start..]
}

/// Reports an empty result on standard error. The namespace is `None` for a cluster-wide one.
pub(crate) fn warn_no_resources(namespace: Option<&str>) {
    eprintln!(
        "No resources found{}",
        namespace.map(|name| format!(" in {name} namespace.")).unwrap_or_default()
    );
}

/// Writes human-readable text to standard output, with control characters escaped.
pub(crate) fn show(text: impl AsRef<str>) -> Result<()> {
    show_raw(escape(text.as_ref()))
}

/// Writes values that scripts also read: control characters are escaped only on a terminal.
pub(crate) fn show_values(text: impl AsRef<str>) -> Result<()> {
    if std::io::stdout().is_terminal() { show(text) } else { show_raw(text.as_ref()) }
}

/// Writes logs, response bodies and rendered objects unchanged. Exits with 0 if the pipe is closed.
pub(crate) fn show_raw(text: impl AsRef<[u8]>) -> Result<()> {
    if !write_out(text.as_ref())? {
        std::process::exit(0);
    }
    Ok(())
}

/// Writes a progress message. A closed pipe, as after `| head -1`, does not stop the command.
pub(crate) fn show_progress(text: impl AsRef<str>) -> Result<()> {
    write_out(escape(text.as_ref()).as_bytes()).map(drop)
}

/// Writes to standard output. Returns false if the pipe is closed.
pub(crate) fn write_out(text: &[u8]) -> Result<bool> {
    use std::io::{ErrorKind, Write};
    let mut out = std::io::stdout().lock();
    match out.write_all(text).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}
