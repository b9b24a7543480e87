//! An operator written with the crate `kube`, on an API server without nodes: a CRD derived from Rust types,
//! server-side apply, a watched child, status, a finalizer.

use std::collections::BTreeMap;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{DeleteParams, ListParams, ObjectMeta, Patch, PatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::finalizer::{Event, finalizer};
use kube::runtime::wait::{await_condition, conditions};
use kube::runtime::watcher;
use kube::{Api, Client, Config, CustomResource, CustomResourceExt, KubeSchema, Resource, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::json;
use windlass_tests::lab::TIMEOUT;
use windlass_tests::server::{ApiServer, Store};

const OPERATOR: &str = "garden-operator";
const FINALIZER: &str = "example.com/weeds";

#[derive(CustomResource, Clone, Debug, Deserialize, Serialize, KubeSchema)]
#[kube(group = "example.com", version = "v1", kind = "Garden", namespaced, status = "GardenStatus")]
#[kube(shortname = "gd", selectable = ".spec.owner")]
#[kube(scale(spec_replicas_path = ".spec.beds", status_replicas_path = ".status.beds"))]
struct GardenSpec {
    #[x_kube(validation = Rule::new("self == oldSelf").message("a garden stays with its owner"))]
    owner: String,
    #[schemars(range(min = 0, max = 100))]
    #[serde(default = "one")]
    beds: i32,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, KubeSchema)]
struct GardenStatus {
    beds: i32,
}

fn one() -> i32 {
    1
}

fn as_operator() -> PatchParams {
    PatchParams::apply(OPERATOR).force()
}

/// Keeps a ConfigMap for each garden, and reports its contents in the garden's status.
async fn tend(garden: &Garden, client: Client) -> kube::Result<()> {
    let (name, namespace) = (garden.name_any(), garden.namespace().unwrap_or_default());
    let plan = ConfigMap {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            owner_references: Some(garden.controller_owner_ref(&()).into_iter().collect()),
            ..ObjectMeta::default()
        },
        data: Some(BTreeMap::from([("beds".to_owned(), garden.spec.beds.to_string())])),
        ..ConfigMap::default()
    };
    let plans = Api::<ConfigMap>::namespaced(client.clone(), &namespace);
    let plan = plans.patch(&name, &as_operator(), &Patch::Apply(plan)).await?;
    let beds = plan.data.and_then(|data| data["beds"].parse::<i32>().ok());
    let status = json!({"apiVersion": Garden::api_version(&()), "kind": "Garden", "metadata": {"name": name}, "status": {"beds": beds}});
    let gardens = Api::<Garden>::namespaced(client, &namespace);
    gardens.patch_status(&name, &as_operator(), &Patch::Apply(status)).await.map(|_| ())
}

async fn reconcile(
    garden: Arc<Garden>,
    client: Arc<Client>,
) -> Result<Action, kube::runtime::finalizer::Error<kube::Error>> {
    let client = Client::clone(&client);
    let gardens = Api::<Garden>::namespaced(client.clone(), &garden.namespace().unwrap_or_default());
    let act = async |event: Event<Garden>| {
        match event {
            Event::Apply(garden) => tend(&garden, client).await?,
            Event::Cleanup(garden) => {
                let plans = Api::<ConfigMap>::namespaced(client, &garden.namespace().unwrap_or_default());
                plans.delete(&garden.name_any(), &DeleteParams::default()).await?;
            }
        }
        Ok(Action::await_change())
    };
    finalizer(&gardens, FINALIZER, garden, act).await
}

/// Waits until an object, or its absence, is as wanted.
async fn until<K>(api: &Api<K>, name: &str, what: &str, is: impl Fn(Option<&K>) -> bool) -> Result<()>
where
    K: Resource + Clone + std::fmt::Debug + for<'a> Deserialize<'a> + Send + 'static,
{
    let waiting = await_condition(api.clone(), name, is);
    tokio::time::timeout(TIMEOUT, waiting)
        .await
        .with_context(|| format!("timed out waiting until {what}"))??;
    Ok(())
}

/// Waits until the kind is served: a CRD can be `Established` before the server has added its routes.
async fn until_served(gardens: &Api<Garden>) -> kube::Result<()> {
    loop {
        match gardens.list(&ListParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            result => return result.map(drop),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn connect(server: &ApiServer) -> Result<Client> {
    let kubeconfig = Kubeconfig::read_from(server.kubeconfig()?)?;
    let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
    Ok(Client::try_from(config)?)
}

#[tokio::test]
async fn an_operator_keeps_its_objects() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let client = connect(&server).await?;

    let crds = Api::<CustomResourceDefinition>::all(client.clone());
    let name = Garden::crd_name();
    crds.patch(name, &as_operator(), &Patch::Apply(Garden::crd())).await?;
    let waiting = await_condition(crds, name, conditions::is_crd_established());
    tokio::time::timeout(TIMEOUT, waiting).await??;

    let gardens = Api::<Garden>::default_namespaced(client.clone());
    tokio::time::timeout(TIMEOUT, until_served(&gardens)).await.context("gardens are never served")??;
    let plans = Api::<ConfigMap>::default_namespaced(client.clone());
    let watching = watcher::Config::default().streaming_lists();
    let failed = |_: Arc<Garden>, _: &_, _: Arc<Client>| Action::requeue(Duration::from_millis(100));
    let operator = Controller::new(gardens.clone(), watching.clone())
        .owns(plans.clone(), watching)
        .run(reconcile, failed, Arc::new(client))
        .for_each(|_| -> Ready<()> { ready(()) });
    let operator = tokio::spawn(operator);

    let garden = json!({"apiVersion": "example.com/v1", "kind": "Garden", "metadata": {"name": "roses"}, "spec": {"owner": "ann"}});
    let by_hand = PatchParams::apply("ann");
    gardens.patch("roses", &by_hand, &Patch::Apply(&garden)).await?;
    let has = |beds: i32| {
        move |garden: Option<&Garden>| {
            garden.and_then(|garden| garden.status.as_ref()).is_some_and(|status| status.beds == beds)
        }
    };
    until(&gardens, "roses", "the default number of beds is planned", has(1)).await?;

    gardens
        .patch_scale("roses", &PatchParams::default(), &Patch::Merge(json!({"spec": {"replicas": 3}})))
        .await?;
    until(&gardens, "roses", "a change is planned", has(3)).await?;

    let before = plans.get("roses").await?;
    plans.delete("roses", &DeleteParams::default()).await?;
    let is_new = move |plan: Option<&ConfigMap>| plan.is_some_and(|plan| plan.uid() != before.uid());
    until(&plans, "roses", "a lost plan is made again", is_new).await?;

    let other = json!({"apiVersion": "example.com/v1", "kind": "Garden", "metadata": {"name": "roses"}, "spec": {"owner": "bob"}});
    let rejection = gardens.patch("roses", &by_hand, &Patch::Apply(&other)).await;
    let Err(kube::Error::Api(status)) = rejection else { anyhow::bail!("{rejection:?}") };
    ensure!(status.message.contains("a garden stays with its owner"), "{status:?}");
    let anns = gardens.list(&ListParams::default().fields("spec.owner=ann")).await?;
    let bobs = gardens.list_metadata(&ListParams::default().fields("spec.owner=bob")).await?;
    ensure!((anns.items.len(), bobs.items.len()) == (1, 0));

    ensure!(
        gardens.delete("roses", &DeleteParams::default()).await?.is_left(),
        "the garden was deleted despite its finalizer"
    );
    until(&gardens, "roses", "the finalizer is done", |garden| garden.is_none()).await?;
    ensure!(plans.get_opt("roses").await?.is_none(), "the finalizer removes the plan");
    operator.abort();
    Ok(())
}
