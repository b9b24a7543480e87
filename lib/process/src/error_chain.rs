//! Renders an error with its sources.

use std::error::Error;

/// Joins the messages of `error` and its sources with ": ". A source that repeats the previous message is left out.
pub fn error_chain(error: &dyn Error) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    let mut messages: Vec<_> = chain.map(ToString::to_string).collect();
    messages.dedup();
    messages.join(": ")
}
