//! Finds the blocks of a rule's snippets that apply to a request, in the order of nginx's phases.

use std::net::IpAddr;
use std::sync::Arc;

use annotations::snippet::{AddressRule, Condition, Flag, Step, Test};
use annotations::template::Part;
use http::header::{CONTENT_TYPE, HOST};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};

use super::exchange::Client;
use super::failure::Failure;
use super::forwarded::is_https;
use super::policy::{RequestContext, render_headers, rewritten, set_headers, with_query};
use super::response::{Content, redirect};
use super::route::Route;
use crate::table::{
    Block, Choice, Dialect, Groups, Locations, OriginalUri, Pattern, Rival, RouteMatch, Rule,
    SnippetLocation, Snippets, Variables,
};

/// nginx's limit on the lookups that rewrites cause.
const MAX_LOOKUPS: usize = 10;

/// What a rule's snippets make of one request.
#[derive(Clone, Debug, Default)]
pub(super) struct Selection {
    pub server: Option<Arc<Block>>,
    /// The blocks inside the server's, from the outermost.
    inner: Vec<Arc<Block>>,
    /// The normalised path for which the rule was found.
    pub path: String,
    /// The groups of the last expression that matched.
    pub groups: Option<Groups>,
    /// The status of a `return`, with its location or body.
    pub returned: Option<(StatusCode, Vec<u8>)>,
    /// Whether a `location` has the request. It has no backend.
    pub has_location: bool,
    /// Whether a `break` ended all rewriting.
    pub is_final: bool,
}

impl Selection {
    /// The blocks that apply, from the outermost.
    pub(super) fn blocks(&self) -> impl DoubleEndedIterator<Item = &Block> {
        self.server.as_deref().into_iter().chain(self.inner())
    }

    pub(super) fn inner(&self) -> impl DoubleEndedIterator<Item = &Block> {
        self.inner.iter().map(|block| &**block)
    }

    /// The verdict of `allow` and `deny`. The innermost block that has any replaces the others.
    pub(super) fn allows(&self, address: IpAddr) -> Option<bool> {
        verdict(&self.blocks().rfind(|block| !block.addresses.is_empty())?.addresses, address)
    }

    /// The rules that `limit_except` has for the method, if any.
    pub(super) fn method_rules(&self, method: &Method) -> Option<&[AddressRule]> {
        self.inner().find_map(|block| limited(block, method)).filter(|rules| !rules.is_empty())
    }

    /// The response of a `return`, or of a rewrite that redirects.
    pub(super) fn response(
        &self,
        request: &Parts,
        is_relative: bool,
    ) -> Option<Result<Response<Content>, Failure>> {
        let (status, text) = self.returned.as_ref()?;
        if matches!(status.as_u16(), 301..=303 | 307 | 308) {
            let scheme = if is_https(&request.headers) { "https://" } else { "http://" };
            let host = request.headers.get(HOST).filter(|_| !is_relative && text.starts_with(b"/"));
            let location =
                host.map_or(text.clone(), |host| [scheme.as_bytes(), host.as_bytes(), text].concat());
            return Some(
                location.try_into().map(|to| redirect(*status, to)).map_err(|_| Failure::InvalidFilter),
            );
        }
        let has_body = request.method != Method::HEAD && !matches!(status.as_u16(), 204 | 304);
        let mut response =
            Response::new(Content::Text(if has_body { text.clone() } else { Vec::new() }.into()));
        *response.status_mut() = *status;
        let content_type = match request.uri.path().rsplit('.').next() {
            Some("txt") => Some(HeaderValue::from_static("text/plain")),
            Some("json") => Some(HeaderValue::from_static("application/json")),
            Some("xml") => Some(HeaderValue::from_static("text/xml")),
            Some("js") => Some(HeaderValue::from_static("application/javascript")),
            _ => self.blocks().rev().find_map(|block| block.content_type.clone()),
        };
        if !text.is_empty() {
            response
                .headers_mut()
                .insert(CONTENT_TYPE, content_type.unwrap_or(HeaderValue::from_static("text/html")));
        }
        Some(Ok(response))
    }
}

/// A request while its snippets rewrite it, which may give it another route.
pub(super) struct Rewriter<'a> {
    pub client: &'a Client,
    pub host: &'a str,
    pub address: IpAddr,
    /// The locations to follow, as nginx would. Without them, the routes are followed to a backend.
    pub locations: Option<&'a Locations>,
    pub route: &'a mut Route,
    pub request: &'a mut Parts,
}

/// The results of one block's steps.
#[derive(Default)]
struct Pass {
    is_rewritten: bool,
    /// The last `if` that held.
    condition: Option<Arc<Block>>,
}

impl Rewriter<'_> {
    /// Sets the route's [`Selection`], if it has snippets.
    pub(super) fn run(mut self) -> Result<(), Failure> {
        let Snippets { server, path, .. } = self.snippets();
        let server = self.locations.map_or(server, |locations| locations.server.clone());
        if server.is_none() && path.is_none() && self.locations.is_none() {
            return Ok(());
        }
        // `$req_id` must be the same wherever it is used.
        if let Ok(id) = format!("{:032x}", rand::random::<u128>()).try_into() {
            self.request.headers.entry("x-request-id").or_insert(id);
        }
        let mut selection = Selection { server: server.clone(), ..Selection::default() };
        let mut pass = Pass::default();
        if let Some(server) = &server {
            self.steps(server, &mut selection, &mut pass)?;
        }
        if selection.returned.is_none() {
            self.locate(&mut selection, pass.is_rewritten)?;
        }
        for block in selection.blocks() {
            let headers = render_headers(&block.input_headers, &self.variables(&selection))?;
            set_headers(&mut self.request.headers, headers);
        }
        self.route.snippets = Some(Box::new(selection));
        Ok(())
    }

    fn locate(&mut self, selection: &mut Selection, mut is_rewritten: bool) -> Result<(), Failure> {
        for _ in 0..=MAX_LOOKUPS {
            let choice = self
                .locations
                .and_then(|locations| locations.find(&Dialect::Nginx.decode(self.route.path(self.request))));
            match choice {
                Some(Choice::Snippet(location)) => self.enter(Some(location), selection),
                Some(Choice::Path(handler)) => {
                    let normal_path = self.route.normal_path.take();
                    let found = RouteMatch { handler, matched: 0, is_literal: false };
                    // The first backend is the main one, whatever a canary's weight.
                    *self.route = Route::of(found, self.request, |_| 0);
                    self.route.normal_path = normal_path;
                    self.enter(None, selection);
                }
                None => self.follow_routes(selection, is_rewritten)?,
            }

            let block = selection.inner.last().filter(|block| !self.skips_steps(block)).cloned();
            let Some(block) = block else { return Ok(()) };
            let mut pass = Pass::default();
            let is_ended = self.steps(&block, selection, &mut pass)?;

            is_rewritten = pass.is_rewritten && (is_ended || !self.annotation_ends_rewriting(selection));
            if !is_rewritten || selection.is_final || selection.returned.is_some() {
                selection.inner.extend(pass.condition);
                return Ok(());
            }
        }
        Err(Failure::InvalidFilter)
    }

    /// Enters the rule that the routes have for the path, or a location of its server that outranks it.
    fn follow_routes(&mut self, selection: &mut Selection, is_rewritten: bool) -> Result<(), Failure> {
        if is_rewritten {
            self.reroute()?;
        }

        // A rewrite can lead to the rule of a wider host, whose own steps have not run.
        let Snippets { server, prefix_length, exact_length, .. } = self.snippets();
        let restricts = |server: &Option<Arc<Block>>| server.as_ref().is_some_and(|block| block.restricts());
        if restricts(&server) && !restricts(&selection.server) {
            return Err(Failure::NoRoute);
        }

        let path = self.dialect().decode(self.route.path(self.request));
        let rival = if path.len() == exact_length { Rival::Exact } else { Rival::Prefix(prefix_length) };
        let location =
            server.as_ref().and_then(|server| SnippetLocation::find(server, &path, rival, self.dialect()));
        self.enter(location, selection);
        Ok(())
    }

    /// Selects the blocks of a server's location, or else those of the route's path.
    fn enter(&mut self, of_server: Option<SnippetLocation<'_>>, selection: &mut Selection) {
        let own = self.snippets().path;
        let mut found = of_server;
        selection.path = self.route.path(self.request).to_owned();
        selection.inner.clear();

        if found.is_some() {
            // The Ingress's annotations belong to its own paths.
            self.route.rule = Arc::new(Rule { source: self.route.rule.source.clone(), ..Rule::default() });
            self.route.policy = Some(Arc::default());
        } else if let Some(own) = &own {
            let path = self.dialect().decode(&selection.path);
            found = SnippetLocation::find(own, &path, Rival::Prefix(0), self.dialect());
            selection.inner.push(own.clone());
        }

        (selection.has_location, selection.is_final) = (found.is_some(), false);
        if let Some(location) = found {
            selection.inner.push(location.block.clone());
            selection.groups = location.groups;
        }
    }

    /// Whether nginx runs none of a location's steps, as under `limit_except`, and for a CORS preflight.
    fn skips_steps(&self, block: &Block) -> bool {
        let method = &self.request.method;
        let cors = self.route.policy.as_ref().and_then(|policy| policy.cors.as_ref());
        let is_preflight = || cors.is_some_and(|cors| cors.evaluate(self.request, &mut Vec::new()));
        self.dialect() == Dialect::Nginx && (limited(block, method).is_some() || is_preflight())
    }

    /// Whether a redirect or `rewrite-target`, which ingress-nginx writes after the snippet, prevents another lookup.
    fn annotation_ends_rewriting(&self, selection: &Selection) -> bool {
        let applies = self.dialect() == Dialect::Nginx && !selection.has_location;
        let Some(policy) = self.route.policy.as_ref().filter(|_| applies) else { return false };

        let path = Dialect::Nginx.decode(self.route.path(self.request));
        let matches = |pattern| Dialect::Nginx.groups(pattern, &path).is_some();
        policy.direct_response.is_some() || policy.snippets.rewritten_paths.as_ref().is_some_and(matches)
    }

    fn dialect(&self) -> Dialect {
        if self.locations.is_some() { Dialect::Nginx } else { Dialect::Routes }
    }

    /// Returns whether a step ended the block.
    fn steps(&mut self, block: &Block, selection: &mut Selection, pass: &mut Pass) -> Result<bool, Failure> {
        let dialect = self.dialect();
        for step in &block.steps {
            let mut variables = self.variables(selection);
            match step {
                Step::Return(status, text) => {
                    selection.returned =
                        Some((*status, text.as_ref().map_or(Vec::new(), |text| variables.render(text))));
                    return Ok(true);
                }
                Step::If(condition, inner) if holds(condition, &mut variables, dialect) => {
                    selection.groups = Some(variables.groups);
                    pass.condition = Some(inner.clone());
                    if self.steps(inner, selection, pass)? {
                        return Ok(true);
                    }
                }
                Step::If(..) => {}
                Step::Rewrite(pattern, target, flag) => {
                    let Some(groups) = dialect.path_groups(pattern, &dialect.decode(variables.path)) else {
                        continue;
                    };
                    variables.groups = groups;
                    let target = variables.render(target);
                    selection.groups = Some(variables.groups);
                    if let Flag::Redirect(status) = flag {
                        selection.returned = Some((*status, with_query(&target, self.request.uri.query())));
                        return Ok(true);
                    }
                    self.request.extensions.get_or_insert(OriginalUri(self.request.uri.clone()));
                    self.request.uri = rewritten(&target, self.request.uri.query())?;
                    // No location of nginx matches a path without its leading slash.
                    if dialect == Dialect::Nginx && *flag != Flag::Break && !target.starts_with(b"/") {
                        return Err(Failure::NoRoute);
                    }
                    self.route.normal_path = None;
                    (pass.is_rewritten, selection.is_final) = (true, *flag == Flag::Break);
                    if *flag != Flag::Continue {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    fn reroute(&mut self) -> Result<(), Failure> {
        let routes = &self.client.listener.load().routes;
        let route = Route::find(routes, self.host, self.request, |total| rand::random_range(0..total))?;
        // Another namespace's authentication service would be shown a target that this namespace chose.
        if route.rule.source.namespace != self.route.rule.source.namespace {
            return Err(Failure::NoRoute);
        }
        *self.route = route;
        Ok(())
    }

    fn snippets(&self) -> Snippets {
        self.route.policy.as_ref().map(|policy| policy.snippets.clone()).unwrap_or_default()
    }

    fn variables(&self, selection: &Selection) -> Variables<'_> {
        let Self { client, host, address, .. } = *self;
        let variables =
            RequestContext { client, route: self.route, host, address, hops: 0 }.variables(self.request);
        Variables { groups: selection.groups.clone().unwrap_or(variables.groups), ..variables }
    }
}

/// The status of the first `return` that applies. Rewrites are left out.
pub(super) fn returned_status(block: &Block, variables: &mut Variables<'_>) -> Option<StatusCode> {
    block.steps.iter().find_map(|step| match step {
        Step::Return(status, _) => Some(*status),
        Step::If(condition, inner) if holds(condition, variables, Dialect::Nginx) => {
            returned_status(inner, variables)
        }
        Step::If(..) | Step::Rewrite(..) => None,
    })
}

/// The rules of the block's `limit_except`, unless it excepts the method.
fn limited<'a>(block: &'a Block, method: &Method) -> Option<&'a [AddressRule]> {
    let (methods, rules) = block.limit_except.as_ref()?;
    (!methods.contains(method)).then_some(rules.as_slice())
}

/// Tests a condition. An expression that matches replaces the groups.
fn holds(condition: &Condition<Pattern>, variables: &mut Variables<'_>, dialect: Dialect) -> bool {
    let is_path = matches!(condition.subject.parts(), [Part::Path]);
    let value = if is_path { dialect.decode(variables.path) } else { variables.render(&condition.subject) };
    let is_met = match &condition.test {
        Test::IsSet => !matches!(&*value, b"" | b"0"),
        Test::Equals(expected) => value == variables.render(expected),
        Test::Matches(pattern) => {
            let groups =
                if is_path { dialect.path_groups(pattern, &value) } else { dialect.groups(pattern, &value) };
            groups.map(|groups| variables.groups = groups).is_some()
        }
    };
    is_met != condition.is_negated
}

/// Whether the first rule that covers the address allows it.
pub(super) fn verdict(rules: &[AddressRule], address: IpAddr) -> Option<bool> {
    rules
        .iter()
        .find(|rule| rule.network.is_none_or(|network| network.contains(&address)))
        .map(|rule| rule.allows)
}
