//! A worker that gives arbitrary responses to `wladm apply`, or none.

use std::cell::{Cell, RefCell};

use anyhow::{Result, bail, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster_file::{HostSpec, State};
use wladm_host::deadline::Deadline;
use wladm_host::health::Failure;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::orders::staging::Manifest;
use wladm_host::progress::Timeout;

use super::world::World;
use super::{H1, running};
use crate::apply::hosts::Hosts;
use crate::apply::limits::Limits;
use crate::apply::reconcile::{self, Flags, Mode};
use crate::apply::remote::Request;
use crate::apply::tests::parse;
use crate::model::first_run::FirstRun;
use crate::model::kubeconfig::UserKubeconfig;
use crate::model::observed::{ClusterView, HostState, ReleaseState};
use crate::upgrade::Options;

const SEEDS: u64 = 400;
const LIAR: &str = "h2";
const OPTIONS: Options = Options { force: false, no_backup: false, timeout: Timeout { timeout: 1 } };
const FLAGS: Flags = Flags { mode: Mode::Yes, options: OPTIONS, move_volumes: false, new_cluster: false };

/// The world, with [`LIAR`] taken over. Its lies stay the same throughout a run.
struct WithLiar<'a> {
    world: &'a RefCell<World>,
    seed: u64,
    random: RefCell<StdRng>,
    /// Whether a call to it has failed, after which it must cost the run no further deadline.
    has_failed: Cell<bool>,
}

impl<'a> WithLiar<'a> {
    fn new(world: &'a RefCell<World>, seed: u64) -> Self {
        Self { world, seed, random: StdRng::seed_from_u64(!seed).into(), has_failed: Cell::new(false) }
    }

    fn chance(&self, probability: f64) -> bool {
        self.random.borrow_mut().random_bool(probability)
    }

    /// Lets a call to the liar fail, or get no response.
    async fn disrupt(&self, host: &HostSpec) -> Result<()> {
        if host.name != LIAR {
            return Ok(());
        }
        assert!(!self.has_failed.get(), "a worker that has failed is called again");

        self.has_failed.set(self.chance(0.1));
        if self.has_failed.get() && self.chance(0.5) {
            return Deadline::after(Limits::of_query(OPTIONS.timeout).time).run(std::future::pending()).await;
        }
        ensure!(!self.has_failed.get(), "an error");
        Ok(())
    }
}

impl Hosts for WithLiar<'_> {
    async fn inspect(&self, host: &HostSpec) -> Result<HostState> {
        self.disrupt(host).await?;
        let mut state = self.world.inspect(host).await?;
        let (LIAR, HostState::Member(member)) = (&*host.name, &mut state) else { return Ok(state) };
        let mut random = StdRng::seed_from_u64(self.seed);

        member.control_plane = random.random_bool(0.7);
        member.first_run = [FirstRun::Over, FirstRun::Open, FirstRun::Abandoned][random.random_range(0..3)];
        member.joined = random.random();
        member.store_members =
            if random.random() { vec![LIAR.to_owned(), "h3".to_owned()] } else { Vec::new() };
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
        match random.random_range(0..20) {
            0 => return Ok(HostState::Empty),
            1 => return Ok(HostState::Unreachable("no response".to_owned())),
            2 => "h1".clone_into(&mut member.name),
            3 => member.cas.clear(),
            4 => member.release = ReleaseState::Newer,
            5 | 6 => member.settings.data_dir = Some("/other".into()),
            _ => {}
        }
        Ok(state)
    }

    async fn view(&self, host: &HostSpec) -> Result<ClusterView> {
        let mut view = self.world.view(host).await?;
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
        if let Request::ConfigureAll { config, skip } = &request
            && !skip.iter().any(|name| name == LIAR)
            && self.chance(0.5)
        {
            // Its agent reports a failure, and the workers after it get no order.
            let skip = vec![LIAR.to_owned(), "h3".to_owned()];
            self.world.send(host, Request::ConfigureAll { config: config.clone(), skip }).await?;
            bail!("stopped at {LIAR}");
        }
        if host.name != LIAR {
            return self.world.send(host, request).await;
        }

        self.disrupt(host).await?;
        Ok(match request {
            _ if self.chance(0.1) => json!(4711),
            Request::Perform(_) => json!(true),
            Request::Run(_) => json!(""),
            _ => Value::Null,
        })
    }

    async fn reset(&self, host: &HostSpec) -> Result<()> {
        if host.name == LIAR {
            return self.disrupt(host).await;
        }
        assert_eq!(host.state, State::Absent, "a host is reset on a worker's word");
        self.world.reset(host).await
    }

    async fn confirm(&self) -> Result<()> {
        self.world.confirm().await
    }

    async fn lock(&self, host: &HostSpec) -> Result<()> {
        assert_ne!(host.name, LIAR, "the cluster's lock waits for a worker");
        self.world.lock(host).await
    }

    async fn unlock(&self) {
        self.world.unlock().await;
    }

    fn release(&self, host: &HostSpec) -> Manifest {
        self.world.release(host)
    }

    async fn stage(&self, host: &HostSpec) -> Result<()> {
        self.disrupt(host).await?;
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

        let hosts = WithLiar::new(&operator.world, seed);
        let result =
            reconcile::run(&operator.file, &hosts, FLAGS).await.map_err(|error| format!("{error:#}"));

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

#[tokio::test(start_paused = true)]
async fn work_that_does_not_need_the_liar_completes() {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut operator = running(&format!("{{name: {LIAR}}}, {H1}, {{name: h3}}, {{name: h4}}")).await;
        let others = format!(
            "{H1}, {{name: h3, dataDir: /disk, labels: {{a: b}}}}, {{name: h4, state: absent}}, {{name: h5}}, \
             {{name: h6, role: control-plane}}"
        );
        let config = if seed % 2 == 0 { "extraSANs: [api.example]" } else { "" };
        operator.world.get_mut().release += u32::from(seed % 3 == 0);

        let file = parse(&format!("{{name: {LIAR}}}, {others}"), config).unwrap();
        let hosts = WithLiar::new(&operator.world, seed);
        let result = reconcile::run(&file, &hosts, FLAGS).await.map_err(|error| format!("{error:#}"));

        let world = operator.world.borrow();
        let mut expected = parse(&others, config).unwrap();
        // A liar that has talked itself out of the cluster counts as a new host, for which a drain waits.
        expected.hosts.retain(|host| host.name != "h4" || world.nodes.contains_key(LIAR));
        assert!(world.matches(&expected), "{result:?}");
        assert!(world.locked.is_empty());
        match result {
            Ok(()) => assert!(!hosts.has_failed.get()),
            Err(error) => assert!(error.contains(LIAR), "{error}"),
        }
    }
}
