//! Users, roles and tokens, beside etcd: the same steps must have the same responses.

// Some requests have no more fields than are given.
#![allow(clippy::needless_update)]

use std::path::Path;

use proto::etcd::auth_client::AuthClient;
use proto::etcd::kv_client::KvClient;
use proto::etcd::lease_client::LeaseClient;
use proto::etcd::request_op::Request as Operation;
use proto::etcd::*;
use proto::etcd_auth::{Permission, UserAddOptions};
use tonic::service::Interceptor;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::etcd::Etcd;
use super::server::{Running, alone, channel, directory, eventually};

/// Somebody who uses a store: a name, or nobody.
type Who = &'static str;

#[derive(Clone, Copy, Debug)]
enum Step {
    Enable,
    Disable,
    AddUser(&'static str, &'static str),
    AddUserWithoutPassword(&'static str),
    DeleteUser(&'static str),
    Password(&'static str, &'static str),
    GetUser(&'static str),
    ListUsers,
    AddRole(&'static str),
    DeleteRole(&'static str),
    GetRole(&'static str),
    ListRoles,
    Grant(&'static str, &'static str),
    Revoke(&'static str, &'static str),
    /// Role, kind, key, end.
    Permit(&'static str, i32, &'static str, &'static str),
    Forbid(&'static str, &'static str, &'static str),
    Login(&'static str, &'static str),
    Put(&'static str, i64),
    Get(&'static str, &'static str),
    Delete(&'static str, &'static str),
    /// Put the one key if the other is there.
    Txn(&'static str, &'static str),
    Lease(i64),
    EndLease(i64),
    LeaseKeys(i64),
}

use Step::*;

/// Who does what. Names of users are their passwords.
const STEPS: &[(Who, Step)] = &[
    ("", Enable),
    ("", AddUser("root", "root")),
    ("", Enable),
    ("", AddUser("root", "root")),
    ("", AddUser("", "x")),
    ("", Grant("root", "root")),
    ("", Grant("root", "root")),
    ("", Grant("root", "none")),
    ("", Grant("none", "root")),
    ("", AddRole("reader")),
    ("", AddRole("reader")),
    ("", AddRole("")),
    ("", AddRole("writer")),
    ("", GetRole("none")),
    ("", Permit("reader", 0, "a", "c")),
    ("", Permit("reader", 0, "c", "e")),
    ("", Permit("reader", 1, "k", "")),
    ("", Permit("writer", 2, "a", "b")),
    ("", Permit("writer", 1, "w", "\0")),
    ("", Permit("none", 1, "w", "")),
    ("", GetRole("reader")),
    ("", Forbid("reader", "a", "b")),
    ("", Forbid("none", "a", "b")),
    ("", AddUser("ann", "ann")),
    ("", AddUser("bob", "bob")),
    ("", AddUserWithoutPassword("cat")),
    ("", Grant("ann", "reader")),
    ("", Grant("bob", "writer")),
    ("", Grant("bob", "reader")),
    ("", Revoke("ann", "writer")),
    ("", Revoke("none", "writer")),
    ("", GetUser("bob")),
    ("", ListUsers),
    ("", ListRoles),
    ("", Login("root", "root")),
    ("", Put("a", 0)),
    ("", Lease(7)),
    ("", Put("x", 7)),
    ("", Enable),
    ("", Enable),
    ("", Login("root", "wrong")),
    ("", Login("none", "none")),
    ("", Login("cat", "cat")),
    ("", Put("a", 0)),
    ("", Get("a", "")),
    ("", GetUser("ann")),
    ("", ListRoles),
    ("", AddRole("more")),
    ("root", Login("root", "root")),
    ("ann", Login("ann", "ann")),
    ("bob", Login("bob", "bob")),
    ("ann", Get("a", "")),
    ("ann", Get("a", "e")),
    ("ann", Get("a", "f")),
    ("ann", Get("a", "\0")),
    ("ann", Get("k", "")),
    ("ann", Put("k", 0)),
    ("ann", Put("a", 0)),
    ("ann", Put("k", 7)),
    ("bob", Put("aa", 0)),
    ("bob", Put("zz", 7)),
    ("bob", Get("zz", "")),
    ("bob", Delete("w", "\0")),
    ("bob", Delete("a", "c")),
    ("bob", Txn("a", "ab")),
    ("bob", Txn("k", "ab")),
    ("ann", Txn("a", "k")),
    ("ann", Txn("a", "b")),
    ("ann", Txn("z", "k")),
    ("ann", LeaseKeys(7)),
    ("bob", Put("w", 7)),
    ("ann", EndLease(7)),
    // Who was rejected has not stopped the lease's clock either.
    ("root", LeaseKeys(7)),
    ("ann", GetUser("ann")),
    ("ann", GetUser("bob")),
    ("ann", GetRole("reader")),
    ("ann", GetRole("writer")),
    ("ann", AddUser("dan", "dan")),
    ("ann", ListUsers),
    ("root", Get("\0", "\0")),
    ("root", DeleteUser("root")),
    ("root", DeleteRole("root")),
    ("root", Revoke("root", "root")),
    ("root", DeleteRole("reader")),
    ("ann", Get("a", "")),
    ("ann", GetUser("ann")),
    ("root", Password("ann", "new")),
    ("ann", Get("a", "")),
    ("ann", Login("ann", "ann")),
    ("ann", Login("ann", "new")),
    ("ann", Get("a", "")),
    ("root", DeleteUser("bob")),
    ("root", DeleteUser("bob")),
    ("bob", Get("a", "")),
    ("ann", Disable),
    ("root", Disable),
    ("", Put("free", 0)),
    ("", Disable),
];

/// One of the two stores, and the tokens it has given out.
struct Side {
    channel: Channel,
    tokens: std::collections::BTreeMap<Who, String>,
}

fn text<T: std::fmt::Debug>(
    result: Result<Response<T>, Status>,
    header: impl Fn(&mut T) -> &mut Option<ResponseHeader>,
) -> String {
    match result {
        Ok(response) => {
            let mut response = response.into_inner();
            *header(&mut response) = None;
            format!("{response:?}")
        }
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    }
}

/// Asks a store. Texts become what the fields want.
macro_rules! ask {
    ($client:ident.$call:ident($request:ident { $($field:ident: $value:expr),* })) => {
        text(
            $client.$call($request { $($field: $value.into(),)* ..Default::default() }).await,
            |response| &mut response.header,
        )
    };
}

impl Side {
    fn new(port: u16) -> Self {
        Self { channel: channel(port), tokens: Default::default() }
    }

    async fn login(&mut self, who: Who, name: &str, password: &str) -> String {
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let mut result = AuthClient::new(self.channel.clone()).authenticate(request).await;
        if let Ok(response) = &mut result {
            self.tokens.insert(who, std::mem::take(&mut response.get_mut().token));
        }
        text(result, |response| &mut response.header)
    }

    async fn take(&mut self, who: Who, step: Step) -> String {
        if let Login(name, password) = step {
            return self.login(who, name, password).await;
        }
        let token = self.tokens.get(who).cloned();
        let with_token = move |mut request: Request<()>| {
            if let Some(token) = &token {
                request.metadata_mut().insert("token", token.parse().unwrap());
            }
            Ok(request)
        };
        let mut auth = AuthClient::with_interceptor(self.channel.clone(), with_token.clone());
        match step {
            Enable => ask!(auth.auth_enable(AuthEnableRequest {})),
            Disable => ask!(auth.auth_disable(AuthDisableRequest {})),
            AddUser(name, password) => {
                ask!(auth.user_add(AuthUserAddRequest { name: name, password: password }))
            }
            AddUserWithoutPassword(name) => {
                let options = UserAddOptions { no_password: true };
                ask!(auth.user_add(AuthUserAddRequest { name: name, options: options }))
            }
            DeleteUser(name) => ask!(auth.user_delete(AuthUserDeleteRequest { name: name })),
            Password(name, password) => {
                ask!(
                    auth.user_change_password(AuthUserChangePasswordRequest {
                        name: name,
                        password: password
                    })
                )
            }
            GetUser(name) => ask!(auth.user_get(AuthUserGetRequest { name: name })),
            ListUsers => ask!(auth.user_list(AuthUserListRequest {})),
            AddRole(name) => ask!(auth.role_add(AuthRoleAddRequest { name: name })),
            DeleteRole(role) => ask!(auth.role_delete(AuthRoleDeleteRequest { role: role })),
            GetRole(role) => ask!(auth.role_get(AuthRoleGetRequest { role: role })),
            ListRoles => ask!(auth.role_list(AuthRoleListRequest {})),
            Grant(user, role) => {
                ask!(auth.user_grant_role(AuthUserGrantRoleRequest { user: user, role: role }))
            }
            Revoke(name, role) => {
                ask!(auth.user_revoke_role(AuthUserRevokeRoleRequest { name: name, role: role }))
            }
            Permit(name, perm_type, key, range_end) => {
                let perm = Permission { perm_type, key: key.into(), range_end: range_end.into() };
                ask!(auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: name, perm: perm }))
            }
            Forbid(role, key, range_end) => {
                ask!(auth.role_revoke_permission(AuthRoleRevokePermissionRequest {
                    role: role,
                    key: key,
                    range_end: range_end
                }))
            }
            step => self.use_keys(with_token, step).await,
        }
    }

    async fn use_keys(&self, with_token: impl Interceptor + Clone, step: Step) -> String {
        let mut kv = KvClient::with_interceptor(self.channel.clone(), with_token.clone());
        let mut lease = LeaseClient::with_interceptor(self.channel.clone(), with_token);
        match step {
            Put(key, lease) => ask!(kv.put(PutRequest { key: key, value: "value", lease: lease })),
            Get(key, range_end) => ask!(kv.range(RangeRequest { key: key, range_end: range_end })),
            Delete(key, range_end) => {
                ask!(kv.delete_range(DeleteRangeRequest { key: key, range_end: range_end }))
            }
            Txn(there, key) => {
                let compare = Compare { key: there.into(), target: 0, result: 1, ..Default::default() };
                let put = PutRequest { key: key.into(), ..Default::default() };
                let put = RequestOp { request: Some(Operation::RequestPut(put)) };
                let response =
                    kv.txn(TxnRequest { compare: vec![compare], success: vec![put], failure: vec![] });
                response.await.map_or_else(
                    |status| format!("{:?}: {}", status.code(), status.message()),
                    |response| response.into_inner().succeeded.to_string(),
                )
            }
            Lease(id) => ask!(lease.lease_grant(LeaseGrantRequest { id: id, ttl: 1_000 })),
            EndLease(id) => ask!(lease.lease_revoke(LeaseRevokeRequest { id: id })),
            LeaseKeys(id) => {
                let mut result = lease.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await;
                if let Ok(response) = &mut result {
                    response.get_mut().ttl = response.get_ref().ttl.signum();
                }
                text(result, |response| &mut response.header)
            }
            _ => unreachable!("{step:?} is about the rules"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_may_do_what_etcd_lets_them() {
    let directory = directory();
    compare(directory.path(), "--auth-token=simple").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signed_tokens_are_as_good_as_etcd_s() {
    let directory = directory();
    let keys = rcgen::KeyPair::generate().unwrap();
    let file = |name: &str, text: String| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let (private, public) = (file("key", keys.serialize_pem()), file("pub", keys.public_key_pem()));
    compare(
        directory.path(),
        &format!("--auth-token=jwt,sign-method=ES384,priv-key={private},pub-key={public},ttl=1h"),
    )
    .await;
}

async fn compare(directory: &Path, tokens: &str) {
    let etcd = Etcd::start(directory, &["--bcrypt-cost=4", tokens]);
    let member = Running::start(alone(directory, &["--bcrypt-cost=4", tokens])).await;
    eventually(async || {
        let request = RangeRequest { key: "x".into(), ..Default::default() };
        KvClient::new(channel(etcd.port)).range(request).await
    })
    .await;
    let (mut theirs, mut ours) =
        (Side::new(etcd.port), Side::new(member.member.client_addresses()[0].port()));
    let mut differences = Vec::new();
    for (place, (who, step)) in STEPS.iter().enumerate() {
        let (expected, response) = (theirs.take(who, *step).await, ours.take(who, *step).await);
        if expected != response {
            differences.push(format!("{place}, {who:?}, {step:?}\n  etcd: {expected}\n  ours: {response}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    member.stop().await;
}
