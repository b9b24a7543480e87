//! Who may do what.

use bytes::Bytes;
use proto::etcd::request_op::Request;
use proto::etcd::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use proto::etcd_auth::{Permission, permission::Type};

use super::{Auth, Caller, Error, ROOT};
use crate::command::Command;
use crate::mvcc::Store;

/// A range that makes sense: one key, from a key to a greater one, or from a key on.
pub(super) fn is_valid(permission: &Permission) -> bool {
    let (key, end) = (&permission.key, &permission.range_end);
    !key.is_empty() && (end.is_empty() || key < end || end[..] == [0])
}

/// The first key after a range; None if it has no end.
fn end_of(key: &[u8], range_end: &[u8]) -> Option<Bytes> {
    match range_end {
        // The least key that is greater.
        [] => Some([key, &[0]].concat().into()),
        [0] => None,
        end => Some(Bytes::copy_from_slice(end)),
    }
}

impl Auth {
    /// Whether the caller may have a command carried out.
    pub(crate) fn permits(&self, caller: &Caller, command: &Command, kv: &Store) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        match command {
            Command::Put(request) => self.put(caller, request, kv),
            Command::DeleteRange(request) => self.delete_range(caller, request),
            Command::Txn(request) => self.txn(caller, request, kv),
            Command::LeaseRevoke(request) => self.lease(caller, request.id, kv),
            Command::AuthEnable(_)
            | Command::AuthDisable(_)
            | Command::UserAdd(_)
            | Command::UserDelete(_)
            | Command::UserChangePassword(_)
            | Command::UserGrantRole(_)
            | Command::UserRevokeRole(_)
            | Command::RoleAdd(_)
            | Command::RoleDelete(_)
            | Command::RoleGrantPermission(_)
            | Command::RoleRevokePermission(_) => self.admin(caller),
            _ => Ok(()),
        }
    }

    /// Whether the caller may manage the cluster.
    pub(crate) fn admin(&self, caller: &Caller) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        if caller.name.is_empty() {
            return Err(Error::UserEmpty);
        }
        let is_root = self.user(&caller.name)?.roles.iter().any(|role| role == ROOT);
        if is_root { Ok(()) } else { Err(Error::Denied) }
    }

    /// Whether the caller may read a range.
    pub(crate) fn read(&self, caller: &Caller, key: &[u8], range_end: &[u8]) -> Result<(), Error> {
        self.range(caller, key, range_end, Type::Read)
    }

    /// Whether the caller may read each of these keys, and is somebody.
    pub(crate) fn reads<'a>(
        &self,
        caller: &Caller,
        mut keys: impl Iterator<Item = &'a Bytes>,
    ) -> Result<(), Error> {
        if self.enabled && caller.name.is_empty() {
            return Err(Error::UserEmpty);
        }
        keys.try_for_each(|key| self.read(caller, key, &[]))
    }

    /// Whether the caller may add to a lease or end it: for that it must be able to write each of its keys.
    fn lease(&self, caller: &Caller, lease: i64, kv: &Store) -> Result<(), Error> {
        if self.admin(caller).is_ok() {
            return Ok(());
        }
        let keys = kv.lease(lease).into_iter().flat_map(|lease| &lease.keys);
        keys.into_iter().try_for_each(|key| self.range(caller, key, &[], Type::Write))
    }

    fn put(&self, caller: &Caller, request: &PutRequest, kv: &Store) -> Result<(), Error> {
        self.range(caller, &request.key, &[], Type::Write)?;
        self.lease(caller, request.lease, kv)?;
        if request.prev_kv { self.read(caller, &request.key, &[]) } else { Ok(()) }
    }

    fn delete_range(&self, caller: &Caller, request: &DeleteRangeRequest) -> Result<(), Error> {
        self.range(caller, &request.key, &request.range_end, Type::Write)?;
        if request.prev_kv { self.read(caller, &request.key, &request.range_end) } else { Ok(()) }
    }

    /// Whether the caller may do all that a transaction could do, whichever way it goes.
    pub(crate) fn txn(&self, caller: &Caller, request: &TxnRequest, kv: &Store) -> Result<(), Error> {
        for compare in &request.compare {
            self.read(caller, &compare.key, &compare.range_end)?;
        }
        let operations = request.success.iter().chain(&request.failure);
        operations.filter_map(|operation| operation.request.as_ref()).try_for_each(|request| match request {
            Request::RequestRange(RangeRequest { key, range_end, .. }) => self.read(caller, key, range_end),
            Request::RequestPut(request) => self.put(caller, request, kv),
            Request::RequestDeleteRange(request) => self.delete_range(caller, request),
            Request::RequestTxn(request) => self.txn(caller, request, kv),
        })
    }

    fn range(&self, caller: &Caller, key: &[u8], range_end: &[u8], kind: Type) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        if caller.name.is_empty() {
            return Err(Error::UserEmpty);
        }
        if caller.revision < self.revision {
            return Err(Error::OldRevision);
        }
        let user = self.users.get(&caller.name).ok_or(Error::Denied)?;
        if user.roles.iter().any(|role| role == ROOT) || self.covers(&user.roles, key, range_end, kind) {
            return Ok(());
        }
        Err(Error::Denied)
    }

    /// Whether the permissions of some roles, taken together, leave no gap in a range.
    fn covers(&self, roles: &[String], key: &[u8], range_end: &[u8], kind: Type) -> bool {
        let permissions = roles.iter().filter_map(|role| self.roles.get(role));
        let permissions = permissions.flat_map(|role| &role.key_permission);
        let fits = |permission: &&Permission| {
            permission.perm_type() == kind || permission.perm_type() == Type::Readwrite
        };
        let mut permissions: Vec<_> = permissions.filter(fits).collect();
        permissions.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let end = end_of(key, range_end);
        let mut next = Bytes::copy_from_slice(key);
        for permission in permissions {
            if end.as_ref().is_some_and(|end| next >= end) || permission.key > next {
                break;
            }
            match end_of(&permission.key, &permission.range_end) {
                Some(reached) => next = next.max(reached),
                None => return true,
            }
        }
        end.is_some_and(|end| next >= end)
    }
}
