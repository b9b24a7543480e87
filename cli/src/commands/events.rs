//! `wlctl events`.

use anyhow::{Result, ensure};
use api::jsonpath::plain;
use clap::Args;
use client::ListOptions;
use serde_json::{Value, json};

use super::watch::{selectors, watch_events};
use crate::lookup::Lookup;
use crate::output::columns::Columns;
use crate::output::{OutputFormat, PrintArgs, drop_managed_fields, render_value, show, show_raw};
use crate::selection::{ResourceInfo, parse};
use crate::session::Session;
use crate::time::age;

#[derive(Args, Debug)]
pub(crate) struct EventsArgs {
    /// Show only the events of this object.
    #[arg(long = "for", value_name = "TYPE/NAME")]
    object: Option<String>,
    /// Show only these event types: Normal, Warning.
    #[arg(long, value_delimiter = ',')]
    types: Vec<String>,
    /// Show events in all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// After listing, watch for new events.
    #[arg(short, long)]
    watch: bool,
    /// Omit the header row.
    #[arg(long)]
    no_headers: bool,
    /// Page size for listing events; 0 disables paging.
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    chunk_size: u32,
    #[command(flatten)]
    print: PrintArgs,
}

impl EventsArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let is_known = |name: &String| ["normal", "warning"].contains(&name.to_lowercase().as_str());
        ensure!(self.types.iter().all(is_known), "valid --types are Normal or Warning");
        let (format, kinds) = (self.print.format()?, session.kinds().await?);
        let mut options = ListOptions { limit: super::get::limit(self.chunk_size), ..Default::default() };
        if let Some(word) = &self.object {
            ensure!(word.contains('/'), "--for must be in resource/name form");
            let of = parse(std::slice::from_ref(word), kinds, "")?.remove(0);
            let (kind, version, name) = (&of.kind.kind, of.kind.api_version(), &of.names[0]);
            options.fields = format!(
                "involvedObject.kind={kind},involvedObject.apiVersion={version},involvedObject.name={name}"
            );
        }
        let kind = kinds.resolve("events.v1")?[0];
        let target = kind.target(if self.all_namespaces { "" } else { &session.namespace });
        let mut events: Vec<Value> = Vec::new();
        let version = loop {
            let page = session.client.list(&target, &options).await?;
            for json in &page.items {
                events.push(serde_json::from_slice(json)?);
            }
            options.continue_token = page.continue_token;
            if options.continue_token.is_empty() {
                break page.resource_version;
            }
        };
        events.retain(|event| self.is_wanted(event));
        events.sort_by_cached_key(|event| {
            event.time("series.lastObservedTime").or(event.time("lastTimestamp")).or(event.time("eventTime"))
        });
        let (mut columns, mut with_headings) = (Columns::default(), !self.no_headers);
        let mut print = |mut events: Vec<Value>, is_list: bool| match &format {
            _ if events.is_empty() => Ok(()),
            OutputFormat::Table { .. } => {
                show(columns.render(&self.lines(&events, std::mem::take(&mut with_headings))))
            }
            _ if is_list && format != OutputFormat::Name => {
                events.iter_mut().filter(|_| !self.print.show_managed_fields).for_each(drop_managed_fields);
                show_raw(render_value(
                    &format,
                    &json!({"kind": "EventList", "apiVersion": "v1", "metadata": {}, "items": events}),
                )?)
            }
            _ => events.into_iter().try_for_each(|object| {
                self.print.print(&[ResourceInfo { kind: kind.clone(), object }], true)
            }),
        };
        if events.is_empty() && !self.watch {
            if self.all_namespaces {
                eprintln!("No events found.");
            } else {
                eprintln!("No events found in {} namespace.", session.namespace);
            }
        }
        print(events, true)?;
        if !self.watch {
            return Ok(());
        }
        let uri = format!("{}?{}", target.path(), selectors(&options));
        watch_events(session, (&uri, "application/json"), version, &mut |change, event| {
            if change != "DELETED" && self.is_wanted(&event) { print(vec![event], false) } else { Ok(()) }
        })
        .await
    }

    fn is_wanted(&self, event: &Value) -> bool {
        self.types.is_empty()
            || self.types.iter().any(|name| name.eq_ignore_ascii_case(&plain(&event["type"])))
    }

    fn lines(&self, events: &[Value], with_headings: bool) -> Vec<Vec<String>> {
        let headings = ["NAMESPACE", "LAST SEEN", "TYPE", "REASON", "OBJECT", "MESSAGE"].map(str::to_owned);
        let rows = events.iter().map(|event| {
            let text = |path: &str| plain(event.at(path)).trim().to_owned();
            let object = format!("{}/{}", text("involvedObject.kind"), text("involvedObject.name"));
            let namespace = text("metadata.namespace");
            [namespace, last_seen(event), text("type"), text("reason"), object, text("message")]
        });
        let lines = with_headings.then_some(headings).into_iter().chain(rows);
        lines.map(|line| line[usize::from(!self.all_namespaces)..].to_vec()).collect()
    }
}

/// Formats an event's age, such as `5s` or `5s (x3 over 2m)`.
pub(super) fn last_seen(event: &Value) -> String {
    let first = age(event.time("eventTime").or(event.time("firstTimestamp")));
    let (last, count) = match event.number("count") {
        _ if event.has("series") => ("series.lastObservedTime", "series.count"),
        2.. => ("lastTimestamp", "count"),
        _ => return first,
    };
    format!("{} (x{} over {first})", age(event.time(last)), event.number(count))
}
