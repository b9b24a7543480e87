//! `wlctl wait`.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::jsonpath::{Template, plain};
use clap::Args;
use client::Error;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::failures::{Failures, is_not_found};
use crate::lookup::Lookup;
use crate::output::PrintArgs;
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::time::duration;

#[derive(Args, Debug)]
pub(crate) struct WaitArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Select all objects of the given type in the namespace.
    #[arg(long)]
    all: bool,
    /// Condition to wait for: delete, create, condition=NAME[=VALUE] or jsonpath='{PATH}'[=VALUE]. May be repeated.
    #[arg(long = "for", value_name = "WHAT", required = true)]
    conditions: Vec<String>,
    /// How long to wait; 0 checks once, and a negative duration means a week.
    #[arg(long, default_value = "30s", value_parser = timeout, allow_hyphen_values = true)]
    timeout: Duration,
    #[command(flatten)]
    print: PrintArgs,
}

/// The duration of a negative `--timeout`.
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

fn timeout(text: &str) -> Result<Duration, String> {
    text.strip_prefix('-').map_or_else(|| duration(text), |rest| duration(rest).map(|_| WEEK))
}

enum WaitCondition {
    Delete,
    Create,
    Condition(String, String),
    Path(Template, Option<String>),
}

impl WaitCondition {
    fn parse(text: &str) -> Result<Self> {
        match text.split_once('=') {
            None if text.eq_ignore_ascii_case("delete") => Ok(Self::Delete),
            None if text.eq_ignore_ascii_case("create") => Ok(Self::Create),
            Some(("condition", condition)) => {
                let (name, value) = condition.split_once('=').unwrap_or((condition, "True"));
                Ok(Self::Condition(name.to_lowercase(), value.to_lowercase()))
            }
            Some(("jsonpath", rest)) => {
                let (path, value) = split_path(rest);
                let value = value.map(|value| value.trim_matches(['\'', '"']));
                Ok(Self::Path(Template::parse(path)?, value.map(str::to_owned)))
            }
            _ => bail!("unrecognized condition: \"{text}\""),
        }
    }

    fn is_met(&self, object: Option<&Value>) -> bool {
        match (self, object) {
            (Self::Delete, object) => object.is_none(),
            (Self::Create, object) => object.is_some(),
            (_, None) => false,
            (Self::Condition(name, value), Some(object)) => {
                let conditions = object.items("status.conditions").iter();
                let generation = object.number("metadata.generation");
                conditions.into_iter().any(|condition| {
                    // A condition that was observed for an older generation is stale.
                    let observed = condition["observedGeneration"].as_i64();
                    let observed = observed.or(object["status"]["observedGeneration"].as_i64());
                    plain(&condition["type"]).to_lowercase() == *name
                        && plain(&condition["status"]).to_lowercase() == *value
                        && observed.is_none_or(|observed| observed >= generation)
                })
            }
            (Self::Path(path, value), Some(object)) => {
                let found = path.values(object).unwrap_or_default();
                found.iter().any(|found| value.as_ref().is_none_or(|value| plain(found) == *value))
            }
        }
    }
}

/// Splits `PATH[=VALUE]` at the first `=` outside braces, brackets and quotes.
fn split_path(text: &str) -> (&str, Option<&str>) {
    let (mut depth, mut quote, mut characters) = (0, None, text.char_indices());
    while let Some((at, character)) = characters.next() {
        match (character, quote) {
            ('\\', _) => drop(characters.next()),
            ('"' | '\'', None) => quote = Some(character),
            (_, Some(open)) if open == character => quote = None,
            ('{' | '[', None) => depth += 1,
            ('}' | ']', None) => depth -= 1,
            ('=', None) if depth == 0 => return (&text[..at], Some(&text[at + 1..])),
            _ => {}
        }
    }
    (text, None)
}

impl WaitArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        self.selection.ensure_specific(self.all)?;
        self.print.format()?;
        let conditions =
            self.conditions.iter().map(|text| WaitCondition::parse(text)).collect::<Result<Vec<_>>>()?;
        let started = Instant::now();
        let mut failures = Failures::default();
        // Resolved once, since standard input or a pipe cannot be read again.
        let queries = self.selection.wanted(session, &mut failures).await?;
        let input_failures = failures.0.len();
        let found = loop {
            failures.0.truncate(input_failures);
            let found = self.selection.fetch(session, &queries, &mut failures).await?;
            let is_missing = found.is_empty() || failures.0.iter().any(is_not_found);
            if !is_missing
                || queries.is_empty()
                || !conditions.iter().any(|condition| matches!(condition, WaitCondition::Create))
            {
                break found;
            }
            ensure!(started.elapsed() < self.timeout, "timed out waiting for the condition");
            sleep(Duration::from_millis(200)).await;
        };
        if conditions.iter().any(|condition| matches!(condition, WaitCondition::Delete)) {
            failures.ignore_not_found();
        } else {
            ensure!(!found.is_empty() || !failures.is_empty(), "no matching resources found");
        }
        for mut item in found {
            for condition in &conditions {
                if failures.record(self.wait_for(session, condition, &mut item, started).await).is_none() {
                    break;
                }
                self.print.report(&item, "condition met")?;
            }
        }
        failures.into_result()
    }

    async fn wait_for(
        &self,
        session: &Session,
        condition: &WaitCondition,
        info: &mut ResourceInfo,
        started: Instant,
    ) -> Result<()> {
        let mut object = Some(info.object.clone());
        while !condition.is_met(object.as_ref()) {
            if started.elapsed() > self.timeout {
                bail!("timed out waiting for the condition on {}/{}", info.kind.plural, info.name());
            }
            sleep(Duration::from_millis(100)).await;
            object = match session.client.get(&info.target()).await {
                Ok(json) => {
                    let now: Value =
                        serde_json::from_slice(&json).context("the server's response is not JSON")?;
                    let is_another = now["metadata"]["uid"] != info.object["metadata"]["uid"];
                    (!is_another || !matches!(condition, WaitCondition::Delete)).then_some(now)
                }
                Err(error) if error.is_not_found() => None,
                Err(Error::Unreachable(_)) => object,
                Err(error) => return Err(error.into()),
            };
        }
        if let Some(object) = object {
            info.object = object;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn conditions_are_parsed_and_evaluated() {
        let object =
            json!({"status": {"readyReplicas": 2, "conditions": [{"type": "Ready", "status": "True"}]}});
        for (condition, met) in [
            ("condition=Ready", true),
            ("condition=ready=false", false),
            ("condition=Available", false),
            ("jsonpath={.status.readyReplicas}=2", true),
            ("jsonpath={.status.readyReplicas}=3", false),
            ("jsonpath={.status.readyReplicas}", true),
            ("jsonpath={.status.conditions[?(@.type==\"Ready\")].status}=True", true),
            ("jsonpath=status.conditions[?(@.type==\"Ready\")].status=True", true),
            ("jsonpath=.status.conditions[?(@.type!='a]=')].status", true),
            ("jsonpath={.status.readyReplicas}={2}", false),
            ("delete", false),
            ("create", true),
        ] {
            assert_eq!(WaitCondition::parse(condition).unwrap().is_met(Some(&object)), met, "{condition}");
        }
        assert!(WaitCondition::parse("nonsense").is_err());
        let mut changed = object;
        changed["metadata"] = json!({"generation": 2});
        changed["status"]["observedGeneration"] = json!(1);
        assert!(
            !WaitCondition::parse("condition=Ready").unwrap().is_met(Some(&changed)),
            "the status is an old one"
        );
    }
}
