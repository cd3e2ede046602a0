//! Checks the rules of the log: some after each step, and the others when the world has come to rest.

use super::{Node, Table, World, member};

impl World {
    /// Rule 7: a point is on two disks before anybody sees it.
    pub(super) fn check_disks(&self, point: u32) {
        let has_point = |Node { disk, .. }: &&Node| {
            let mut tail = disk.end.tail.iter().flat_map(|it| it.points());
            disk.table.contains(&point) || tail.any(|it| it == point)
        };
        let disks = self.nodes.iter().filter(has_point).count();
        assert!(
            disks >= self.latest().1.replicas.min(2),
            "a write is seen from {disks} disks"
        );
    }

    /// Rule 4: a holder with a lease has in its table or its tail all that anybody has seen.
    pub(super) fn check_holders(&self) {
        for (index, node, core) in self.running() {
            let me = member(index, node.generation).node;
            let Some((epoch, seat)) = node.epoch.zip(node.seat) else {
                continue;
            };
            if self.configurations[epoch..]
                .iter()
                .all(|it| it.contains(&me))
            {
                let held = &self.configurations[epoch].layout.as_ref().unwrap().shares[seat].held;
                let tail = Table::from_iter(core.end().tail.iter().flat_map(|it| it.points()));
                let lacks = |it: &&u32| {
                    held.contains(**it) && !node.table.contains(it) && !tail.contains(it)
                };
                assert_eq!(
                    self.seen.iter().find(lacks),
                    None,
                    "node {index} would serve a stale read"
                );
            }
        }
    }

    /// Returns true if the running nodes take writes of all keys.
    pub fn is_serving(&self) -> bool {
        !self.needs_barrier() && self.latest().1.absent.is_empty()
    }

    /// Checks that the running nodes have settled, and that each write is whole, at most once, and there if answered.
    pub fn check_end(&self) {
        let (configuration, layout) = self.latest();
        assert!(
            self.is_serving() && layout.is_settled(),
            "the store does not settle"
        );
        for (member, share) in configuration.members.iter().zip(&layout.shares) {
            let held = |table: &Table| {
                Table::from_iter(table.iter().copied().filter(|it| share.held.contains(*it)))
            };
            assert_eq!(
                held(&self.nodes[member.voter as usize].table),
                held(&self.seen)
            );
        }
        for write in 0..=u8::MAX {
            let found = self
                .seen
                .iter()
                .filter(|point| **point as u8 == write)
                .count();
            let possible: &[usize] = match (
                self.answered.contains(&write),
                self.refused.contains(&write),
            ) {
                (true, _) => &[2],
                (_, true) => &[0],
                _ => &[0, 2],
            };
            assert!(
                possible.contains(&found),
                "write {write} has {found} effects"
            );
        }
    }
}
