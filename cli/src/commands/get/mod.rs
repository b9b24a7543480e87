//! `wlctl get`.

mod sort;

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use api::jsonpath::plain;
use clap::Args;
use client::ListOptions;
use client::rest::escape;
use http::Request;
use http_body_util::BodyExt;
use serde::{Deserialize, Deserializer};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::watch::{selectors, watch_events, within_timeout};
use crate::discovery::Kind;
use crate::failures::{Failures, VerbatimError, usage_error};
use crate::flags::OnByDefault;
use crate::output::columns::Columns;
use crate::output::{
    OutputFormat, PrintArgs, compact, drop_managed_fields, render, show, show_raw, warn_no_resources,
};
use crate::selection::{ResourceInfo, ResourceQuery, SelectionArgs, all};
use crate::session::Session;
use crate::terminal::escape_json;
use crate::time::age;

#[derive(Args, Debug)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    print: PrintArgs,
    /// After listing, watch for changes.
    #[arg(short, long)]
    watch: bool,
    /// Watch for changes without listing first.
    #[arg(long)]
    watch_only: bool,
    /// With --watch, show the type of each watch event.
    #[arg(long)]
    output_watch_events: bool,
    /// Omit the header row.
    #[arg(long)]
    no_headers: bool,
    /// Prefix each name with its resource type.
    #[arg(long)]
    show_kind: bool,
    /// Add a column with all labels.
    #[arg(long)]
    show_labels: bool,
    /// Add columns for these labels.
    #[arg(short = 'L', long, value_delimiter = ',', value_name = "LABEL")]
    label_columns: Vec<String>,
    /// Sort by this JSONPath, such as .metadata.creationTimestamp.
    #[arg(long, value_name = "PATH")]
    sort_by: Option<String>,
    /// Do not fail if an object does not exist.
    #[arg(long)]
    ignore_not_found: bool,
    /// Show this subresource of the objects, such as status or scale.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    subresource: String,
    /// GET this API path and print the response.
    #[arg(long, value_name = "PATH")]
    raw: Option<String>,
    /// Page size for list requests; 0 disables paging.
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    chunk_size: u32,
    /// Use the server's table columns; with =false, print only name and age.
    #[arg(long, on_by_default = ())]
    server_print: bool,
}

/// The `limit` of a list for `--chunk-size`.
pub(super) fn limit(chunk_size: u32) -> i64 {
    if chunk_size == 0 { -1 } else { chunk_size.into() }
}

impl GetArgs {
    pub(crate) async fn run(mut self, session: &Session) -> Result<()> {
        self.sort_by = self.sort_by.filter(|path| !path.is_empty());
        self.watch |= self.watch_only;
        if let Some(path) = &self.raw {
            return self.raw(session, path).await;
        }
        let mut format = self.print.format()?;
        if let OutputFormat::Columns(_, headings) = &mut format {
            *headings = !self.no_headers;
        }
        self.check(&format)?;
        let mut failures = Failures::default();
        let wanted = self.selection.wanted(session, &mut failures).await?;
        match &format {
            _ if self.watch => drop(failures.record(self.run_watch(session, &wanted, format).await)),
            OutputFormat::Table { wide } => self.tables(session, &wanted, *wide, &mut failures).await?,
            _ => self.objects(session, &wanted, &format, &mut failures).await?,
        }
        if self.ignore_not_found {
            failures.ignore_not_found();
        }
        failures.into_result()
    }

    fn check(&self, format: &OutputFormat) -> Result<()> {
        if !self.selection.has_arguments() && self.selection.files().is_empty() {
            let text =
                "You must specify the type of resource to get. `wlctl api-resources` lists them.".to_owned();
            bail!(VerbatimError { text, code: 1 });
        }
        if self.show_labels && !matches!(format, OutputFormat::Table { .. }) {
            eprintln!("Warning: --show-labels has no effect with -o {}", self.print.output);
        }
        if !self.label_columns.is_empty() && matches!(format, OutputFormat::Columns(..)) {
            eprintln!("Warning: --label-columns has no effect with custom columns");
        }
        ensure!(
            !self.output_watch_events || self.watch,
            "--output-watch-events option can only be used with --watch or --watch-only"
        );
        ensure!(self.subresource.is_empty() || !self.watch, "--subresource cannot be watched");
        if self.watch && self.sort_by.is_some() {
            eprintln!("warning: --watch requested, --sort-by will be ignored for watch events received");
        }
        Ok(())
    }

    async fn raw(&self, session: &Session, path: &str) -> Result<()> {
        ensure!(!self.selection.has_arguments(), "arguments may not be passed when --raw is specified");
        ensure!(
            !self.watch && !self.selection.has_selector(),
            "--raw may not be specified with other flags that filter the server request or alter the output"
        );
        if self.print.is_given() {
            return Err(usage_error("get", "--raw and --output are mutually exclusive"));
        }
        ensure!(path.starts_with('/'), "--raw must be a valid URL path: {path:?} does not start with /");
        let request = Request::get(path).header("accept", "application/json, */*").body(Default::default())?;
        let mut body = session.client.rest().open(request).await?;
        within_timeout(session, async {
            while let Some(frame) = body.frame().await {
                frame?.data_ref().map_or(Ok(()), show_raw)?;
            }
            Ok(())
        })
        .await
    }

    fn options(&self) -> ListOptions {
        ListOptions { limit: limit(self.chunk_size), ..self.selection.options() }
    }

    /// Reads the objects, or their subresource.
    async fn read(
        &self,
        session: &Session,
        wanted: &ResourceQuery,
        failures: &mut Failures,
    ) -> Result<Vec<ResourceInfo>> {
        let mut targets: Vec<_> =
            wanted.names.iter().map(|name| wanted.kind.target(&wanted.namespace).named(name)).collect();
        if wanted.names.is_empty() {
            let found = failures
                .record(all(session, &wanted.kind, &wanted.namespace, &self.options()).await)
                .unwrap_or_default();
            if self.subresource.is_empty() {
                return Ok(found);
            }
            targets.extend(found.iter().map(ResourceInfo::target));
        }
        let mut found = Vec::new();
        for target in targets {
            let object = failures.record(crate::writing::get(session, &target.sub(&self.subresource)).await);
            found.extend(object.map(|object| ResourceInfo { kind: wanted.kind.clone(), object }));
        }
        Ok(found)
    }

    async fn objects(
        &self,
        session: &Session,
        wanted: &[ResourceQuery],
        format: &OutputFormat,
        failures: &mut Failures,
    ) -> Result<()> {
        let is_one = matches!(wanted, [ResourceQuery { names, .. }] if names.len() == 1);
        let mut found = Vec::new();
        for info in wanted {
            found.extend(self.read(session, info, failures).await?);
        }
        if found.is_empty() && (self.ignore_not_found || (is_one && !failures.is_empty())) {
            return Ok(());
        }
        found.iter_mut().for_each(|info| self.trim(info));
        if let Some(path) = &self.sort_by {
            found = sort::by(path, found, |info| info.object.clone())?;
        }
        show_raw(render(format, &found, is_one)?)
    }

    fn trim(&self, found: &mut ResourceInfo) {
        if !self.print.show_managed_fields && matches!(self.print.output.as_str(), "json" | "yaml" | "kyaml")
        {
            drop_managed_fields(&mut found.object);
        }
    }

    async fn tables(
        &self,
        session: &Session,
        wanted: &[ResourceQuery],
        wide: bool,
        failures: &mut Failures,
    ) -> Result<()> {
        let is_mixed = wanted.iter().any(|info| info.kind != wanted[0].kind);
        let mut shown = false;
        for group in wanted.chunk_by(|a, b| a.kind == b.kind) {
            let mut table = Table::default();
            for info in group {
                table.append(self.table(session, info, failures).await?);
            }
            if table.rows.is_empty() {
                continue;
            }
            if std::mem::replace(&mut shown, true) && !self.no_headers {
                show("\n")?;
            }
            let layout =
                Layout { wide, with_kind: is_mixed || self.show_kind, with_headings: !self.no_headers };
            show(Columns::default().render(&self.lines(self.sorted(table)?, &group[0].kind, layout)))?;
        }
        if !shown && !self.ignore_not_found && failures.is_empty() {
            let namespaced =
                wanted.iter().all(|wanted| wanted.kind.is_namespaced) && !self.selection.all_namespaces;
            warn_no_resources(namespaced.then_some(&session.namespace));
        }
        Ok(())
    }

    fn accept(&self) -> &'static str {
        if self.server_print { TABLE } else { "application/json" }
    }

    fn include_object(&self) -> &'static str {
        match self.selection.all_namespaces || self.show_labels || !self.label_columns.is_empty() {
            _ if self.sort_by.is_some() => "includeObject=Object",
            true => "includeObject=Metadata",
            false => "includeObject=None",
        }
    }

    /// Fetches a table with the rows of all objects that can be read.
    async fn table(
        &self,
        session: &Session,
        wanted: &ResourceQuery,
        failures: &mut Failures,
    ) -> Result<Table> {
        let collection = wanted.kind.target(&wanted.namespace);
        let fetch =
            async |path: String| Table::parse(&session.client.rest().document(&path, self.accept()).await?);
        let mut table = Table::default();
        if wanted.names.is_empty() && self.subresource.is_empty() {
            let query =
                format!("{}&limit={}{}", self.include_object(), self.chunk_size, selectors(&self.options()));
            loop {
                let token = std::mem::take(&mut table.metadata.r#continue);
                let more = if token.is_empty() { token } else { format!("&continue={}", escape(&token)) };
                let page = fetch(format!("{}?{query}{more}", collection.path())).await;
                table.append(failures.record(page).unwrap_or_default());
                if table.metadata.r#continue.is_empty() {
                    return Ok(table);
                }
            }
        }
        let mut targets: Vec<_> = wanted.names.iter().map(|name| collection.clone().named(name)).collect();
        if targets.is_empty() {
            let found = all(session, &wanted.kind, &wanted.namespace, &self.options()).await?;
            targets.extend(found.iter().map(ResourceInfo::target));
        }
        for target in targets {
            let path = format!("{}?{}", target.sub(&self.subresource).path(), self.include_object());
            table.append(failures.record(fetch(path).await).unwrap_or_default());
        }
        Ok(table)
    }

    fn sorted(&self, mut table: Table) -> Result<Table> {
        if let Some(path) = &self.sort_by {
            let object = |row: &Row| {
                row.object.as_ref().and_then(|json| serde_json::from_str(json.get()).ok()).unwrap_or_default()
            };
            table.rows = sort::by(path, table.rows, object)?;
        }
        Ok(table)
    }

    /// Picks the columns to show, and adds namespaces, kinds and labels.
    fn lines(&self, table: Table, kind: &Kind, layout: Layout) -> Vec<Vec<String>> {
        let columns = table.column_definitions.unwrap_or_default();
        let is_shown = |column: &Column| layout.wide || column.priority == 0;
        let with_namespace = self.selection.all_namespaces && kind.is_namespaced;
        let mut lines = Vec::with_capacity(table.rows.len() + 1);
        if layout.with_headings {
            let names = columns.iter().filter(|column| is_shown(column)).map(|column| column.name.as_str());
            let labels = self.label_columns.iter().map(|label| label.rsplit('/').next().unwrap_or(label));
            let headings = with_namespace.then_some("namespace").into_iter().chain(names).chain(labels);
            lines.push(headings.chain(self.show_labels.then_some("labels")).map(str::to_uppercase).collect());
        }
        for row in table.rows {
            let object = row.object.and_then(|json| serde_json::from_str::<Object>(json.get()).ok());
            let Metadata { namespace, labels } = object.unwrap_or_default().metadata;
            let mut line = Vec::with_capacity(columns.len() + 1);
            line.extend(with_namespace.then_some(namespace));
            for (column, value) in columns.iter().zip(row.cells).filter(|(column, _)| is_shown(column)) {
                let is_name = layout.with_kind && column.format == "name";
                let text = cell(value);
                line.push(if is_name { format!("{}/{text}", kind.qualified()) } else { text });
            }
            line.extend(
                self.label_columns.iter().map(|label| labels.get(label).cloned().unwrap_or_default()),
            );
            if self.show_labels {
                let labels: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
                line.push(if labels.is_empty() { "<none>".to_owned() } else { labels.join(",") });
            }
            lines.push(line);
        }
        lines
    }

    async fn run_watch(
        &self,
        session: &Session,
        wanted: &[ResourceQuery],
        mut format: OutputFormat,
    ) -> Result<()> {
        let named: usize = wanted.iter().map(|query| query.names.len()).sum();
        ensure!(
            named < 2,
            "watch is only supported on individual resources and resource collections - {named} resources were found"
        );
        let [wanted] = wanted else { bail!("you may only specify a single resource type") };
        let (mut options, mut version) = (self.options(), String::new());
        let collection = wanted.kind.target(&wanted.namespace);
        let (is_table, wide) =
            (matches!(format, OutputFormat::Table { .. }), format == OutputFormat::Table { wide: true });
        let layout = Layout { wide, with_kind: self.show_kind, with_headings: !self.no_headers };
        let mut rows = WatchPrinter { layout, columns: Columns::default(), known: Table::default() };
        // A watch of one object begins with the object as it is.
        let mut is_skipped = self.watch_only && !wanted.names.is_empty();
        if let [name] = wanted.names.as_slice() {
            wanted.get(session, name).await?;
            options.fields = format!("metadata.name={name}");
        } else if is_table {
            let mut failures = Failures::default();
            let table = self.table(session, wanted, &mut failures).await?;
            failures.into_result()?;
            version.clone_from(&table.metadata.resource_version);
            if !self.watch_only {
                rows.print(self, &wanted.kind, "ADDED", self.sorted(table)?)?;
            }
        } else {
            let page = session
                .client
                .list(&collection, &ListOptions { limit: self.watch_only.into(), ..options.clone() })
                .await?;
            version = page.resource_version;
            for json in page.items.iter().filter(|_| !self.watch_only) {
                self.print_change(&mut format, wanted, "ADDED", serde_json::from_slice(json)?)?;
            }
        }
        let uri = format!("{}?{}{}", collection.path(), self.include_object(), selectors(&options));
        let accept = if is_table { self.accept() } else { "application/json" };
        watch_events(session, (&uri, accept), version, &mut |change, object| match is_table {
            _ if std::mem::take(&mut is_skipped) => {
                rows.known.column_definitions =
                    Table::parse(object.to_string().as_bytes())?.column_definitions;
                Ok(())
            }
            true => rows.print(self, &wanted.kind, change, Table::parse(object.to_string().as_bytes())?),
            false => self.print_change(&mut format, wanted, change, object),
        })
        .await
    }

    fn print_change(
        &self,
        format: &mut OutputFormat,
        wanted: &ResourceQuery,
        change: &str,
        object: Value,
    ) -> Result<()> {
        let mut found = ResourceInfo { kind: wanted.kind.clone(), object };
        self.trim(&mut found);
        if self.output_watch_events && *format == OutputFormat::Json {
            return show_raw(format!(
                "{{\"type\":\"{change}\",\"object\":{}}}\n",
                escape_json(&compact(&found.object))
            ));
        }
        if self.output_watch_events && *format != OutputFormat::Name {
            found.object = json!({"type": change, "object": found.object});
        }
        match format {
            OutputFormat::Yaml => self.print.print(&[found], true),
            _ => show_raw(render(format, &[found], true)?),
        }?;
        if let OutputFormat::Columns(_, headings) = format {
            *headings = false;
        }
        Ok(())
    }
}

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Table {
    kind: String,
    metadata: ListMeta,
    /// A watch sends the definitions only in its first event.
    column_definitions: Option<Vec<Column>>,
    #[serde(deserialize_with = "null_as_empty")]
    rows: Vec<Row>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ListMeta {
    resource_version: String,
    r#continue: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Column {
    name: String,
    format: String,
    priority: i64,
}

#[derive(Deserialize)]
struct Row {
    cells: Vec<Value>,
    object: Option<Box<RawValue>>,
}

#[derive(Default, Deserialize)]
struct Object {
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    namespace: String,
    labels: BTreeMap<String, String>,
}

/// The options for printing a table.
#[derive(Clone, Copy)]
struct Layout {
    wide: bool,
    with_kind: bool,
    with_headings: bool,
}

pub(super) fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    list: D,
) -> Result<Vec<T>, D::Error> {
    Option::deserialize(list).map(Option::unwrap_or_default)
}

impl Table {
    /// Reads a table. An object or a list, from a server that makes no tables, gives names and ages.
    fn parse(json: &[u8]) -> Result<Self> {
        let mut table: Self = serde_json::from_slice(json).context("cannot decode the server's table")?;
        if table.kind == "Table" {
            return Ok(table);
        }
        let document: Value = serde_json::from_slice(json)?;
        for object in document["items"].as_array().map_or(std::slice::from_ref(&document), Vec::as_slice) {
            let created = object["metadata"]["creationTimestamp"].as_str().and_then(api::time::parse);
            let cells = vec![object["metadata"]["name"].clone(), json!(age(created))];
            table.rows.push(Row { cells, object: Some(to_raw_value(object)?) });
        }
        let column = |name: &str| Column { name: name.to_owned(), format: name.to_owned(), priority: 0 };
        table.column_definitions = Some(vec![column("name"), column("age")]);
        Ok(table)
    }

    fn append(&mut self, more: Self) {
        self.column_definitions = self.column_definitions.take().or(more.column_definitions);
        self.metadata = more.metadata;
        self.rows.extend(more.rows);
    }
}

/// Formats a cell. It is cut at the first line break, which would break the table.
fn cell(value: Value) -> String {
    let text = match value {
        Value::String(text) => text,
        other => plain(&other),
    };
    if !text.bytes().any(|byte| byte.is_ascii_control()) {
        return text;
    }
    text.find(['\n', '\r', '\x0c']).map_or_else(|| text.clone(), |end| format!("{}...", &text[..end]))
}

const EVENT_WIDTH: usize = "MODIFIED".len();

/// Prints the rows of a watched table as they arrive.
struct WatchPrinter {
    layout: Layout,
    columns: Columns,
    /// Holds the column definitions of the first event.
    known: Table,
}

impl WatchPrinter {
    fn print(&mut self, args: &GetArgs, kind: &Kind, change: &str, mut table: Table) -> Result<()> {
        match table.column_definitions.clone().filter(|columns| !columns.is_empty()) {
            Some(columns) => self.known.column_definitions = Some(columns),
            None => table.column_definitions.clone_from(&self.known.column_definitions),
        }
        if table.rows.is_empty() {
            return Ok(());
        }
        let mut lines = args.lines(table, kind, self.layout);
        for line in &mut lines {
            let first = if std::mem::take(&mut self.layout.with_headings) { "EVENT" } else { change };
            if args.output_watch_events {
                line.insert(0, format!("{first:EVENT_WIDTH$}"));
            }
        }
        show(self.columns.render(&lines))
    }
}
