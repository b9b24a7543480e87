//! `wlctl why`.

mod survey;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use futures_util::{StreamExt, stream};
use serde_json::Value;

use crate::diagnosis::{Depth, Verdict, diagnose};
use crate::failures::{Failures, VerbatimError, is_not_found};
use crate::output::show_raw;
use crate::selection::{self, SelectionArgs};
use crate::session::Session;
use crate::terminal::{escape_json, has_color};

const CONCURRENT_DIAGNOSES: usize = 4;

#[derive(Args, Debug)]
#[command(
    after_help = "Without an argument, lists the objects that have a problem.\n\nExit code: 0 no known problem, 1 error, 2 broken, 3 not ready yet, 4 cannot tell."
)]
pub(crate) struct WhyArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Follow a request from this pod to the Service.
    #[arg(long, value_name = "[NAMESPACE/]POD")]
    from: Option<String>,
    /// Only read objects and logs: run no command in pods, and open no connection to them.
    #[arg(long)]
    no_probe: bool,
    /// Output format.
    #[arg(short, long, default_value = "text", value_name = "FORMAT")]
    output: Format,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Text,
    /// One document per object.
    Json,
}

impl WhyArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let mut failures = Failures::default();
        let is_survey = !self.selection.has_arguments() && self.selection.files().is_empty();
        let found = if is_survey {
            survey::find(session, &self.selection).await?
        } else {
            self.selection.find(session, &mut failures).await?
        };
        ensure!(!found.is_empty() || !failures.is_empty(), "no matching resources found");
        ensure!(
            self.from.is_none() || found.iter().all(|info| info.kind.kind == "Service"),
            "--from needs a Service, as in `wlctl why service/db --from web-0`"
        );
        let client = self.client(session).await?;
        let depth = if self.no_probe { Depth::Objects } else { Depth::Probes };
        let mut results = stream::iter(&found)
            .map(|info| diagnose(session, &info.kind, info.namespace(), info.name(), depth, client.as_ref()))
            .buffered(CONCURRENT_DIAGNOSES);
        let mut diagnoses = Vec::new();
        while let Some(result) = results.next().await {
            if is_survey && result.as_ref().is_err_and(is_not_found) {
                continue;
            }
            let Some(diagnosis) = failures.record(result) else { continue };
            let gap = if diagnoses.is_empty() { "" } else { "\n" };
            match self.output {
                Format::Text if !is_survey => {
                    show_raw(format!("{gap}{}", diagnosis.render(has_color(&std::io::stdout()))))?
                }
                Format::Json if !is_survey || diagnosis.verdict != Verdict::Healthy => {
                    show_raw(escape_json(&serde_json::to_string_pretty(&diagnosis)?) + "\n")?
                }
                _ => {}
            }
            diagnoses.push(diagnosis);
        }
        if is_survey && matches!(self.output, Format::Text) {
            show_raw(survey::render(session, &diagnoses, self.selection.all_namespaces))?;
        }
        failures.into_result()?;
        let codes = [(Verdict::Broken, 2), (Verdict::Unknown, 4), (Verdict::Progressing, 3)];
        match codes.into_iter().find(|(verdict, _)| diagnoses.iter().any(|one| one.verdict == *verdict)) {
            Some((_, code)) => Err(VerbatimError { text: String::new(), code }.into()),
            None => Ok(()),
        }
    }

    /// Reads the pod that `--from` names.
    async fn client(&self, session: &Session) -> Result<Option<Value>> {
        let Some(word) = &self.from else { return Ok(None) };
        let word = word.strip_prefix("pod/").unwrap_or(word);
        let (namespace, name) = word.split_once('/').unwrap_or((&session.namespace, word));
        let queries = selection::parse(&[format!("pod/{name}")], session.kinds().await?, namespace)?;
        let pod = queries[0].get(session, name).await;
        Ok(Some(
            pod.with_context(|| format!("--from: cannot read pod {name:?} in namespace {namespace:?}"))?
                .object,
        ))
    }
}
