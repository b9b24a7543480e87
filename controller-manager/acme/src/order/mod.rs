//! One order at the CA, from its authorizations to the certificate (RFC 8555, section 7.4).
//!
//! A CA reuses an account's valid authorizations for weeks, and all namespaces share the account. The host may have
//! changed its owner or left the cluster since, so no order that starts with one is finalized.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};

use crate::certificate::Certificate;
use crate::challenges::Challenge;
use crate::error::Error;

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_mins(2));
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// For one certificate. An account can have several valid authorizations of a host, and each order shows one.
const MAX_ORDERS: usize = 4;
/// The longest key of a ConfigMap.
const MAX_TOKEN_BYTES: usize = 253;

/// How each host is validated.
type TypeOf<'a> = &'a (dyn Fn(&str) -> ChallengeType + Sync);

/// Obtains a certificate for a new P-256 key, with a new validation of every host. `present` serves the challenges,
/// and the caller removes them. No other order for one of `hosts` may run meanwhile.
pub(crate) async fn place<F: Future<Output = Result<(), Error>>>(
    account: &Account,
    hosts: &BTreeSet<String>,
    type_of: TypeOf<'_>,
    present: impl FnOnce(Vec<Challenge>) -> F,
) -> Result<Certificate, Error> {
    let mut order = unvalidated_order(account, hosts).await?;
    present(pending_challenges(&mut order, hosts, type_of).await?).await?;
    let issued = complete(&mut order, hosts, type_of).await;
    // Otherwise the next certificate costs two orders of the CA's rate limit.
    let cleanup = tokio::time::timeout(CLEANUP_TIMEOUT, deactivate_valid(&mut order)).await;
    if let Err(error) = cleanup.unwrap_or(Err(Error::Timeout(CLEANUP_TIMEOUT))) {
        let cause = process::error_chain(&error);
        tracing::warn!(cause, "ACME authorizations stay valid until the next order for their hosts");
    }
    issued
}

/// An order without a valid authorization. Deactivating one invalidates its order (RFC 8555, section 7.1.6).
async fn unvalidated_order(account: &Account, hosts: &BTreeSet<String>) -> Result<Order, Error> {
    let identifiers = Vec::from_iter(hosts.iter().cloned().map(Identifier::Dns));
    for _ in 0..MAX_ORDERS {
        let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;
        if !deactivate_valid(&mut order).await? {
            return Ok(order);
        }
    }
    Err(Error::Protocol("keeps reusing earlier validations"))
}

/// Returns whether any authorization was valid. Let's Encrypt would count deactivating a pending one as a failure.
async fn deactivate_valid(order: &mut Order) -> Result<bool, Error> {
    let mut was_valid = false;
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Valid {
            authorization.deactivate().await.map_err(Error::Deactivation)?;
            was_valid = true;
        }
    }
    Ok(was_valid)
}

async fn complete(
    order: &mut Order,
    hosts: &BTreeSet<String>,
    type_of: TypeOf<'_>,
) -> Result<Certificate, Error> {
    validate(order, type_of).await?;
    // `Order::finalize` would generate a P-384 key, whose signature costs more than the rest of a handshake.
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut request = CertificateParams::new(Vec::from_iter(hosts.iter().cloned()))?;
    request.distinguished_name = DistinguishedName::new();
    order.finalize_csr(request.serialize_request(&key)?.der()).await?;
    Ok(Certificate { chain: order.poll_certificate(&POLLING).await?, key: key.serialize_pem() })
}

/// A challenge for each of `hosts`.
async fn pending_challenges(
    order: &mut Order,
    hosts: &BTreeSet<String>,
    type_of: TypeOf<'_>,
) -> Result<Vec<Challenge>, Error> {
    let (mut pending, mut authorizations) = (Vec::new(), order.authorizations());
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let host = authorization.identifier().to_string();
        let challenge = authorization
            .challenge(type_of(&host))
            .ok_or(Error::Protocol("does not offer the type of challenge that a host needs"))?;
        let token = challenge.token.clone();
        // One invalid key would block the ConfigMap for all orders.
        let is_token = (1..=MAX_TOKEN_BYTES).contains(&token.len())
            && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_token || !hosts.contains(&host) || pending.len() == hosts.len() {
            return Err(Error::Protocol(
                "sent a challenge with an invalid token, or one that was not ordered",
            ));
        }
        let key_authorization = challenge.key_authorization().as_str().to_owned();
        pending.push(Challenge { host, token, key_authorization });
    }
    if !hosts.iter().all(|host| pending.iter().any(|challenge| challenge.host == *host)) {
        return Err(Error::Protocol("does not offer to validate every host"));
    }
    Ok(pending)
}

async fn validate(order: &mut Order, type_of: TypeOf<'_>) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        let kind = type_of(&authorization.identifier().to_string());
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(kind)
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
    }
    let status = order.poll_ready(&POLLING).await;
    if !matches!(status, Ok(OrderStatus::Ready)) {
        let cause = validation_error(order).await.or(status.err());
        return Err(cause.map_or(Error::Protocol("rejected the order without a reason"), Error::Acme));
    }
    Ok(())
}

/// The error of the first failed challenge. An invalid order need not have one of its own.
async fn validation_error(order: &mut Order) -> Option<instant_acme::Error> {
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        if let Some(problem) = authorization.challenges.iter().find_map(|challenge| challenge.error.clone()) {
            return Some(problem.into());
        }
    }
    None
}
