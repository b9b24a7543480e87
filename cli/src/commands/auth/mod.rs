//! `wlctl auth`: `can-i`, `whoami` and `reconcile`.

mod reconcile;
pub(super) mod rules;

use anyhow::{Result, bail, ensure};
use api::jsonpath::plain;
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

use self::rules::{Rule, bracketed};
use crate::failures::VerbatimError;
use crate::kubeconfig::fields;
use crate::lookup::Lookup;
use crate::output::columns::Columns;
use crate::output::{OutputFormat, PrintArgs, render_value, show, show_raw};
use crate::session::Session;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1";
const RESOURCE_VERBS: &str = "get list watch create update patch delete deletecollection use bind impersonate approve sign escalate attest *";
const URL_VERBS: &str = "get put post head options delete patch *";
/// Resources that appear in RBAC rules although the server does not serve them.
const UNSERVED: [&str; 4] = ["users", "groups", "signers", "userextras"];

#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Check whether you are authorized for an action; the exit code is 1 if not.
    CanI(CanIArgs),
    /// Show the user and groups that the API server authenticates you as.
    Whoami(PrintArgs),
    /// Add the rules and subjects of RBAC manifests to the cluster's roles and bindings.
    Reconcile(reconcile::ReconcileArgs),
}

#[derive(Args, Debug)]
pub(crate) struct CanIArgs {
    /// The verb, followed by TYPE, TYPE/NAME or a non-resource URL.
    #[arg(value_name = "VERB TYPE")]
    words: Vec<String>,
    /// Check the action in all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Subresource to check, such as log or scale.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    subresource: String,
    /// Print nothing; only set the exit code.
    #[arg(short, long)]
    quiet: bool,
    /// List all your permissions in the namespace.
    #[arg(long)]
    list: bool,
    /// With --list, omit the header row.
    #[arg(long)]
    no_headers: bool,
}

impl AuthCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::CanI(args) if args.list => args.list(session).await,
            Self::CanI(args) => args.check(session).await,
            Self::Whoami(print) => whoami(session, &print.format()?).await,
            Self::Reconcile(args) => args.run(session).await,
        }
    }
}

impl CanIArgs {
    async fn check(&self, session: &Session) -> Result<()> {
        let [verb, what] = self.words.as_slice() else {
            bail!(
                "you must specify two arguments: verb resource or verb resource/resourceName.\nSee 'wlctl auth can-i -h' for help and examples."
            );
        };
        ensure!(!self.no_headers, "--no-headers cannot be set without --list specified");
        let (spec, verbs) = if what.starts_with('/') {
            ensure!(self.subresource.is_empty(), "--subresource can not be used with NonResourceURL");
            (json!({"nonResourceAttributes": {"verb": verb, "path": what}}), URL_VERBS)
        } else {
            (json!({"resourceAttributes": self.attributes(session, verb, what).await?}), RESOURCE_VERBS)
        };
        if !verbs.split(' ').any(|known| known == verb) {
            eprintln!("Warning: verb '{verb}' is not a known verb\n");
        }
        let review =
            json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec});
        let status = &session.post(&format!("{REVIEWS}/selfsubjectaccessreviews"), &review).await?["status"];
        let is_allowed = status["allowed"] == true;
        let reasons = ["reason", "evaluationError"].map(|key| plain(&status[key]));
        let reasons: String =
            reasons.iter().filter(|text| !text.is_empty()).map(|text| format!(" - {text}")).collect();
        if !self.quiet {
            show(if is_allowed { "yes\n".to_owned() } else { format!("no{reasons}\n") })?;
        }
        ensure!(is_allowed, VerbatimError { text: String::new(), code: 1 });
        Ok(())
    }

    async fn attributes(&self, session: &Session, verb: &str, what: &str) -> Result<Value> {
        let (word, name) = what.split_once('/').unwrap_or((what, ""));
        let namespace = if self.all_namespaces { "" } else { &session.namespace };
        let in_group =
            |group: &str| if group.is_empty() { String::new() } else { format!(" in group '{group}'") };
        let found =
            session.kinds().await?.resolve(&word.to_lowercase()).ok().filter(|found| found.len() == 1);
        let (resource, group) = if let Some([kind]) = found.as_deref() {
            if !kind.is_namespaced && !self.all_namespaces {
                eprintln!(
                    "Warning: resource '{}' is not namespace scoped{}\n",
                    kind.plural,
                    in_group(&kind.group)
                );
            }
            (kind.plural.as_str(), kind.group.as_str())
        } else {
            let (resource, group) = word.split_once('.').unwrap_or((word, ""));
            if word != "*" && !UNSERVED.contains(&resource) {
                eprintln!(
                    "Warning: the server doesn't have a resource type '{resource}'{}\n",
                    in_group(group)
                );
            }
            (resource, group)
        };
        Ok(
            json!({"namespace": namespace, "verb": verb, "group": group, "resource": resource, "subresource": self.subresource, "name": name}),
        )
    }

    async fn list(&self, session: &Session) -> Result<()> {
        ensure!(self.words.is_empty(), "list option must be specified with no arguments");
        ensure!(
            !self.quiet && !self.all_namespaces && self.subresource.is_empty(),
            "list option can't be specified with neither quiet, all-namespaces nor subresource options"
        );
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview", "spec": {"namespace": session.namespace}});
        let status = &session.post(&format!("{REVIEWS}/selfsubjectrulesreviews"), &review).await?["status"];
        if status["incomplete"] == true {
            eprintln!("Warning: the list may be incomplete: {}", plain(&status["evaluationError"]));
        }
        let all = status.items("resourceRules").iter().chain(status.items("nonResourceRules"));
        let rules = all.map(Rule::deserialize).collect::<Result<Vec<_>, _>>()?;
        let headings =
            ["Resources", "Non-Resource URLs", "Resource Names", "Verbs"].map(str::to_owned).to_vec();
        let mut lines = Vec::from_iter((!self.no_headers).then_some(headings));
        lines.extend(rules::compact(&rules).iter().map(Rule::row));
        show(Columns::default().render(&lines))
    }
}

async fn whoami(session: &Session, format: &OutputFormat) -> Result<()> {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let mut review = session.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &review).await?;
    if !matches!(format, OutputFormat::Table { .. }) {
        crate::output::drop_managed_fields(&mut review);
        return show_raw(render_value(format, &review)?);
    }
    let user = &review["status"]["userInfo"];
    let known = [("Username", "username"), ("UID", "uid"), ("Groups", "groups")]
        .map(|(label, key)| (label.to_owned(), &user[key]));
    let mut lines = vec![vec!["ATTRIBUTE".to_owned(), "VALUE".to_owned()]];
    for (label, value) in
        known.into_iter().chain(fields(&user["extra"]).map(|(key, value)| (format!("Extra: {key}"), value)))
    {
        let text = value
            .as_array()
            .map_or_else(|| plain(value), |all| bracketed(&all.iter().map(plain).collect::<Vec<_>>()));
        lines.extend((!text.is_empty()).then(|| vec![label, text]));
    }
    show(Columns::default().render(&lines))
}
