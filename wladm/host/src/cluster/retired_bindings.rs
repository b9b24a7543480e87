//! Deletes the bindings that clusters and archives may still have for the hosts of 0.2.0. They let join tokens read the
//! registry passwords and get any node's certificate, and let every node read whole Pods.

use anyhow::Result;
use client::{Client, Key, Object};
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, RoleBinding};

use super::NAMESPACE;

const JOIN: &str = "windlass:previous-join";
const PROXY: &str = "windlass:proxy-pods";

pub(super) async fn delete_all(client: &Client) -> Result<()> {
    delete::<RoleBinding>(client, Key::new(NAMESPACE, JOIN)).await?;
    delete::<ClusterRoleBinding>(client, Key::new("", JOIN)).await?;
    delete::<ClusterRoleBinding>(client, Key::new("", PROXY)).await
}

async fn delete<K: Object>(client: &Client, key: Key) -> Result<()> {
    if let Some(present) = client.api::<K>().get(&key).await? {
        client.api::<K>().delete(&key, present.uid()).await?;
    }
    Ok(())
}
