//! Divides items into messages of a limited size. An item that exceeds the limit gets its own message.

/// The items of one message.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch<T> {
    /// What the items have in common, such as their receiver.
    pub target: T,
    /// The indexes of the items, in their original order.
    pub indexes: Vec<usize>,
}

/// Returns how many items from the start of `sizes` fit into one message. The first item always fits.
pub fn fitting(sizes: impl IntoIterator<Item = usize>, max_size: usize) -> usize {
    let mut total = 0;
    let fits = |(nth, size): &(usize, usize)| {
        total += size;
        total <= max_size || *nth == 0
    };
    sizes.into_iter().enumerate().take_while(fits).count()
}

/// Divides items into messages. Each item is given as (target, index, size). Items with the same target
/// keep their order.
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
    // Interleave the targets, so that a caller that sends a few batches at a time does not send all of
    // them to the same target.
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
