//! Draws the lives of a volume, and compares the ranking with a model in which each copy is the list of its writes.

use std::collections::BTreeMap;

use jiff::Timestamp;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use super::{History, Kind, MAX_EVENTS, Predecessor, Provenance};

const NODES: [&str; 4] = ["w1", "w2", "w3", "w4"];
/// What may be wrong with a clock, in seconds: ten hours or ten years, either way.
const OFFSETS: [i64; 5] = [0, 36_000, -36_000, 315_360_000, -315_360_000];

#[derive(Clone, Debug)]
struct Data {
    writes: Vec<i64>,
    generation: u32,
}

#[derive(Debug)]
struct Backup {
    data: Data,
    created: Timestamp,
    is_consistent: bool,
    /// An earlier release has written its index.
    is_legacy: bool,
}

#[derive(Debug)]
struct Life {
    history: History,
    home: &'static str,
    disks: BTreeMap<&'static str, Data>,
    backups: Vec<Backup>,
    events: usize,
}

impl Life {
    fn draw(seed: u64, steps: i64) -> Self {
        Self::draw_with_clocks(seed, steps, &[0])
    }

    /// Each step is that of one of three control planes, whose clocks now and then jump to one of the `offsets`.
    fn draw_with_clocks(seed: u64, steps: i64, offsets: &[i64]) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut clocks = [0; 3];
        let disks = [(NODES[0], Data { writes: Vec::new(), generation: 0 })].into();
        let mut life =
            Self { history: History::default(), home: NODES[0], disks, backups: Vec::new(), events: 0 };

        for second in 0..steps {
            let offset = &mut clocks[random.random_range(0..3)];
            if random.random_ratio(1, 3) {
                *offset = *offsets.choose(&mut random).unwrap();
            }

            life.write(second * 2);
            life.step(&mut random, Timestamp::from_second(second + *offset).unwrap());
            life.write(second * 2 + 1);
        }
        life
    }

    fn write(&mut self, row: i64) {
        self.disks.get_mut(self.home).unwrap().writes.push(row);
    }

    fn step(&mut self, random: &mut SmallRng, now: Timestamp) {
        let source = self.home;
        let target = NODES.into_iter().filter(|node| *node != source).choose(random).unwrap();
        let history = self.history.clone();

        let (node, data, history) = match (random.random_range(0..7), self.backups.choose(random)) {
            (0, _) => (target, self.disks.remove(source).unwrap(), history.moved(source, target)),
            (kind @ (1 | 2), Some(Backup { data, created, .. })) => {
                let predecessor = Some(Predecessor { generation: data.generation, backup: Some(*created) });
                let (kind, node) = if kind == 1 { (Kind::Recovery, target) } else { (Kind::Restore, source) };
                (node, data.clone(), history.then(kind, node, predecessor, &[source]))
            }
            (3, _) => {
                let (node, data) = self.disks.iter().choose(random).unwrap();
                let predecessor = Some(Predecessor { generation: data.generation, backup: None });
                (*node, data.clone(), history.then(Kind::Adoption, node, predecessor, &[source]))
            }
            (4, _) if random.random_ratio(1, 3) => {
                let data = Data { writes: vec![random.random_range(i64::MIN..0)], generation: 0 };
                let kind = *[Kind::Restore, Kind::Import].choose(random).unwrap();
                (source, data, history.then(kind, source, None, &[]))
            }
            _ => {
                let data = self.disks[source].clone();
                let is_legacy = random.random_ratio(1, 6);
                self.backups.push(Backup { data, created: now, is_consistent: random.random(), is_legacy });
                return;
            }
        };

        self.disks.insert(node, Data { generation: history.generation(), ..data });
        self.history = serde_json::from_str(&serde_json::to_string(&history).unwrap()).unwrap();
        self.home = node;
        self.events += 1;
    }

    /// Each copy with its writes.
    fn copies(&self) -> Vec<((&[i64], Provenance<'_>), Provenance<'_>)> {
        let disks = self
            .disks
            .iter()
            .map(|(node, data)| (data, Provenance::Disk { node, generation: Some(data.generation) }));
        let backups = self.backups.iter().map(|Backup { data, created, is_consistent, is_legacy }| {
            let generation = (!is_legacy).then_some(data.generation);
            (data, Provenance::Archive { created: *created, is_consistent: *is_consistent, generation })
        });
        backups.chain(disks).map(|(data, provenance)| ((&data.writes[..], provenance), provenance)).collect()
    }
}

#[test]
fn a_copy_is_given_up_only_if_it_has_writes_that_the_volume_lacks() {
    let mut found = [0; 2];
    for seed in 0..2000 {
        let life = Life::draw(seed, 1 + i64::try_from(seed % 30).unwrap());
        let current = &life.disks[life.home].writes;
        let ranked = life.history.rank(Timestamp::MAX, life.copies());
        assert_eq!(ranked[0].copy.0, current, "seed {seed}");

        for entry in ranked {
            let (writes, provenance) = entry.copy;
            let has_diverged = !current.starts_with(writes);
            assert!(has_diverged || !entry.is_given_up, "seed {seed}: {provenance:?} in {life:?}");

            let is_legacy = matches!(provenance, Provenance::Archive { generation: None, .. });
            if life.events <= MAX_EVENTS && !is_legacy {
                assert_eq!(entry.is_given_up, has_diverged, "seed {seed}: {provenance:?} in {life:?}");
            }
            found[usize::from(matches!(provenance, Provenance::Disk { .. }))] +=
                usize::from(entry.is_given_up);
        }
    }
    assert!(found.iter().all(|count| *count > 1000), "{found:?}");
}

#[test]
fn the_first_archive_has_the_most_writes_of_the_consistent_ones() {
    for seed in 0..2000 {
        let mut life = Life::draw(seed, MAX_EVENTS.try_into().unwrap());
        let current = life.disks[life.home].writes.clone();
        life.disks.clear();
        life.backups.retain(|backup| !backup.is_legacy);

        let usable = life
            .backups
            .iter()
            .filter(|backup| backup.is_consistent && current.starts_with(&backup.data.writes));
        if let Some(best) = usable.max_by_key(|backup| backup.data.writes.len()) {
            let ranked = life.history.rank(Timestamp::MAX, life.copies());
            assert_eq!(ranked[0].copy.0, best.data.writes, "seed {seed}");
        }
    }
}

#[test]
fn wrong_clocks_give_up_no_write_of_the_volume_and_the_next_backup_is_the_best() {
    for seed in 0..1000 {
        let steps = 1 + i64::try_from(seed % 30).unwrap();
        let mut life = Life::draw_with_clocks(seed, steps, &OFFSETS);
        let current = life.disks[life.home].clone();
        let now = Timestamp::from_second(steps).unwrap();
        assert_eq!(life.history.rank(now, life.copies())[0].copy.0, current.writes, "seed {seed}");

        // A wrong date may give up an archive, but then another one has all its writes.
        life.disks.clear();
        let ranked = life.history.rank(now, life.copies());
        for entry in ranked.iter().filter(|entry| current.writes.starts_with(entry.copy.0)) {
            let mut usable = ranked.iter().filter(|other| !other.is_given_up);
            assert!(usable.any(|other| other.copy.0.starts_with(entry.copy.0)), "seed {seed}: {life:?}");
        }

        life.backups.push(Backup {
            data: current.clone(),
            created: now,
            is_consistent: true,
            is_legacy: false,
        });
        assert_eq!(life.history.rank(now, life.copies())[0].copy.0, current.writes, "seed {seed}");
    }
}

#[test]
fn a_history_that_was_rolled_back_catches_up() {
    for seed in 0..200 {
        let [earlier, later] = [3, 8].map(|steps| Life::draw(seed, steps).history);
        assert_eq!(earlier.clone().caught_up_with(&later), later);
        assert_eq!(later.clone().caught_up_with(&earlier), later);
    }
}

#[test]
fn an_event_of_a_later_release_gives_nothing_up() {
    let json = r#"[{"generation": 1, "kind": "clone", "node": "w2", "left": ["w1"], "more": 1}]"#;
    let history: History = serde_json::from_str(json).unwrap();
    let disk = Provenance::Disk { node: "w1", generation: Some(0) };

    assert!(!history.has_given_up(disk));
    assert!(serde_json::from_str::<History>(&json.replace("clone", "recovery")).unwrap().has_given_up(disk));
}

#[test]
fn a_node_cannot_inflate_a_history() {
    let honest = Life::draw(1, 30).history;
    assert_eq!(honest.0.len(), MAX_EVENTS);
    assert_eq!(History::default().caught_up_with_report(&honest), honest);

    let long_name = honest.clone().moved("w1", &"x".repeat(5000));
    let many_nodes = honest.clone().then(Kind::Adoption, "w1", None, &["w2"; 1000]);
    for inflated in [long_name, many_nodes] {
        assert_eq!(honest.clone().caught_up_with_report(&inflated), honest);
    }
}
