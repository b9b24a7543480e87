//! Keeps a sync going after a step that a quota, a webhook or a policy may reject for good. Upstream:
//! `utilerrors.NewAggregate`.
//!
//! A sync uses a bare `?` only on a step that all later ones depend on. A step that withdraws a deletion goes first.

use client::{Error, Next};

/// The maximum number of errors that one sync reports.
const MAX_ERRORS: usize = 4;

/// The errors of a sync's independent steps.
#[derive(Default)]
#[must_use]
pub(crate) struct Steps {
    errors: Vec<Error>,
}

impl Steps {
    /// Returns a step's value, or `None` after keeping its error. Only a [transient](is_transient) error is returned,
    /// and should end the sync.
    pub(crate) fn record<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_transient(&error) => Err(error),
            Err(error) => {
                if self.errors.len() < MAX_ERRORS {
                    self.errors.push(error);
                }
                Ok(None)
            }
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Fails with the errors that were kept, if any.
    pub(crate) fn finish(mut self) -> Result<(), Error> {
        if self.errors.len() <= 1 {
            return self.errors.pop().map_or(Ok(()), Err);
        }

        let messages: Vec<_> = self.errors.iter().map(Error::to_string).collect();
        Err(Error::Config(messages.join("; ")))
    }

    /// Ends a sync that has a timer, which the back-off of a failed step must not delay.
    pub(crate) fn finish_with(self, next: Next) -> Result<Next, SyncError> {
        self.finish().map(|()| next).map_err(|error| SyncError { error, next })
    }
}

/// Whether the error is not about the step itself: the plan is stale, or the server is unreachable or overloaded.
pub(crate) fn is_transient(error: &Error) -> bool {
    error.is_conflict() || error.is_outcome_unknown() || error.code() == Some(429)
}

/// A failed sync. It is retried after its back-off or at `next`, whichever comes first.
pub(crate) struct SyncError {
    pub(crate) error: Error,
    pub(crate) next: Next,
}

impl From<Error> for SyncError {
    fn from(error: Error) -> Self {
        Self { error, next: Next::Wait }
    }
}
