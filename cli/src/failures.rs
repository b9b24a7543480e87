//! Error aggregation, exit codes and error output (kubectl's `CheckErr`).

use std::collections::HashSet;

use anyhow::{Error, Result};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;

/// The errors of a command that continues with other objects (upstream's `utilerrors.Aggregate`).
#[derive(Debug, Default, thiserror::Error)]
#[error("{} objects failed", .0.len())]
pub(crate) struct Failures(pub(crate) Vec<Error>);

impl Failures {
    /// Returns the value, or records the error and returns `None`.
    pub(crate) fn record<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.0.push(error)).ok()
    }

    /// Drops the NotFound errors.
    pub(crate) fn ignore_not_found(&mut self) {
        self.0.retain(|error| !is_not_found(error));
    }

    /// Whether no error has been recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns success, the only error, or the aggregate of several.
    pub(crate) fn into_result(mut self) -> Result<()> {
        match self.0.len() {
            0 => Ok(()),
            1 => Err(self.0.remove(0)),
            _ => Err(self.into()),
        }
    }
}

/// Whether the error is the API server's NotFound.
pub(crate) fn is_not_found(error: &Error) -> bool {
    error.downcast_ref::<client::Error>().is_some_and(client::Error::is_not_found)
}

/// The HTTP status code, if the error is the API server's.
pub(crate) fn status_code(error: &Error) -> Option<u16> {
    error.downcast_ref().and_then(client::Error::code)
}

/// The non-zero exit code of a command that ran in a container.
#[derive(Debug, thiserror::Error)]
#[error("command terminated with exit code {0}")]
pub(crate) struct ExitCodeError(pub(crate) u8);

/// An error that is printed as it is, or not at all if the text is empty.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct VerbatimError {
    pub(crate) text: String,
    pub(crate) code: u8,
}

/// Creates a usage error that points to the help of a command, such as `create job`.
pub(crate) fn usage_error(verb: &str, message: &str) -> Error {
    anyhow::anyhow!("{message}\nSee 'wlctl {verb} -h' for help and examples")
}

/// The exit code of a failed command.
pub(crate) fn exit_code(error: &Error) -> u8 {
    let verbatim = error.downcast_ref::<VerbatimError>().map(|verbatim| verbatim.code);
    verbatim.or(error.downcast_ref::<ExitCodeError>().map(|exit| exit.0)).unwrap_or(1)
}

/// The message of a failed command, in kubectl's form.
pub(crate) fn format_error(error: &Error, server: &str) -> String {
    if let Some(Failures(all)) = error.downcast_ref() {
        let line = |item: &Error| format_request_error(item, server).unwrap_or_else(|| format!("{item:#}"));
        return all.iter().map(line).collect::<Vec<_>>().join("\n");
    }
    match error.downcast_ref() {
        Some(rejection @ client::Error::Api(status)) if rejection.reason() == "Invalid" => {
            format_invalid(status)
        }
        _ if error.is::<ExitCodeError>() || error.is::<VerbatimError>() => error.to_string(),
        _ => format_request_error(error, server).unwrap_or_else(|| format!("error: {error:#}")),
    }
}

fn format_request_error(error: &Error, server: &str) -> Option<String> {
    let failure = error.downcast_ref::<client::Error>()?;
    Some(match (failure, failure.reason()) {
        (client::Error::Api(_), "") => format!("Error from server: {error:#}"),
        (client::Error::Api(_), "Unauthorized") => {
            format!("error: You must be logged in to the server ({failure})")
        }
        (client::Error::Api(_), reason) => format!("Error from server ({reason}): {error:#}"),
        _ if failure.is_connection_refused() => {
            let address = server.split_once("://").map_or(server, |(_, rest)| rest);
            let host = address.split('/').next().unwrap_or_default();
            format!(
                "The connection to the server {host} was refused - did you specify the right host or port?"
            )
        }
        (client::Error::Unreachable(why), _) => format!("Unable to connect to the server: {why}"),
        _ => return None,
    })
}

/// Formats an `Invalid` status, with a line for each field error.
fn format_invalid(status: &Status) -> String {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let details = status.details.clone().unwrap_or_default();
    let mut seen = HashSet::new();
    let causes = details.causes.iter().flatten();
    let causes = causes.map(|cause| format!("{}: {}", text(&cause.field), text(&cause.message)));
    let causes: Vec<_> = causes.filter(|line| seen.insert(line.clone())).collect();
    let head = match (text(&details.kind), text(&details.name)) {
        (kind, name) if !kind.is_empty() || !name.is_empty() => format!("The {kind} {name:?} is invalid"),
        _ if causes.is_empty() => format!("The request is invalid: {}", text(&status.message)),
        _ => "The request is invalid".to_owned(),
    };
    match causes.as_slice() {
        [] => head,
        [only] => format!("{head}: {only}"),
        _ => format!("{head}: \n* {}", causes.join("\n* ")),
    }
}
