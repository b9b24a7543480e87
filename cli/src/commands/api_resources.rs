//! `wlctl api-resources` and `api-versions`.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use clap::Args;
use client::discovery::{Discovery, Resource};
use serde_json::{Value, json};

use crate::output::columns::Columns;
use crate::output::{OutputFormat, render_value, show};
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct ApiResourcesArgs {
    /// List only this API group; an empty value is the core group.
    #[arg(long, value_name = "GROUP")]
    api_group: Option<String>,
    /// List only namespaced resources, or with =false only cluster-scoped ones.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    namespaced: Option<bool>,
    /// List only resources that support all of these verbs.
    #[arg(long, value_delimiter = ',')]
    verbs: Vec<String>,
    /// List only resources that are in all of these categories.
    #[arg(long, value_delimiter = ',')]
    categories: Vec<String>,
    /// Sort by name or kind instead of by API group.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "FIELD")]
    sort_by: String,
    /// Output format: wide, name, json or yaml.
    #[arg(short, long, default_value = "", hide_default_value = true, value_name = "FORMAT")]
    output: String,
    /// Omit the header row.
    #[arg(long)]
    no_headers: bool,
    /// Accepted for compatibility: wlctl has no discovery cache.
    #[arg(long, hide = true)]
    cached: bool,
}

impl ApiResourcesArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        ensure!(["", "name", "kind"].contains(&self.sort_by.as_str()), "--sort-by accepts only name or kind");
        let format = OutputFormat::parse(&self.output)?;
        let Discovery { mut resources, stale, .. } = Discovery::read(&session.client).await?;
        let mut seen = BTreeSet::new();
        resources.retain(|item| {
            seen.insert((item.api.group.clone(), item.api.plural.clone())) && self.selects(item)
        });
        resources.sort_by_cached_key(|Resource { api, .. }| match self.sort_by.as_str() {
            "name" => (api.plural.clone(), api.group.clone()),
            "kind" => (api.kind.clone(), api.plural.clone()),
            _ => (api.group.clone(), api.plural.clone()),
        });
        show(match format {
            OutputFormat::Table { wide } => {
                let headings =
                    ["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND", "VERBS", "CATEGORIES"];
                let mut lines =
                    Vec::from_iter((!self.no_headers).then(|| headings.map(str::to_owned).to_vec()));
                lines.extend(resources.iter().map(row));
                lines.iter_mut().filter(|_| !wide).for_each(|line| line.truncate(5));
                Columns::default().render(&lines)
            }
            OutputFormat::Name => resources
                .iter()
                .map(|item| {
                    format!("{}.{}", item.api.plural, item.api.group).trim_end_matches('.').to_owned() + "\n"
                })
                .collect(),
            _ => {
                let resources: Vec<_> = resources.iter().map(entry).collect();
                render_value(
                    &format,
                    &json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "", "resources": resources}),
                )?
            }
        })?;
        ensure!(
            stale.is_empty(),
            "unable to retrieve the complete list of server APIs: {}: stale GroupVersion discovery",
            stale.join(", ")
        );
        Ok(())
    }

    fn selects(&self, resource: &Resource) -> bool {
        !resource.verbs.is_empty()
            && self.api_group.as_ref().is_none_or(|group| *group == resource.api.group)
            && self.namespaced.is_none_or(|namespaced| namespaced == resource.namespaced)
            && self.verbs.iter().all(|verb| resource.verbs.contains(verb))
            && self.categories.iter().all(|category| resource.categories.contains(category))
    }
}

fn row(resource: &Resource) -> Vec<String> {
    let Resource { api, short_names, namespaced, verbs, categories, .. } = resource;
    let (name, version, kind) = (api.plural.clone(), api.api_version.clone(), api.kind.clone());
    let [short_names, verbs, categories] = [short_names, verbs, categories].map(|list| list.join(","));
    vec![name, short_names, version, namespaced.to_string(), kind, verbs, categories]
}

/// Converts a resource to an `APIResource`.
fn entry(resource: &Resource) -> Value {
    let Resource { api, singular, short_names, namespaced, verbs, categories, .. } = resource;
    let mut entry = json!({
        "name": api.plural, "singularName": singular, "namespaced": namespaced, "group": api.group, "version": api.version,
        "kind": api.kind, "verbs": verbs, "shortNames": short_names, "categories": categories,
    });
    if let Some(entry) = entry.as_object_mut() {
        entry.retain(|key, value| *value != json!([]) && (key != "group" || value != ""));
    }
    entry
}

/// Prints every served group version.
pub(crate) async fn versions(session: &Session) -> Result<()> {
    let Discovery { resources, stale, .. } = Discovery::read(&session.client).await?;
    let versions: BTreeSet<_> =
        resources.into_iter().map(|resource| resource.api.api_version).chain(stale).collect();
    show(versions.into_iter().map(|version| version + "\n").collect::<String>())
}
