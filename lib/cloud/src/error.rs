//! A failed call to a provider.

/// The result of a call to a provider.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed call proves nothing about a machine, and a failed change may still take effect.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The provider rejected the call or could not be reached.
    #[error("{0}")]
    Failed(String),
    /// The provider's response violates the protocol.
    #[error("invalid response from the cloud provider: {0}")]
    Protocol(String),
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        let mut text = status.message().to_owned();
        // "transport error" alone does not tell a closed port from a wrong certificate.
        let causes = std::iter::successors(std::error::Error::source(&status), |cause| cause.source());
        if let Some(cause) = causes.last().map(ToString::to_string).filter(|cause| !text.contains(cause)) {
            text = format!("{text}: {cause}");
        }
        Self::Failed(if text.is_empty() { status.code().to_string() } else { text })
    }
}

impl From<Error> for tonic::Status {
    fn from(error: Error) -> Self {
        Self::unknown(error.to_string())
    }
}
