//! The cluster record: what every host needs to know, in the Secret `windlass-cluster`. Compare kubeadm's
//! `kubeadm-config` and `cluster-info`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use client::{Client, Key};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use super::NAMESPACE;
use super::served_release::Raise;
use crate::config::ClusterConfig;
use crate::format::Format;
use crate::machine::{API_PORT, Machine};

/// The name of the Secret.
pub const NAME: &str = "windlass-cluster";
/// The Secret with the part of the record that a join token may read.
const FOR_TOKENS: &str = "windlass-join";
/// The format in the Secret and in each host's copy. Version 2 only marked the use of new fields.
pub(crate) const FORMAT: Format = Format { name: "cluster record", version: 2 };
const ENTRY: &str = "cluster.json";

/// The entries of a Secret.
pub(crate) type Data = BTreeMap<String, ByteString>;

/// The cluster record: configuration, control planes and CA bundle.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterRecord {
    pub config: ClusterConfig,
    /// The hosts that run an API server and a store member.
    pub control_planes: Vec<Machine>,
    /// The hosts that run only a store member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witnesses: Vec<Machine>,
    /// The PEM bundle of cluster CAs that every host trusts.
    pub ca: String,
    /// The generation of defaults that the cluster was created with; 0 before release 0.3.0.
    #[serde(default)]
    pub defaults: u32,
    /// Present once the cluster serves a later Kubernetes release than it was created with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raise: Option<Raise>,
}

impl ClusterRecord {
    /// Reads the record from the API server.
    pub async fn fetch(client: &Client) -> Result<Self> {
        Self::from_data(&read_secret(client, NAME).await?)
    }

    /// Reads the copy that a join token may read, which lacks the registries.
    pub async fn fetch_with_token(client: &Client) -> Result<Self> {
        Self::from_data(&read_secret(client, FOR_TOKENS).await?)
    }

    /// Brings the copy that join tokens read up to date.
    pub async fn share_with_tokens(client: &Client) -> Result<()> {
        let mut cluster = Self::fetch(client).await?;
        loop {
            let json = ByteString(cluster.for_tokens().encode()?.into());
            let copy = |data: &mut Data| {
                data.insert(ENTRY.to_owned(), json.clone());
                Ok(())
            };
            update_secret(client, FOR_TOKENS, copy).await?;
            // No transaction covers two Secrets: somebody may have stored and shared a newer record meanwhile.
            let newest = Self::fetch(client).await?;
            if newest == cluster {
                return Ok(());
            }
            cluster = newest;
        }
    }

    /// Returns the record without the settings that may hold a password.
    fn for_tokens(&self) -> Self {
        let mut copy = self.clone();
        copy.config.remove_secrets();
        copy
    }

    /// Writes version 1, which reads the same. The workers of a restored archive may be of a release that rejects 2, and
    /// must still find the control planes.
    pub(crate) fn encode(&self) -> Result<String> {
        Format { version: 1, ..FORMAT }.encode(self)
    }

    /// Decodes and validates the record in a Secret's entries.
    pub fn from_data(data: &Data) -> Result<Self> {
        let origin = format!("the Secret {NAMESPACE}/{NAME}");
        let json = data.get(ENTRY).with_context(|| format!("{origin} is missing or has no {ENTRY}"))?;
        let cluster: Self = FORMAT.decode(&json.0, &origin)?;
        cluster.config.validate().context(origin)?;
        Ok(cluster)
    }

    /// Stores the record unless the cluster has one already.
    pub async fn publish(&self, client: &Client) -> Result<()> {
        let json = self.encode()?;
        let create = |data: &mut Data| {
            data.entry(ENTRY.to_owned()).or_insert_with(|| ByteString(json.clone().into()));
            Ok(())
        };
        update_secret(client, NAME, create).await?;
        Self::share_with_tokens(client).await
    }

    /// Changes the stored record without losing a concurrent change, and returns the result.
    pub async fn update(client: &Client, change: impl Fn(&mut Self) -> Result<()>) -> Result<Self> {
        let change = |data: &mut Data| {
            let mut cluster = Self::from_data(data)?;
            let release = cluster.config.release();
            change(&mut cluster)?;
            // A rollout that fails stores the earlier configuration again, but the API may have later objects by then.
            cluster.config.set_release(release.max(cluster.config.release()));
            data.insert(ENTRY.to_owned(), ByteString(cluster.encode()?.into()));
            Ok(())
        };
        let updated = Self::from_data(&update_secret(client, NAME, change).await?)?;
        // The agents update the copy too, but a `join` right after `node remove` must not see the removed host.
        Self::share_with_tokens(client).await?;
        Ok(updated)
    }

    /// The control planes, then the witnesses.
    pub fn store_members(&self) -> impl Iterator<Item = &Machine> {
        self.control_planes.iter().chain(&self.witnesses)
    }

    pub fn is_witness(&self, name: &str) -> bool {
        self.witnesses.iter().any(|one| one.name == name)
    }

    /// The addresses of all API servers.
    pub fn api_servers(&self) -> Vec<SocketAddr> {
        self.control_planes.iter().map(|one| SocketAddr::new(one.address, API_PORT)).collect()
    }

    /// The address that is mapped to the control plane `machine`, if that is not its own.
    pub fn public_address(&self, machine: &Machine) -> Option<IpAddr> {
        self.config.public_addresses.get(&machine.name).copied().filter(|address| *address != machine.address)
    }

    /// The URL for the kubeconfigs that the control plane `machine` issues to people.
    pub fn server_for_users(&self, machine: &Machine) -> String {
        let address = self.config.virtual_ip.or(self.public_address(machine)).unwrap_or(machine.address);
        format!("https://{}", SocketAddr::new(address, API_PORT))
    }

    /// The names and addresses that every API server's certificate has.
    pub fn shared_api_names(&self) -> Vec<String> {
        let config = &self.config;
        let fixed = ["localhost", "127.0.0.1", "kubernetes", "kubernetes.default", "kubernetes.default.svc"];
        let mut names = fixed.map(str::to_owned).to_vec();
        names.push(format!("kubernetes.default.svc.{}", config.cluster_domain));
        names.push(config.api_service_address().to_string());
        names.extend(config.virtual_ip.map(|address| address.to_string()));
        names.extend(config.extra_sans.iter().cloned());
        names
    }
}

/// The entries of one of wladm's Secrets; none if it does not exist.
pub async fn read_secret(client: &Client, name: &str) -> Result<Data, client::Error> {
    let secret = client.api::<Secret>().get(&Key::new(NAMESPACE, name)).await?;
    Ok(secret.and_then(|secret| secret.data).unwrap_or_default())
}

/// Creates or changes one of wladm's Secrets. `change` is applied anew after each conflict.
pub(crate) async fn update_secret(
    client: &Client,
    name: &str,
    change: impl Fn(&mut Data) -> Result<()>,
) -> Result<Data> {
    let secrets = client.api::<Secret>();
    loop {
        let present = secrets.get(&Key::new(NAMESPACE, name)).await?;
        let mut secret =
            present.clone().unwrap_or_else(|| Secret { metadata: named(name), ..Secret::default() });
        change(secret.data.get_or_insert_default())?;
        let written = match present {
            Some(present) if present == secret => Ok(present),
            Some(_) => secrets.update(&secret).await,
            None => secrets.create(&secret).await,
        };
        match written {
            Err(error) if error.is_conflict() || error.is_already_exists() => {}
            written => return Ok(written?.data.unwrap_or_default()),
        }
    }
}

/// The metadata of a new object in wladm's namespace.
pub fn named(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: Some(NAMESPACE.to_owned()), ..ObjectMeta::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_either_version_opens_whole_and_is_written_as_version_1() {
        let stored: serde_json::Value =
            include_str!("../../../testdata/cluster-record-v1.json").parse().unwrap();

        for version in [1, 2] {
            let mut json = stored.clone();
            json["version"] = version.into();
            let data = Data::from([(ENTRY.to_owned(), ByteString(json.to_string().into()))]);

            let written = ClusterRecord::from_data(&data).unwrap().encode().unwrap();
            assert_eq!(written.parse::<serde_json::Value>().unwrap(), stored, "{version}");
        }
    }

    #[test]
    fn a_token_of_a_new_cluster_reads_no_registry_password() {
        let mut cluster = ClusterRecord::default();
        cluster.config.registries = serde_yaml::from_str(
            "{a.example: {mirrors: ['https://u:hunter2@m'], username: u, password: hunter2}}",
        )
        .unwrap();
        assert!(!cluster.for_tokens().encode().unwrap().contains("hunter2"));

        let objects = api::yaml::documents(include_str!("../../../../deploy/manifests/join.yaml")).unwrap();
        let bindings = objects
            .iter()
            .filter(|one| one["subjects"].to_string().contains(r#""system:bootstrappers:windlass""#));
        let roles = bindings.flat_map(|binding| {
            let role = &binding["roleRef"];
            objects
                .iter()
                .filter(move |one| one["kind"] == role["kind"] && one["metadata"]["name"] == role["name"])
        });
        let rules = roles.flat_map(|role| role["rules"].as_array().unwrap());
        let secrets = rules.filter(|rule| rule["resources"].to_string().contains("secrets"));
        assert_eq!(
            Vec::from_iter(secrets.map(|rule| rule["resourceNames"].to_string())),
            [r#"["windlass-join"]"#]
        );
    }
}
