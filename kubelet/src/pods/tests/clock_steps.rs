//! The clocks of the node and of the API server step both ways, while containers, sandboxes and the kubelet die.
//! Once the clocks are right, the pod must run again, with a valid token.

use jiff::{SignedDuration, Timestamp};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::fixture::{exec, pass, single};
use super::wall_clock::{self, WallClock};
use super::*;
use crate::cri::Runtime;
use crate::cri::message::{ContainerState, PodSandboxState, StopPodSandboxRequest};
use crate::managers::housekeeping;

const SEEDS: u64 = 12;
const EVENTS: usize = 12;
/// From the drift of a clock without NTP to a host without a hardware clock.
const OFFSET_MINUTES: [i64; 9] = [-500_000, -600, -35, -3, 0, 3, 35, 600, 500_000];
/// The longest crash back-off, after a step back of nearly as much.
const SETTLE_SECONDS: u64 = 360;
const TOKEN_SECONDS: i64 = 600;
/// What validators allow a token.
const LEEWAY_SECONDS: i64 = 60;

#[derive(Clone, Copy, Debug)]
enum Event {
    NodeClock(i64),
    ServerClock(i64),
    ContainerExit,
    SandboxLoss,
    KubeletRestart,
    /// The sandbox and the kubelet end, and the node comes back with this offset.
    Reboot(i64),
}

impl Event {
    fn draw(random: &mut StdRng) -> Self {
        let minutes = *OFFSET_MINUTES.choose(random).unwrap();
        let all = [
            Self::NodeClock(minutes),
            Self::ServerClock(minutes),
            Self::ContainerExit,
            Self::SandboxLoss,
            Self::KubeletRestart,
            Self::Reboot(minutes),
        ];
        *all.choose(random).unwrap()
    }
}

struct Simulation {
    node: Node,
    clock: WallClock,
    /// Owns the current kubelet's loops.
    loops: Drain,
}

#[tokio::test(start_paused = true)]
async fn a_pod_runs_with_a_valid_token_once_the_clocks_are_right() {
    for seed in 0..std::env::var("WINDLASS_SEEDS").map_or(SEEDS, |count| count.parse().unwrap()) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut simulation = Simulation::start().await;

        let events = Vec::from_iter((0..EVENTS).map(|_| Event::draw(&mut random)));
        for event in &events {
            simulation.apply(*event).await;
            pass(*[0, 1, 15, 90].choose(&mut random).unwrap()).await;
        }

        let mut corrections = [Event::NodeClock(0), Event::ServerClock(0)];
        corrections.rotate_left(random.random_range(0..2));
        for correction in corrections {
            pass(15).await;
            simulation.apply(correction).await;
        }
        pass(SETTLE_SECONDS).await;

        let node = &simulation.node;
        let context = format!("seed {seed}: {events:?}");
        assert_eq!((node.is_ready(), simulation.running().await), (true, (1, 1)), "{context}");
        let age = simulation.token_age();
        assert!((-LEEWAY_SECONDS..TOKEN_SECONDS).contains(&age), "the token is {age} s old; {context}");

        let calls = node.calls_of("start").len();
        pass(60).await;
        assert_eq!(node.calls_of("start").len(), calls, "{context}");

        simulation.loops.begin();
        node.pods().stop();
    }
}

impl Simulation {
    async fn start() -> Self {
        let mut simulation = Self { clock: WallClock::start(), node: Node::new(), loops: Drain::new() };
        simulation.apply(Event::ServerClock(0)).await;

        let mut spec = single(json!({
            "volumeMounts": [{"name": "token", "mountPath": "/token"}],
            "readinessProbe": exec("true"),
        }));
        let source = json!({"serviceAccountToken": {"path": "token", "expirationSeconds": TOKEN_SECONDS}});
        spec["volumes"] = json!([{"name": "token", "projected": {"sources": [source]}}]);

        simulation.node.create(simulation.node.kubelet(), spec).await;
        simulation.start_loops();
        simulation
    }

    fn start_loops(&mut self) {
        self.loops = Drain::new();
        self.loops.spawn_until_drain("housekeeping", housekeeping::run(self.node.pods()));
    }

    async fn apply(&mut self, event: Event) {
        match event {
            Event::NodeClock(minutes) => self.clock.set_offset(SignedDuration::from_mins(minutes)),
            Event::ServerClock(minutes) => {
                *self.node.server.clock_offset.lock() = Some(SignedDuration::from_mins(minutes));
            }
            Event::ContainerExit => self.node.exit("a", 1).await,
            Event::SandboxLoss => {
                self.stop_sandboxes().await;
                self.node.exit("a", 137).await;
            }
            Event::KubeletRestart => self.restart_kubelet().await,
            Event::Reboot(minutes) => {
                self.node.pods().stop();
                self.clock.set_offset(SignedDuration::from_mins(minutes));
                self.stop_sandboxes().await;
                self.node.runtime.exit("a", 255);
                self.restart_kubelet().await;
            }
        }
    }

    async fn restart_kubelet(&mut self) {
        self.loops.begin();
        self.node.restart(json!({})).await;
        self.start_loops();
    }

    async fn stop_sandboxes(&self) {
        let runtime = &self.node.runtime;
        for sandbox in runtime.list_pod_sandbox(Default::default()).await.unwrap().items {
            runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: sandbox.id }).await.unwrap();
        }
    }

    /// How many sandboxes and containers run.
    async fn running(&self) -> (usize, usize) {
        let sandboxes = self.node.runtime.list_pod_sandbox(Default::default()).await.unwrap().items;
        let containers = self.node.runtime.list_containers(Default::default()).await.unwrap().containers;
        (
            sandboxes.iter().filter(|sandbox| sandbox.state() == PodSandboxState::SandboxReady).count(),
            containers
                .iter()
                .filter(|container| container.state() == ContainerState::ContainerRunning)
                .count(),
        )
    }

    /// Seconds since the pod's token was issued, by the true time.
    fn token_age(&self) -> i64 {
        let file = self.node.directory.path().join("memory/u/token/token");
        let issued: Timestamp = std::fs::read_to_string(file).unwrap().parse().unwrap();
        wall_clock::true_time().duration_since(issued).as_secs()
    }
}
