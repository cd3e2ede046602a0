//! How items are divided into messages of a limited size. An item that is larger has a message of its own.

/// The items of one message.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch<T> {
    /// What they have in common, such as their receiver.
    pub target: T,
    /// Their indexes, in the order in which they came.
    pub indexes: Vec<usize>,
}

/// How many of the first items with these sizes go into one message.
pub fn fitting(sizes: impl IntoIterator<Item = usize>, max_size: usize) -> usize {
    let mut total = 0;
    let fits = |(nth, size): &(usize, usize)| {
        total += size;
        total <= max_size || *nth == 0
    };
    sizes.into_iter().enumerate().take_while(fits).count()
}

/// Divides items, each a target, an index and a size, into messages. Those of a target keep their order.
pub fn batches<T: PartialEq + Copy>(
    items: impl IntoIterator<Item = (T, usize, usize)>,
    max_size: usize,
) -> Vec<Batch<T>> {
    let mut groups: Vec<(T, Vec<(usize, usize)>)> = Vec::new();
    for (target, index, size) in items {
        match groups.iter_mut().find(|(known, _)| *known == target) {
            Some((_, group)) => group.push((index, size)),
            None => groups.push((target, vec![(index, size)])),
        }
    }
    let mut batches = Vec::new();
    for (target, mut group) in groups {
        while let count @ 1.. = fitting(group.iter().map(|(_, size)| *size), max_size) {
            let indexes = group.drain(..count).map(|(index, _)| index).collect();
            batches.push(Batch { target, indexes });
        }
    }
    // A caller that sends a few at a time must not send all of them to one target.
    batches.sort_unstable_by_key(|batch| batch.indexes[0]);
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_one_target_keep_their_order_and_a_large_one_goes_alone() {
        let items = [
            ('a', 0, 4),
            ('b', 1, 4),
            ('a', 2, 6),
            ('a', 3, 11),
            ('a', 4, 0),
        ];
        let expected = [
            ('a', vec![0, 2]),
            ('b', vec![1]),
            ('a', vec![3]),
            ('a', vec![4]),
        ];
        let expected = expected.map(|(target, indexes)| Batch { target, indexes });
        assert_eq!(batches(items, 10), expected);
        assert_eq!(fitting([], 10), 0);
    }
}
