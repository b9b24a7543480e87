//! The one place where failures become etcd's codes and texts. Clients compare the texts.

use tonic::{Code, Status};

use crate::input::Refused;
use crate::state::Refusal;
use crate::{auth, mvcc};

impl From<mvcc::Error> for Status {
    fn from(error: mvcc::Error) -> Self {
        use mvcc::Error;
        match error {
            Error::Compacted => Self::out_of_range("etcdserver: mvcc: required revision has been compacted"),
            Error::FutureRevision => {
                Self::out_of_range("etcdserver: mvcc: required revision is a future revision")
            }
            Error::KeyNotFound => Self::invalid_argument("etcdserver: key not found"),
            Error::LeaseNotFound => Self::not_found("etcdserver: requested lease not found"),
            Error::LeaseExists => Self::failed_precondition("etcdserver: lease already exists"),
            Error::NoSpace => Self::resource_exhausted("etcdserver: mvcc: database space exceeded"),
            Error::Corrupt => Self::data_loss("etcdserver: corrupt cluster"),
            Error::LeaseTtlTooLarge => Self::out_of_range("etcdserver: too large lease TTL"),
        }
    }
}

impl From<auth::Error> for Status {
    fn from(error: auth::Error) -> Self {
        use auth::Error;
        let code = match error {
            Error::UserEmpty
            | Error::RoleEmpty
            | Error::Failed
            | Error::PermissionNotGiven
            | Error::InvalidManagement
            | Error::OldRevision => Code::InvalidArgument,
            Error::Denied => Code::PermissionDenied,
            Error::InvalidToken => Code::Unauthenticated,
            // etcd has no code for these.
            Error::NoPasswordUser | Error::VerifyOnly => return Self::unknown(error.to_string()),
            _ => Code::FailedPrecondition,
        };
        Self::new(code, format!("etcdserver: {error}"))
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Mvcc(error) => error.into(),
            Refusal::Auth(error) => error.into(),
        }
    }
}

impl From<Refused> for Status {
    fn from(refused: Refused) -> Self {
        let code = match refused {
            Refused::LearnerBehind | Refused::LastVoter => Code::FailedPrecondition,
            _ => Code::Unavailable,
        };
        Self::new(code, format!("etcdserver: {refused}"))
    }
}

/// Failures that only requests have.
pub(super) fn invalid(text: &str) -> Status {
    Status::invalid_argument(format!("etcdserver: {text}"))
}

/// Failures that come from the state of the cluster.
pub(super) fn precondition(text: &str) -> Status {
    Status::failed_precondition(format!("etcdserver: {text}"))
}

/// There is nobody to ask at the moment.
pub(super) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}
