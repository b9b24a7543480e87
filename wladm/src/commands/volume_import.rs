//! `wladm volume import`: reserves a volume for a claim, and fills it. Pods wait while it has no directory, so none
//! starts on an empty volume or on a part of the data.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use api::local_volume::PROVISIONER;
use api::quantity::{Notation, Quantity};
use clap::Args;
use client::{Client, Key, ListOptions, Object, Target};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use super::volume::claim_key;
use crate::backups::blocking::detached;
use crate::backups::space;
use crate::node::host::Host;
use crate::progress::{Progress, Timeout};
use crate::volumes::history::Kind;
use crate::volumes::import::Source;
use crate::volumes::location::report::Contents;
use crate::volumes::location::{RESPONSE_TIMEOUT, Survey};
use crate::volumes::model::{IMPORTING, Volume};
use crate::volumes::objects;
use crate::volumes::transfer::{IDLE_TIMEOUT, Transfers};

const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
/// The smallest size that the provisioner enforces.
const MIN_ENFORCED_BYTES: i64 = 16 << 20;

/// Flags of `wladm volume import`.
#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The PersistentVolumeClaim, as NAME or NAMESPACE/NAME. With --size, it need not exist yet.
    claim: String,
    /// A directory, a tar archive (plain or in gzip), or - for such an archive on standard input.
    #[arg(long, value_name = "SOURCE")]
    from: PathBuf,
    /// The node that gets the data. Required if the cluster has several, and the claim has no volume.
    #[arg(long)]
    node: Option<String>,
    /// The storage that the claim will request, such as 5Gi.
    #[arg(long, value_name = "QUANTITY")]
    size: Option<String>,
    /// The StorageClass that the claim will name [default: the default class].
    #[arg(long)]
    class: Option<String>,
    /// An access mode that the claim will request. Can be repeated [default: all but ReadWriteOncePod].
    #[arg(long, value_name = "MODE", value_parser = ["ReadWriteOnce", "ReadWriteMany", "ReadOnlyMany", "ReadWriteOncePod"])]
    access_mode: Vec<String>,
    #[command(flatten)]
    timeout: Timeout,
}

impl ImportArgs {
    pub(crate) async fn run(self) -> Result<()> {
        let key = claim_key(&self.claim, None)?;
        let host = Host::open_control_plane()?;
        let client = host.connect().await?;
        ensure!(
            self.from.as_os_str() != "-" || !std::io::stdin().is_terminal(),
            "pipe a tar archive into this command"
        );

        let transfers = Transfers::new(&host, client.clone(), IDLE_TIMEOUT);
        let survey = Survey::take(&host, &client, RESPONSE_TIMEOUT).await?;
        let (volume, is_empty) = self.target(&client, &survey, &key).await?;

        if client.api::<Namespace>().get(&Key::new("", &*key.namespace)).await?.is_none() {
            eprintln!("Warning: there is no namespace {} yet.", key.namespace);
        }

        let (from, timeout) = (self.from, self.timeout);
        let source =
            detached(move || Source::open(&from, &mut meter("Reading the directory", timeout))).await?;
        let volume = match volume.uid() {
            "" => Volume(json!(
                client.api::<PersistentVolume>().create(&api::decode::from_value(&volume.0)?).await?
            )),
            _ => volume,
        };

        let node = volume.node().unwrap_or_default().to_owned();
        let sending = format!("Sending to {node}");
        let history = volume.history().then(Kind::Import, &node, None, &[]);
        let target = volume.clone().with_history(&history);
        let sent =
            detached(move || source.send(&transfers, &target, is_empty, &mut meter(&sending, timeout))).await;
        let digest = sent.with_context(|| match is_empty {
            true => format!("{key} is not imported, and stays empty"),
            false => format!("{key} is not imported, and its pods will wait until it is"),
        })?;

        let imported = Volume(json!({"metadata": {"annotations": {IMPORTING: null}}})).with_history(&history);
        volume.patch(&client, imported.0).await?;
        println!(
            "{key}: imported and verified {} files of {} on {node}",
            digest.files,
            space::display(digest.bytes)
        );
        Ok(())
    }

    /// The claim's volume, which is yet to be created if it has no UID, and whether it has an empty directory.
    async fn target(&self, client: &Client, survey: &Survey, key: &Key) -> Result<(Volume, bool)> {
        let target = Target::of::<PersistentVolumeClaim>().in_namespace(&key.namespace).named(&key.name);
        let claim = objects::get(client, &target).await?.unwrap_or_default();
        ensure!(claim["metadata"]["deletionTimestamp"].is_null(), "the claim {key} is being deleted");

        let Some(volume) = survey.volumes.iter().find(|volume| volume.claim().as_ref() == Some(key)) else {
            let is_taken = claim["spec"]["volumeName"].is_string()
                || claim["metadata"]["annotations"][api::volume::SELECTED_NODE].is_string();
            ensure!(
                !is_taken,
                "the claim {key} is waiting for another volume: delete it and its pods, and import first"
            );
            return Ok((self.new_volume(client, survey, key, &claim).await?, false));
        };

        let node =
            volume.node().with_context(|| format!("{key} is not a local volume of a built-in class"))?;
        ensure!(
            self.node.as_ref().is_none_or(|wanted| wanted == node),
            "the volume of {key} is on {node}: omit --node"
        );
        let spec = &volume.0["spec"];
        self.ensure_agreement(
            &spec["capacity"]["storage"],
            spec,
            &format!("the PersistentVolume {}", volume.name()),
        )?;
        if let Some(why) = survey.silence(node) {
            bail!("the volumes on {node} are unknown: {why}");
        }

        let copies = survey.candidates(volume.name());
        let holding = survey.holding(node, volume.name()).and_then(|holding| holding.live);
        ensure!(
            holding.is_none_or(|contents| contents == Contents::Empty)
                && copies.iter().all(|copy| copy.contents == Contents::Empty),
            "{key} has data. To replace it, delete the claim and its pods first"
        );
        Ok((volume.clone(), holding.is_some()))
    }

    /// Fails if a flag contradicts an object that exists.
    fn ensure_agreement(&self, size: &Value, spec: &Value, object: &str) -> Result<()> {
        let bytes = |text: &str| Quantity::parse(text).ok().map(|size| size.value().max(MIN_ENFORCED_BYTES));
        let modes = spec["accessModes"].as_array().map_or(&[][..], Vec::as_slice);
        for (flag, agrees) in [
            (
                "size",
                self.size.as_deref().is_none_or(|wanted| bytes(wanted) == size.as_str().and_then(bytes)),
            ),
            ("class", self.class.as_ref().is_none_or(|wanted| spec["storageClassName"] == *wanted)),
            ("access-mode", self.access_mode.iter().all(|wanted| modes.contains(&json!(wanted)))),
        ] {
            ensure!(agrees, "--{flag} contradicts {object}");
        }
        Ok(())
    }

    async fn new_volume(&self, client: &Client, survey: &Survey, key: &Key, claim: &Value) -> Result<Volume> {
        let mut wanted = claim["spec"].clone();
        if claim.is_null() {
            let size = self.size.as_ref().with_context(|| {
                format!("there is no claim {key}. If you will create it later, add --size")
            })?;
            let modes = match &self.access_mode[..] {
                [] => json!(["ReadWriteOnce", "ReadWriteMany", "ReadOnlyMany"]),
                modes => json!(modes),
            };
            wanted = json!({"resources": {"requests": {"storage": size}}, "storageClassName": self.class, "accessModes": modes});
        }
        let request = &wanted["resources"]["requests"]["storage"];
        self.ensure_agreement(request, &wanted, &format!("the claim {key}"))?;
        ensure!(wanted["volumeMode"] != "Block", "the claim {key} wants a block device");

        let class = local_class(client, wanted["storageClassName"].as_str()).await?;
        let is_sized = class
            .parameters
            .as_ref()
            .and_then(|all| all.get("enforceSize"))
            .is_some_and(|value| value == "true");
        let size =
            request.as_str().and_then(|text| Quantity::parse(text).ok()).filter(|size| size.value() > 0);
        let size = size.context("--size is not a quantity such as 5Gi")?;
        let size = if is_sized { size.max(Quantity::from_value(MIN_ENFORCED_BYTES)) } else { size };

        // With the provisioner's own name for it, only one of the two creates the volume.
        let uid = claim["metadata"]["uid"].as_str();
        let name = format!("pvc-{}", uid.map_or_else(random_uid, str::to_owned));
        let spec = json!({
            "accessModes": wanted["accessModes"],
            "capacity": {"storage": size.text(Notation::Binary)},
            "claimRef": {"namespace": key.namespace, "name": key.name, "uid": uid},
            "local": {"fsType": is_sized.then_some("ext4")},
            "mountOptions": class.mount_options,
            "persistentVolumeReclaimPolicy": class.reclaim_policy.as_deref().unwrap_or("Delete"),
            "storageClassName": class.name(),
        });

        let node = self.node(client).await?;
        if let Some(why) = survey.silence(node.name()) {
            bail!("the volumes on {} are unknown: {why}", node.name());
        }
        let mut volume = Volume::provisioned(&name, spec).relocated(&node, &survey.directory.join(&name));
        volume.0["metadata"]["annotations"][IMPORTING] = "true".into();
        Ok(volume)
    }

    async fn node(&self, client: &Client) -> Result<Node> {
        let mut nodes = client.api::<Node>().list("", &ListOptions::default()).await?;
        let names = Vec::from_iter(nodes.iter().take(10).map(Object::name)).join(", ");

        nodes.retain(|node| self.node.as_ref().is_none_or(|name| name == node.name()));
        match (nodes.pop(), &self.node) {
            (Some(node), _) if nodes.is_empty() => Ok(node),
            (_, Some(name)) => bail!("there is no node {name}. The cluster has {names}"),
            (_, None) => bail!(
                "choose the node on which the claim's pods can run, with --node. The cluster has {names}"
            ),
        }
    }
}

/// The class of that name or else the default one, if its volumes are local ones of the built-in provisioner.
async fn local_class(client: &Client, name: Option<&str>) -> Result<StorageClass> {
    let is_default = |class: &StorageClass| {
        class
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(DEFAULT_CLASS))
            .is_some_and(|value| value == "true")
    };
    let classes = client.api::<StorageClass>().list("", &ListOptions::default()).await?;
    let matching = classes
        .into_iter()
        .filter(|class| name.map_or_else(|| is_default(class), |name| name == class.name()));
    let class = matching.max_by_key(|class| class.metadata.creation_timestamp.clone()).with_context(
        || match name {
            Some(name) => format!("there is no StorageClass {name:?}"),
            None => "there is no default StorageClass: add --class".to_owned(),
        },
    )?;

    let is_shared = class.parameters.as_ref().is_some_and(|all| all.contains_key("sharedPath"));
    ensure!(
        class.provisioner == PROVISIONER && !is_shared,
        "the StorageClass {} has no local volumes of the built-in provisioner",
        class.name()
    );
    Ok(class)
}

fn random_uid() -> String {
    let hex = format!("{:032x}", rand::random::<u128>());
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Shows a count of bytes: every second on a terminal, and rarely enough for a log otherwise.
fn meter(text: &str, timeout: Timeout) -> impl FnMut(u64) {
    let interval = Duration::from_secs(if std::io::stderr().is_terminal() { 1 } else { 10 });
    let mut progress = Progress::new(timeout);
    let mut last = Instant::now();

    move |bytes| {
        if last.elapsed() >= interval {
            last = Instant::now();
            progress.show(&format!("{text}: {}", space::display(bytes)));
        }
    }
}
