//! Selects a command's objects: `pods`, `deploy web`, `pod/a svc/b`, `-l app=web`, `-f FILE` (kubectl's
//! `resource.Builder`).

use std::sync::Once;

use anyhow::{Result, bail, ensure};
use clap::Args;
use client::ListOptions;

use crate::discovery::{Kind, Kinds};
use crate::failures::Failures;
use crate::manifests::{FileArgs, ensure_kind, ensure_name};
pub(crate) use crate::resource_info::ResourceInfo;
use crate::session::Session;

/// The arguments and flags that select objects.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct SelectionArgs {
    /// Objects, as TYPE [NAME ...] or TYPE/NAME ...; separate several types with commas.
    #[arg(value_name = "TYPE")]
    words: Vec<String>,
    #[command(flatten)]
    files: FileArgs,
    /// Label selector, such as app=web,tier!=db.
    #[arg(short = 'l', long, default_value = "", value_name = "LABELS", hide_default_value = true)]
    selector: String,
    /// Field selector, such as status.phase=Running.
    #[arg(long, default_value = "", value_name = "FIELDS", hide_default_value = true)]
    field_selector: String,
    /// Select objects in all namespaces.
    #[arg(short = 'A', long)]
    pub(crate) all_namespaces: bool,
}

/// A request for objects of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResourceQuery {
    pub(crate) kind: Kind,
    /// Empty for all namespaces.
    pub(crate) namespace: String,
    /// Empty for all objects that match the selectors.
    pub(crate) names: Vec<String>,
}

/// Turns `NAME` into `TYPE/NAME`, for commands that have a default type.
pub(crate) fn with_default_type(kind: &str, word: &str) -> String {
    if word.contains('/') { word.to_owned() } else { format!("{kind}/{word}") }
}

/// Parses `TYPE [NAME ...]` or `TYPE/NAME ...` into one query per kind.
pub(crate) fn parse(words: &[String], kinds: &Kinds, namespace: &str) -> Result<Vec<ResourceQuery>> {
    let Some(first) = words.first() else {
        bail!("You must specify the type of resource, as in `wlctl get pods`.");
    };
    let wanted = |kind: &Kind, names: Vec<String>| ResourceQuery {
        kind: kind.clone(),
        namespace: namespace.to_owned(),
        names,
    };
    let mut all: Vec<ResourceQuery> = Vec::new();
    if !first.contains('/') {
        let names = &words[1..];
        ensure!(
            names.iter().all(|name| !name.contains('/')),
            "there is no need to specify a resource type as a separate argument when passing arguments in resource/name form (e.g. 'wlctl get resource/<resource_name>' instead of 'wlctl get resource resource/<resource_name>'"
        );
        names.iter().try_for_each(|name| ensure_name(name))?;
        for word in first.split(',') {
            all.extend(kinds.resolve(word)?.into_iter().map(|kind| wanted(kind, names.to_vec())));
        }
        return Ok(all);
    }
    for word in words {
        let Some((kind, name)) = word.split_once('/') else {
            bail!(
                "there is no need to specify a resource type as a separate argument when passing arguments in resource/name form"
            );
        };
        ensure_name(name)?;
        let kind = kinds.resolve(kind)?[0];
        match all.last_mut().filter(|last| last.kind == *kind) {
            Some(last) => last.names.push(name.to_owned()),
            None => all.push(wanted(kind, vec![name.to_owned()])),
        }
    }
    Ok(all)
}

impl SelectionArgs {
    /// Creates a selection without selectors, for commands that define those flags differently.
    pub(crate) fn new(words: Vec<String>, files: FileArgs) -> Self {
        Self { words, files, ..Self::default() }
    }

    /// Creates a selection from names with a default type.
    pub(crate) fn named(kind: &str, names: &[String], files: &FileArgs) -> Self {
        Self::new(names.iter().map(|name| with_default_type(kind, name)).collect(), files.clone())
    }

    /// The files that `-f` and `-k` name.
    pub(crate) fn files(&self) -> &FileArgs {
        &self.files
    }

    /// Whether there are positional arguments.
    pub(crate) fn has_arguments(&self) -> bool {
        !self.words.is_empty()
    }

    /// Whether the arguments name exactly one object.
    pub(crate) fn is_single(&self) -> bool {
        match self.words.as_slice() {
            [only] => only.contains('/'),
            [kind, _] => !kind.contains(['/', ',']),
            _ => false,
        }
    }

    /// Removes and returns the `key=value` and `key-` arguments, which must follow the objects.
    pub(crate) fn take_changes(&mut self, what: &str) -> Result<Vec<String>> {
        self.take_matching(what, |word| word.contains('=') || word.ends_with('-'))
    }

    /// Removes and returns the trailing arguments that satisfy `is_change`.
    pub(crate) fn take_matching(&mut self, what: &str, is_change: fn(&str) -> bool) -> Result<Vec<String>> {
        let first = self.words.iter().position(|word| is_change(word)).unwrap_or(self.words.len());
        let changes = self.words.split_off(first);
        if let Some(word) = changes.iter().find(|word| !is_change(word)) {
            bail!("all resources must be specified before {what} changes: {word}");
        }
        Ok(changes)
    }

    /// Removes and returns the last argument, for commands that end in one value.
    pub(crate) fn take_last(&mut self) -> Option<String> {
        self.words.pop()
    }

    /// Reads the named objects from the server, but takes those in files as they are written.
    pub(crate) async fn find_or_decode(
        &self,
        session: &Session,
        failures: &mut Failures,
    ) -> Result<Vec<ResourceInfo>> {
        if self.has_arguments() || self.files.is_empty() {
            return self.find_to_change(session, (false, false), failures).await;
        }
        let manifests = self.files.read_checked(session, &self.selector, ensure_kind, failures).await?;
        Ok(manifests.into_iter().map(|item| ResourceInfo { kind: item.kind, object: item.object }).collect())
    }

    /// Reads the objects that a verb will change: from the server, or with `local` from the files alone.
    pub(crate) async fn find_to_change(
        &self,
        session: &Session,
        (all, local): (bool, bool),
        failures: &mut Failures,
    ) -> Result<Vec<ResourceInfo>> {
        ensure!(
            self.has_arguments() || !self.files.is_empty(),
            "one or more resources must be specified as <resource> <name> or <resource>/<name>"
        );
        if local {
            ensure!(!self.has_arguments(), "you must specify resources by --filename when --local is set");
            return self.files.read_locally(session, &self.selector, failures).await;
        }
        self.ensure_specific(all)?;
        self.find(session, failures).await
    }

    /// The positional arguments.
    pub(crate) fn words(&self) -> &[String] {
        &self.words
    }

    /// The list options with the label and field selectors.
    pub(crate) fn options(&self) -> ListOptions {
        ListOptions {
            labels: self.selector.clone(),
            fields: self.field_selector.clone(),
            ..Default::default()
        }
    }

    /// Whether labels or fields narrow the selection.
    pub(crate) fn has_selector(&self) -> bool {
        !self.selector.trim().is_empty() || !self.field_selector.trim().is_empty()
    }

    /// Rejects a bare resource type, unless `--all` or a selector is given.
    pub(crate) fn ensure_specific(&self, all: bool) -> Result<()> {
        ensure!(!all || !self.has_selector(), "cannot set --all and --selector at the same time");
        let is_named = !self.files.is_empty() || self.words.len() != 1 || self.words[0].contains('/');
        ensure!(
            all || is_named || self.has_selector(),
            "resource(s) were provided, but no name was specified"
        );
        if all && is_named && self.has_arguments() {
            eprintln!("Warning: --all has no effect on objects that are given by name");
        }
        Ok(())
    }

    /// Resolves the arguments and files to queries.
    pub(crate) async fn wanted(
        &self,
        session: &Session,
        failures: &mut Failures,
    ) -> Result<Vec<ResourceQuery>> {
        if !self.files.is_empty() {
            ensure!(
                self.words.is_empty(),
                "when paths, URLs, or stdin is provided as resource input, you may not specify resource arguments as well"
            );
            self.warn_of_unused_field_selector();
            let mut wanted = Vec::new();
            for item in self.files.read_checked(session, &self.selector, ensure_kind, failures).await? {
                if failures.record(item.ensure_named()).is_some() {
                    let names = vec![item.name().to_owned()];
                    wanted.push(ResourceQuery { kind: item.kind, namespace: item.namespace, names });
                }
            }
            return Ok(wanted);
        }
        let namespace = if self.all_namespaces { "" } else { &session.namespace };
        let wanted = parse(&self.words, session.kinds().await?, namespace)?;
        let is_named = wanted.iter().any(|item| !item.names.is_empty());
        ensure!(
            !is_named || !self.all_namespaces,
            "a resource cannot be retrieved by name across all namespaces"
        );
        ensure!(
            !is_named || self.selector.is_empty(),
            "name cannot be provided when a selector is specified"
        );
        if is_named {
            self.warn_of_unused_field_selector();
        }
        Ok(wanted)
    }

    /// Warns once, also when a verb polls.
    fn warn_of_unused_field_selector(&self) {
        static WARNING: Once = Once::new();
        if !self.field_selector.is_empty() {
            WARNING.call_once(|| {
                eprintln!(
                    "Warning: --field-selector has no effect on objects that are given by name or in files"
                );
            });
        }
    }

    /// Reads all selected objects, and fails if any cannot be read.
    pub(crate) async fn find_all(&self, session: &Session) -> Result<Vec<ResourceInfo>> {
        let mut failures = Failures::default();
        let found = self.find(session, &mut failures).await?;
        failures.into_result().map(|()| found)
    }

    /// Reads the selected objects, and records the errors of single objects.
    pub(crate) async fn find(&self, session: &Session, failures: &mut Failures) -> Result<Vec<ResourceInfo>> {
        let queries = self.wanted(session, failures).await?;
        self.fetch(session, &queries, failures).await
    }

    /// Runs the queries that [`Self::wanted`] returned.
    pub(crate) async fn fetch(
        &self,
        session: &Session,
        queries: &[ResourceQuery],
        failures: &mut Failures,
    ) -> Result<Vec<ResourceInfo>> {
        let mut found = Vec::new();
        for query in queries {
            found.extend(query.read(session, &self.options(), failures).await?);
        }
        Ok(found)
    }
}

impl ResourceQuery {
    /// Gets the named objects, or lists the collection if there are no names.
    pub(crate) async fn read(
        &self,
        session: &Session,
        options: &ListOptions,
        failures: &mut Failures,
    ) -> Result<Vec<ResourceInfo>> {
        if self.names.is_empty() {
            return all(session, &self.kind, &self.namespace, options).await;
        }
        let mut found = Vec::new();
        for name in &self.names {
            found.extend(failures.record(self.get(session, name).await));
        }
        Ok(found)
    }

    /// Gets one object by name.
    pub(crate) async fn get(&self, session: &Session, name: &str) -> Result<ResourceInfo> {
        let json = session.client.get(&self.kind.target(&self.namespace).named(name)).await?;
        Ok(ResourceInfo { kind: self.kind.clone(), object: serde_json::from_slice(&json)? })
    }
}

/// Reads the objects of a type, as `pods`, that the options select.
pub(crate) async fn list(
    session: &Session,
    word: &str,
    namespace: &str,
    options: &ListOptions,
) -> Result<Vec<ResourceInfo>> {
    all(session, session.kinds().await?.resolve(word)?[0], namespace, options).await
}

/// Reads the objects of a kind that the options select, page by page.
pub(crate) async fn all(
    session: &Session,
    kind: &Kind,
    namespace: &str,
    options: &ListOptions,
) -> Result<Vec<ResourceInfo>> {
    let mut options = ListOptions {
        limit: if options.limit == 0 { session.page_size } else { options.limit },
        ..options.clone()
    };
    let mut found = Vec::new();
    loop {
        let page = session.client.list(&kind.target(namespace), &options).await?;
        for json in &page.items {
            found.push(ResourceInfo { kind: kind.clone(), object: serde_json::from_slice(json)? });
        }
        if page.continue_token.is_empty() {
            return Ok(found);
        }
        options.continue_token = page.continue_token;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_and_names_in_all_forms() {
        let kinds = crate::discovery::tests::some();
        let parsed = |line: &str| {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            parse(&words, &kinds, "").map(|wanted| {
                wanted
                    .iter()
                    .map(|item| format!("{}:{}", item.kind.plural, item.names.join("+")))
                    .collect::<Vec<_>>()
                    .join(" ")
            })
        };
        assert_eq!(parsed("pods").unwrap(), "pods:");
        assert_eq!(parsed("po a b").unwrap(), "pods:a+b");
        assert_eq!(parsed("pods,deploy").unwrap(), "pods: deployments:");
        assert_eq!(parsed("pod/a pod/b deploy/c").unwrap(), "pods:a+b deployments:c");
        assert!(parsed("pods pod/a").is_err());
        assert!(parsed("pod/a b").is_err());
        for none in ["pods ", "pod/", "pod/..", "pod/a/log", "pods a?b"] {
            assert!(parsed(none).is_err(), "{none:?} must not become the path of something else");
        }
    }
}
