//! What goes through the log: commands with the IDs by which their senders wait for them.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use proto::etcd::request_op::Request;
use proto::etcd::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    Member, PutRequest, TxnRequest,
};
use thiserror::Error;

/// What is carried out by every member. The numbers stand in the log: they never change their meaning.
macro_rules! commands {
    ($($(#[$doc:meta])* $number:literal $name:ident($message:ty),)*) => {
        /// A change of the replicated state.
        #[derive(Clone, Debug, PartialEq)]
        pub(crate) enum Command {
            $($(#[$doc])* $name($message),)*
        }

        impl Command {
            /// The command as it stands in the log.
            pub(crate) fn encode(&self) -> Bytes {
                match self {
                    $(Self::$name(message) => encode($number, message),)*
                }
            }

            fn decode(number: u8, message: Bytes) -> Result<Self, UnknownCommand> {
                let decoded = match number {
                    $($number => <$message>::decode(message).map(Self::$name),)*
                    other => return Err(UnknownCommand(format!("kind {other}"))),
                };
                decoded.map_err(|error| UnknownCommand(error.to_string()))
            }
        }
    };
}

commands! {
    1 Put(PutRequest),
    2 DeleteRange(DeleteRangeRequest),
    3 Txn(TxnRequest),
    4 Compact(CompactionRequest),
    5 LeaseGrant(LeaseGrantRequest),
    6 LeaseRevoke(LeaseRevokeRequest),
    7 Alarm(AlarmRequest),
    /// A member tells its name and client URLs.
    8 Publish(Member),
    9 Expire(Expiry),
    /// A user has shown the password and is known by a token from now on.
    10 Login(Login),
    11 AuthEnable(AuthEnableRequest),
    12 AuthDisable(AuthDisableRequest),
    13 UserAdd(AuthUserAddRequest),
    14 UserDelete(AuthUserDeleteRequest),
    15 UserChangePassword(AuthUserChangePasswordRequest),
    16 UserGrantRole(AuthUserGrantRoleRequest),
    17 UserRevokeRole(AuthUserRevokeRoleRequest),
    18 RoleAdd(AuthRoleAddRequest),
    19 RoleDelete(AuthRoleDeleteRequest),
    20 RoleGrantPermission(AuthRoleGrantPermissionRequest),
    21 RoleRevokePermission(AuthRoleRevokePermissionRequest),
}

/// The number of a command that somebody known gives: [`Signed`] is around it.
const SIGNED: u8 = 0;

/// A command with its caller.
#[derive(Clone, PartialEq, Message)]
struct Signed {
    #[prost(message, required, tag = "1")]
    caller: Caller,
    #[prost(bytes = "bytes", tag = "2")]
    command: Bytes,
}

/// A lease is past its time, by the clock of the member that led in this term. Should another lead by the
/// time this is carried out, its clock counts.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Expiry {
    #[prost(int64, tag = "1")]
    pub(crate) lease: i64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
}

/// See [`Command::Login`].
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Login {
    #[prost(string, tag = "1")]
    pub(crate) user: String,
    #[prost(string, tag = "2")]
    pub(crate) token: String,
}

/// An entry of the log that this version does not understand.
#[derive(Debug, Error)]
#[error("a log entry is from a newer version or damaged: {0}")]
pub(crate) struct UnknownCommand(String);

/// Kind of command, length of its message.
const HEADER: usize = 1 + 4;

impl Command {
    /// The command as it stands in the log, with the caller if that is somebody.
    pub(crate) fn encode_for(&self, caller: &Caller) -> Bytes {
        match caller.name.is_empty() {
            true => self.encode(),
            false => encode(SIGNED, &Signed { caller: caller.clone(), command: self.encode() }),
        }
    }

    /// Whether it is about keys or leases. Such commands are refused while a member is said to be corrupt.
    pub(crate) fn touches_keys(&self) -> bool {
        use Command::{Compact, DeleteRange, Expire, LeaseGrant, LeaseRevoke, Put, Txn};
        matches!(
            self,
            Put(_) | DeleteRange(_) | Txn(_) | Compact(_) | LeaseGrant(_) | LeaseRevoke(_) | Expire(_)
        )
    }

    /// Whether it may leave more to be kept. Such commands are refused while there is no space.
    pub(crate) fn grows(&self) -> bool {
        match self {
            Self::Put(_) | Self::LeaseGrant(_) => true,
            Self::Txn(request) => puts(request),
            _ => false,
        }
    }
}

fn puts(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(txn)) => puts(txn),
        _ => false,
    })
}

fn encode(kind: u8, message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(HEADER + length);
    bytes.put_u8(kind);
    bytes.put_u32_le(length as u32);
    // The buffer has room.
    let _ = message.encode(&mut bytes);
    bytes.freeze()
}

/// Many commands in one entry of the log, so that they share its cost.
#[derive(Debug, Default)]
pub(crate) struct Batch(BytesMut);

impl Batch {
    /// Adds an encoded command. Whoever waits for it knows it by `id`.
    pub(crate) fn push(&mut self, id: u64, command: &[u8]) {
        self.0.reserve(8 + command.len());
        self.0.put_u64_le(id);
        self.0.put_slice(command);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn finish(self) -> Bytes {
        self.0.freeze()
    }
}

/// A command as it comes out of the log.
#[derive(Debug)]
pub(crate) struct Proposal {
    /// Whoever waits for it knows it by this.
    pub(crate) id: u64,
    /// Nobody, unless the command was signed.
    pub(crate) caller: Caller,
    pub(crate) command: Command,
}

/// The commands of an entry, in order. Their values are slices of it.
pub(crate) fn commands(mut entry: Bytes) -> impl Iterator<Item = Result<Proposal, UnknownCommand>> {
    std::iter::from_fn(move || {
        if entry.is_empty() {
            return None;
        }
        let next = next(&mut entry);
        if next.is_err() {
            entry.clear();
        }
        Some(next)
    })
}

fn next(entry: &mut Bytes) -> Result<Proposal, UnknownCommand> {
    let id = entry.try_get_u64_le().map_err(|_| cut_short())?;
    let (number, message) = message(entry)?;
    if number != SIGNED {
        return Ok(Proposal { id, caller: Caller::default(), command: Command::decode(number, message)? });
    }
    let mut signed = Signed::decode(message).map_err(|error| UnknownCommand(error.to_string()))?;
    let (number, message) = self::message(&mut signed.command)?;
    Ok(Proposal { id, caller: signed.caller, command: Command::decode(number, message)? })
}

fn message(bytes: &mut Bytes) -> Result<(u8, Bytes), UnknownCommand> {
    if bytes.len() < HEADER {
        return Err(cut_short());
    }
    let (number, length) = (bytes.get_u8(), bytes.get_u32_le() as usize);
    if bytes.len() < length {
        return Err(cut_short());
    }
    Ok((number, bytes.split_to(length)))
}

fn cut_short() -> UnknownCommand {
    UnknownCommand("cut short".to_owned())
}

/// Who asks, as found out by the member that was asked, at this revision of the rules. Nobody has no name.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Caller {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) revision: u64,
}
