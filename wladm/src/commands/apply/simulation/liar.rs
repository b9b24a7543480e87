//! A worker that gives arbitrary responses to `wladm apply`, or none.

use std::cell::RefCell;

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use super::world::World;
use super::{H1, running};
use crate::cluster::record::ClusterRecord;
use crate::commands::apply::hosts::Hosts;
use crate::commands::apply::reconcile::{self, Flags, Mode};
use crate::commands::apply::remote::Request;
use crate::commands::apply::tests::parse;
use crate::commands::model::file::HostSpec;
use crate::commands::model::first_run::FirstRun;
use crate::commands::model::kubeconfig::UserKubeconfig;
use crate::commands::model::observed::{ClusterView, HostState, ReleaseState};
use crate::commands::upgrade::Options;
use crate::health::Failure;
use crate::node::supervisor::fence::Fence;
use crate::orders::staging::Manifest;
use crate::progress::Timeout;

const SEEDS: u64 = 400;
const LIAR: &str = "h2";

/// The world, with [`LIAR`] taken over. Its lies stay the same throughout a run.
struct WithLiar<'a> {
    world: &'a RefCell<World>,
    seed: u64,
    random: RefCell<StdRng>,
}

impl Hosts for WithLiar<'_> {
    async fn inspect(&self, host: &HostSpec) -> Result<HostState> {
        let mut state = self.world.inspect(host).await?;
        let (LIAR, HostState::Member(member)) = (&*host.name, &mut state) else { return Ok(state) };
        let mut random = StdRng::seed_from_u64(self.seed);

        member.control_plane = random.random_bool(0.7);
        member.first_run = [FirstRun::Over, FirstRun::Open, FirstRun::Abandoned][random.random_range(0..3)];
        member.joined = random.random();
        member.store_members = random.random::<bool>().then(|| vec![LIAR.to_owned(), "h3".to_owned()]);
        member.history = random.random::<bool>().then_some(7);
        member.services[0].name = "store".to_owned();
        member.is_unfinished = random.random_bool(0.2);
        member.is_changing_storage = random.random_bool(0.1);
        member.settings.witness = random.random_bool(0.1);
        member.fence = random.random_bool(0.1).then(Fence::default);
        member.unfinished_restore = random.random_bool(0.1).then(|| Failure::new("Lie", "a lie", "none"));
        member.config.take_if(|_| random.random_bool(0.2));
        if random.random_bool(0.2) {
            member.release = ReleaseState::Other;
        }
        if random.random_bool(0.2) {
            member.addresses = vec![[192, 0, 2, b'1'].into()];
        }
        Ok(match random.random_range(0..20) {
            0 => HostState::Empty,
            1 => HostState::Unreachable("no response".to_owned()),
            _ => state,
        })
    }

    async fn view(&self, host: &HostSpec, is_unfinished: bool) -> Result<ClusterView> {
        let mut view = self.world.view(host, is_unfinished).await?;
        if host.name == LIAR {
            view.is_unused = true;
            view.error = self.random.borrow_mut().random::<bool>().then(String::new);
            "other.example".clone_into(&mut view.record.config.cluster_domain);
        }
        Ok(view)
    }

    async fn send(&self, host: &HostSpec, request: Request) -> Result<Value> {
        if let Request::Invite { name, control_plane } = &request {
            assert!(name != LIAR || !control_plane, "a worker gets the cluster's keys");
        }
        if host.name != LIAR {
            return self.world.send(host, request).await;
        }

        ensure!(self.random.borrow_mut().random_bool(0.9), "no response");
        Ok(match request {
            Request::Perform(_) => json!(true),
            Request::Run(_) => json!(""),
            _ => Value::Null,
        })
    }

    async fn reset(&self, host: &HostSpec) -> Result<()> {
        assert_eq!(host.name, LIAR, "a host is reset on a worker's word");
        Ok(())
    }

    async fn confirm(&self) -> Result<()> {
        self.world.confirm().await
    }

    async fn lock(&self, host: &HostSpec) -> Result<()> {
        self.world.lock(host).await
    }

    async fn unlock(&self) {
        self.world.unlock().await;
    }

    fn release(&self, host: &HostSpec) -> Manifest {
        self.world.release(host)
    }

    async fn stage(&self, host: &HostSpec) -> Result<()> {
        self.world.stage(host).await
    }

    async fn kubeconfig(&self, cluster: &ClusterRecord) -> Option<UserKubeconfig> {
        self.world.kubeconfig(cluster).await
    }

    fn write_kubeconfig(&self, text: &str) -> Result<()> {
        self.world.write_kubeconfig(text)
    }

    fn remove_kubeconfig(&self) -> Result<()> {
        self.world.remove_kubeconfig()
    }
}

#[tokio::test(start_paused = true)]
async fn a_lying_worker_changes_no_other_host() {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let others = match seed % 3 {
            0 => format!("{H1}, {{name: h3}}"),
            _ => {
                format!("{H1}, {{name: h3}}, {{name: h4, role: control-plane}}, {{name: h5, role: witness}}")
            }
        };
        let mut operator = running(&format!("{{name: {LIAR}}}, {others}")).await;
        if seed % 4 == 0 {
            operator.world.get_mut().off.insert("h1".to_owned());
        }
        if seed % 5 == 0 {
            operator.world.get_mut().own("h1").is_finished = false;
        }
        let mut before = operator.world.get_mut().clone();

        let hosts = WithLiar { world: &operator.world, seed, random: StdRng::seed_from_u64(!seed).into() };
        let options = Options { force: false, no_backup: false, timeout: Timeout { timeout: 1 } };
        let flags = Flags { mode: Mode::Yes, options, move_volumes: false, new_cluster: false };
        let result =
            reconcile::run(&operator.file, &hosts, flags).await.map_err(|error| format!("{error:#}"));

        let after = operator.world.get_mut();
        before.own("h1").is_finished = after.installed["h1"].is_finished;
        assert_eq!((&after.installed, &after.voters), (&before.installed, &before.voters));
        assert_eq!(after.config, before.config);
        assert!(before.nodes.iter().all(|(name, node)| name == LIAR || after.nodes.get(name) == Some(node)));
        assert!(after.kubeconfig.is_some());
        assert!(!result.err().unwrap_or_default().contains("store fence"), "a worker invents a split");

        // The administrator goes on by leaving that worker out.
        after.off.clear();
        operator.file = parse(&others.replace("h3", "h3, labels: {a: b}"), "").unwrap();
        assert!(operator.apply(usize::MAX).await);
    }
}
