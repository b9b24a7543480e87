//! The Auth service: users, roles and tokens.

use proto::etcd::auth_server::Auth;
use proto::etcd::*;
use proto::etcd_auth::{Permission, permission::Type};
use rand::distr::{Alphanumeric, SampleString};
use tonic::{Request, Response, Status, async_trait};

use super::{Api, RpcResult};
use crate::auth::{Auth as AuthStore, Error, hash_password};
use crate::command::{Command, Login};

/// Characters of a token.
const TOKEN: usize = 32;

impl Api {
    /// Proposes a change of the auth store.
    async fn propose_auth_change<T>(
        &self,
        request: Request<T>,
        command: impl FnOnce(T) -> Command,
    ) -> Result<Option<ResponseHeader>, Status> {
        let auth_info = self.authenticate_request(&request).await?;
        let (_, revision) = self.propose(&auth_info, command(request.into_inner())).await?;
        Ok(self.shared.header(revision))
    }

    /// Reads the auth store linearizably, for root or a user for whom `may_anyway` holds.
    async fn auth_store<T, R>(
        &self,
        request: &Request<T>,
        may_anyway: impl FnOnce(&AuthStore, &str) -> bool,
        read: impl FnOnce(&AuthStore) -> Result<R, Error>,
    ) -> Result<(Option<ResponseHeader>, R), Status> {
        let auth_info = self.authenticate_request(request).await?;
        self.shared.linearizable_read().await?;
        let state = self.shared.state.read();
        let is_admin = state.auth.check_admin(&auth_info);
        if !may_anyway(&state.auth, &auth_info.name) {
            is_admin?;
        }
        Ok((self.shared.header(state.kv.revision()), read(&state.auth)?))
    }

    async fn hash(&self, password: String) -> Result<String, Status> {
        let cost = self.bcrypt_cost;
        let hashed = tokio::task::spawn_blocking(move || hash_password(&password, cost)).await;
        hashed.map_err(|error| Status::internal(error.to_string()))
    }
}

fn nobody_else(_: &AuthStore, _: &str) -> bool {
    false
}

#[async_trait]
impl Auth for Api {
    async fn auth_enable(&self, request: Request<AuthEnableRequest>) -> RpcResult<AuthEnableResponse> {
        let header = self.propose_auth_change(request, Command::AuthEnable).await?;
        Ok(Response::new(AuthEnableResponse { header }))
    }

    async fn auth_disable(&self, request: Request<AuthDisableRequest>) -> RpcResult<AuthDisableResponse> {
        let header = self.propose_auth_change(request, Command::AuthDisable).await?;
        Ok(Response::new(AuthDisableResponse { header }))
    }

    async fn user_delete(
        &self,
        request: Request<AuthUserDeleteRequest>,
    ) -> RpcResult<AuthUserDeleteResponse> {
        let header = self.propose_auth_change(request, Command::UserDelete).await?;
        Ok(Response::new(AuthUserDeleteResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<AuthUserGrantRoleRequest>,
    ) -> RpcResult<AuthUserGrantRoleResponse> {
        let header = self.propose_auth_change(request, Command::UserGrantRole).await?;
        Ok(Response::new(AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<AuthUserRevokeRoleRequest>,
    ) -> RpcResult<AuthUserRevokeRoleResponse> {
        let header = self.propose_auth_change(request, Command::UserRevokeRole).await?;
        Ok(Response::new(AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(&self, request: Request<AuthRoleAddRequest>) -> RpcResult<AuthRoleAddResponse> {
        let header = self.propose_auth_change(request, Command::RoleAdd).await?;
        Ok(Response::new(AuthRoleAddResponse { header }))
    }

    async fn role_delete(
        &self,
        request: Request<AuthRoleDeleteRequest>,
    ) -> RpcResult<AuthRoleDeleteResponse> {
        let header = self.propose_auth_change(request, Command::RoleDelete).await?;
        Ok(Response::new(AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<AuthRoleGrantPermissionRequest>,
    ) -> RpcResult<AuthRoleGrantPermissionResponse> {
        let header = self.propose_auth_change(request, Command::RoleGrantPermission).await?;
        Ok(Response::new(AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<AuthRoleRevokePermissionRequest>,
    ) -> RpcResult<AuthRoleRevokePermissionResponse> {
        let header = self.propose_auth_change(request, Command::RoleRevokePermission).await?;
        Ok(Response::new(AuthRoleRevokePermissionResponse { header }))
    }

    async fn auth_status(&self, request: Request<AuthStatusRequest>) -> RpcResult<AuthStatusResponse> {
        let status = |auth_store: &AuthStore| Ok((auth_store.enabled, auth_store.revision));
        let (header, (enabled, auth_revision)) = self.auth_store(&request, nobody_else, status).await?;
        Ok(Response::new(AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn authenticate(&self, request: Request<AuthenticateRequest>) -> RpcResult<AuthenticateResponse> {
        let AuthenticateRequest { name, password } = request.into_inner();
        self.shared.linearizable_read().await?;
        let expected = self.shared.state.read().auth.password(&name)?;
        let hashed = expected.clone();
        let matches = tokio::task::spawn_blocking(move || bcrypt::verify(password, &hashed)).await;
        if !matches.is_ok_and(|matches| matches.unwrap_or(false)) {
            return Err(Error::Failed.into());
        }
        if let Some(signed) = &self.signed_tokens {
            let state = self.shared.state.read();
            // The password may have changed during the verification.
            if state.auth.password(&name)? != expected {
                return Err(Error::Failed.into());
            }
            let token = signed.issue(&name, state.auth.revision)?;
            let header = self.shared.header(state.kv.revision());
            return Ok(Response::new(AuthenticateResponse { header, token }));
        }
        let token = Alphanumeric.sample_string(&mut rand::rng(), TOKEN);
        let login = Login { user: name.clone(), token: token.clone() };
        let (_, revision) = self.propose(&Default::default(), Command::Login(login)).await?;
        // The password may have changed during the verification.
        if self.shared.state.read().auth.password(&name)? != expected {
            self.shared.tokens.forget(&name);
            return Err(Error::Failed.into());
        }
        Ok(Response::new(AuthenticateResponse { header: self.shared.header(revision), token }))
    }

    async fn user_add(&self, request: Request<AuthUserAddRequest>) -> RpcResult<AuthUserAddResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let mut request = request.into_inner();
        let password = std::mem::take(&mut request.password);
        if !request.options.is_some_and(|options| options.no_password) {
            request.hashed_password = self.hash(password).await?;
        }
        let (_, revision) = self.propose(&auth_info, Command::UserAdd(request)).await?;
        Ok(Response::new(AuthUserAddResponse { header: self.shared.header(revision) }))
    }

    async fn user_change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> RpcResult<AuthUserChangePasswordResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let mut request = request.into_inner();
        request.hashed_password = self.hash(std::mem::take(&mut request.password)).await?;
        let (_, revision) = self.propose(&auth_info, Command::UserChangePassword(request)).await?;
        Ok(Response::new(AuthUserChangePasswordResponse { header: self.shared.header(revision) }))
    }

    /// Without the root role, a user may read only their own record.
    async fn user_get(&self, request: Request<AuthUserGetRequest>) -> RpcResult<AuthUserGetResponse> {
        let name = request.get_ref().name.clone();
        let roles = |auth_store: &AuthStore| Ok(auth_store.user(&name)?.roles.clone());
        let (header, roles) = self.auth_store(&request, |_, auth_info| auth_info == name, roles).await?;
        Ok(Response::new(AuthUserGetResponse { header, roles }))
    }

    async fn user_list(&self, request: Request<AuthUserListRequest>) -> RpcResult<AuthUserListResponse> {
        let (header, users) =
            self.auth_store(&request, nobody_else, |auth_store| Ok(auth_store.user_names())).await?;
        Ok(Response::new(AuthUserListResponse { header, users }))
    }

    /// Without the root role, a user may read only the roles that they have.
    async fn role_get(&self, request: Request<AuthRoleGetRequest>) -> RpcResult<AuthRoleGetResponse> {
        let name = request.get_ref().role.clone();
        let has_it = |auth_store: &AuthStore, auth_info: &str| {
            auth_store.user(auth_info).is_ok_and(|user| user.roles.contains(&name))
        };
        let permissions = |auth_store: &AuthStore| {
            let known = auth_store.role(&name)?.key_permission.clone();
            let everything = Permission {
                perm_type: Type::Readwrite as i32,
                key: vec![].into(),
                range_end: vec![0].into(),
            };
            Ok(if name == "root" { vec![everything] } else { known })
        };
        let (header, perm) = self.auth_store(&request, has_it, permissions).await?;
        Ok(Response::new(AuthRoleGetResponse { header, perm }))
    }

    async fn role_list(&self, request: Request<AuthRoleListRequest>) -> RpcResult<AuthRoleListResponse> {
        let (header, roles) =
            self.auth_store(&request, nobody_else, |auth_store| Ok(auth_store.role_names())).await?;
        Ok(Response::new(AuthRoleListResponse { header, roles }))
    }
}
