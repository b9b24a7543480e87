//! A fair queue: one FIFO lane for each namespace, served round-robin, so that a long lane delays no other.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

pub(crate) struct FairQueue<T> {
    /// The items of each lane; empty lanes are removed.
    lanes: HashMap<Arc<str>, VecDeque<T>>,
    /// The name of each lane, the next to be served first.
    rotation: VecDeque<Arc<str>>,
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { lanes: HashMap::new(), rotation: VecDeque::new(), len: 0 }
    }
}

impl<T> std::fmt::Debug for FairQueue<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lanes").field("len", &self.len).finish_non_exhaustive()
    }
}

impl<T> FairQueue<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, lane: &str, item: T) {
        self.len += 1;
        if let Some(items) = self.lanes.get_mut(lane) {
            return items.push_back(item);
        }
        let lane = Arc::<str>::from(lane);
        self.rotation.push_back(lane.clone());
        self.lanes.insert(lane, VecDeque::from([item]));
    }

    /// The oldest item of the first lane in turn that `is_open`.
    pub(crate) fn pop(&mut self, is_open: impl Fn(&str) -> bool) -> Option<(Arc<str>, T)> {
        let turn = self.rotation.iter().position(|lane| is_open(lane))?;
        let lane = self.rotation.remove(turn)?;
        let items = self.lanes.get_mut(&lane)?;
        let item = items.pop_front()?;
        self.len -= 1;
        if items.is_empty() {
            self.lanes.remove(&lane);
        } else {
            self.rotation.push_back(lane.clone());
        }
        Some((lane, item))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_take_turns() {
        let mut lanes = FairQueue::default();
        (1..=3).for_each(|item| lanes.push("flood", item));
        lanes.push("quiet", 9);
        let order: Vec<_> = std::iter::from_fn(|| lanes.pop(|_| true)).map(|(_, item)| item).collect();
        assert_eq!((order, lanes.len()), (vec![1, 9, 2, 3], 0));
    }
}
