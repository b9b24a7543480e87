//! Turns paths into locations, as ingress-nginx's `getBackendServers`, `updateServerLocations` and `buildLocation`.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use annotations::snippet::Location;
use annotations::{get, is_true};

use super::context::{IngressContext, PathAction};
use super::paths::required_start;
use super::unmatched::slash_redirect;
use crate::routes::objects::ingress::{HttpPath, PathType};
use crate::routes::plan::BuildCache;
use crate::routes::plan::nginx::from_pcre;
use crate::routes::plan::patterns::RouteCost;
use crate::table::{Anchoring, Block, Handler, Locations, PathStart, Pattern};

/// What a location does with its requests.
#[derive(Clone)]
pub(super) enum Action {
    /// That of the route with this index.
    Route(usize),
    /// One that no route has, such as that of a path which an older Ingress displaced.
    Own(Box<PathAction>),
    /// The default backend or 404 of a host without the path `/`.
    Unmatched,
}

/// The locations of one namespace for one host.
pub(super) struct LocationList<'a> {
    /// From the oldest. The first is the prefix `/`, which every host has.
    paths: Vec<DeclaredPath<'a>>,
    /// Whether the first path with each text is exact.
    first_types: HashMap<&'a str, bool>,
    /// In nginx's order. The pattern is that of the location's `rewrite-target`, if a snippet's steps precede it.
    locations: Vec<(Location<PathStart>, Action, Option<Pattern>)>,
    /// The route of an exact `/` whose expression follows the equal one of the unmatched paths.
    pub hidden_root: Option<usize>,
}

struct DeclaredPath<'a> {
    text: &'a str,
    /// ingress-nginx takes `ImplementationSpecific` for `Prefix`.
    is_exact: bool,
    uses_regex: bool,
    is_protected: bool,
    rewrite_target: Option<&'a str>,
    has_steps: bool,
    action: Action,
    /// For the path without its trailing slash.
    slash_redirect: Option<Action>,
}

impl<'a> DeclaredPath<'a> {
    fn new(context: &IngressContext<'a>, text: &'a str, is_exact: bool, action: Action) -> Self {
        let metadata = &context.ingress.metadata;
        let rewrite_target = get(metadata, "rewrite-target");
        let rewrites = rewrite_target.is_some_and(|target| target != text);
        let snippet = context.settings.policy.snippets.path.as_ref();
        let redirect = (text.len() > 1 && text.ends_with('/')).then(|| slash_redirect(context)).flatten();

        Self {
            text,
            is_exact,
            uses_regex: rewrites || is_true(metadata, "use-regex"),
            is_protected: context.is_protected(),
            rewrite_target,
            has_steps: snippet.is_some_and(|block| !block.steps.is_empty()),
            action,
            slash_redirect: redirect.map(|action| Action::Own(action.into())),
        }
    }

    /// Whether `rewrite-target` applies to the path's location with this text.
    fn rewrites(&self, text: &str) -> bool {
        self.rewrite_target.is_some_and(|target| target != text)
    }

    /// Whether only the slash that a prefix gets makes it differ from its `rewrite-target`.
    fn rewrites_with_slash(&self) -> bool {
        !self.is_exact && !self.uses_regex && self.rewrites(&self.with_slash())
    }

    fn with_slash(&self) -> String {
        format!("{}/", self.text.strip_suffix('/').unwrap_or(self.text))
    }
}

impl<'a> LocationList<'a> {
    /// `oldest` is the host's oldest Ingress, whose annotations apply to the unmatched paths.
    pub(super) fn new(oldest: &IngressContext<'a>) -> Self {
        let root = DeclaredPath::new(oldest, "/", false, Action::Unmatched);
        Self {
            paths: vec![root],
            first_types: [("/", false)].into(),
            locations: Vec::new(),
            hidden_root: None,
        }
    }

    /// Adds a path, unless an older one has its text and type.
    pub(super) fn add_path(&mut self, context: &IngressContext<'a>, spec: &'a HttpPath, action: Action) {
        let text = if spec.path.is_empty() { "/" } else { &*spec.path };
        let path = DeclaredPath::new(context, text, spec.path_type == PathType::Exact, action);

        if self.first_types.get(text) != Some(&path.is_exact) {
            self.first_types.entry(text).or_insert(path.is_exact);
            self.paths.push(path);
        } else if text == "/" && matches!(self.paths[0].action, Action::Unmatched) {
            self.paths[0] = path;
        }
    }

    /// Adds the redirect of `app-root`, which precedes all paths.
    pub(super) fn add_app_root(&mut self, action: PathAction) {
        self.locations.push((Location::Exact("/".to_owned()), Action::Own(action.into()), None));
    }

    /// Forgets the routes from this index on.
    pub(super) fn truncate_routes(&mut self, count: usize) {
        for path in &mut self.paths {
            if matches!(path.action, Action::Route(index) if index >= count) {
                path.action = Action::Unmatched;
            }
        }
    }

    /// Orders the paths and gives each its locations. Call it once, after the routes have paid for their expressions.
    pub(super) fn finish(&mut self, namespace: &str, cache: &mut BuildCache) {
        let mut paths = std::mem::take(&mut self.paths);
        paths.sort_by_key(|path| Reverse((path.text.len(), path.text)));

        if paths.iter().any(|path| path.uses_regex || path.rewrites_with_slash()) {
            let mut roots = paths.iter().filter(|path| path.text == "/").map(|path| &path.action);
            if let (Some(Action::Unmatched), Some(Action::Route(index))) = (roots.next(), roots.next()) {
                self.hidden_root = Some(*index);
            }

            let mut cost = RouteCost::default();
            self.add_expressions(&paths, |text, anchoring| {
                cache.patterns.get(&from_pcre(text), anchoring, namespace, &mut cost).ok()
            });
        } else {
            self.add_literals(&paths);
        }
    }

    /// The actions that no route has.
    pub(super) fn own_actions(&self) -> impl Iterator<Item = &PathAction> {
        self.locations.iter().filter_map(|(_, action, _)| match action {
            Action::Own(action) => Some(&**action),
            Action::Route(_) | Action::Unmatched => None,
        })
    }

    /// The list for one port. An action without a handler gets no location.
    pub(super) fn build(
        &self,
        server: Option<Arc<Block>>,
        handler: impl Fn(&Action) -> Option<Handler>,
    ) -> Locations {
        let mut locations = Locations::new(server);
        for (location, action, rewritten_paths) in &self.locations {
            let Some(mut handler) = handler(action) else { continue };
            if let Some((policy, pattern)) = handler.policy.as_mut().zip(rewritten_paths.clone()) {
                Arc::make_mut(policy).snippets.rewritten_paths = Some(pattern);
            }
            locations.add(location, handler);
        }
        locations
    }

    fn add_literals(&mut self, paths: &[DeclaredPath<'_>]) {
        let mut add = |location, action: &Action| self.locations.push((location, action.clone(), None));
        for path in paths.iter().filter(|path| path.is_exact) {
            add(Location::Exact(path.text.to_owned()), &path.action);
        }

        for path in paths.iter().filter(|path| !path.is_exact) {
            add(Location::Prefix(path.with_slash(), false), &path.action);
            if path.text != "/" {
                add(Location::Exact(path.text.to_owned()), &path.action);
            }
        }

        // nginx redirects `/app` to a location `/app/`. A class without that redirect still has the restrictions.
        for path in paths {
            if let Some(bare) = path.text.strip_suffix('/').filter(|bare| !bare.is_empty()) {
                add(Location::Exact(bare.to_owned()), path.slash_redirect.as_ref().unwrap_or(&path.action));
            }
        }
    }

    /// Makes each path `~* ^PATH`, whatever its type.
    fn add_expressions(
        &mut self,
        paths: &[DeclaredPath<'_>],
        mut compile: impl FnMut(&str, Anchoring) -> Option<Pattern>,
    ) {
        let exact: HashSet<_> = paths.iter().filter(|path| path.is_exact).map(|path| path.text).collect();
        let texts = paths.iter().flat_map(|path| {
            let yields_to_exact = !path.is_exact && !path.uses_regex && exact.contains(path.text);
            let with_slash = (yields_to_exact || path.rewrites_with_slash()).then(|| path.with_slash());
            let as_written = (!yields_to_exact).then(|| path.text.to_owned());
            with_slash.into_iter().chain(as_written).map(move |text| (path, text))
        });

        for (path, text) in texts {
            let start = PathStart::TextInAnyCase(required_start(&text).into());

            let pattern = if required_start(&text) == text {
                Some(start.clone())
            } else if has_outer_alternative(&text) {
                compile(&format!("(?i)^{text}"), Anchoring::Anywhere).map(PathStart::Regex)
            } else {
                // The route has compiled this one, so it costs nothing more.
                compile(&text, Anchoring::Start).map(PathStart::Regex)
            };
            // Without its expression, a protected path covers all that it might match, and an open one nothing.
            let Some(pattern) = pattern.or(path.is_protected.then_some(start)) else { continue };

            let rewritten_paths = (path.has_steps && path.rewrites(&text))
                .then(|| compile(&format!("(?i){text}"), Anchoring::Anywhere));
            self.locations.push((Location::Regex(pattern), path.action.clone(), rewritten_paths.flatten()));
        }
    }
}

/// Whether an expression may have a `|` outside its groups, so that a `^` in front anchors only a part of it.
fn has_outer_alternative(expression: &str) -> bool {
    let mut depth = 0;
    let mut is_in_class = false;
    let mut bytes = expression.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'[' | b']' => is_in_class = byte == b'[',
            _ if is_in_class => {}
            b'(' => depth += 1,
            b')' => depth -= 1,
            b'|' if depth <= 0 => return true,
            _ => {}
        }
    }
    false
}
