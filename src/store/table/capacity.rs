//! Keeps the capacity of the table's vectors close to their length, both while they grow and while they shrink.

/// Prepares `items` for holding `len` items, which must be at least its current length.
///
/// The items move to a new allocation if the old one is too small or much too large. A vector that doubled its
/// capacity would leave a quarter of it unused on average.
pub(super) fn fit<T>(items: &mut Vec<T>, len: usize) {
    // With only four sizes for each doubling, another vector can soon reuse the allocation that is freed here.
    let step = (len.next_power_of_two() / 8).max(1);
    let wanted = len.next_multiple_of(step);
    if items.capacity() < len || items.capacity() > wanted + wanted / 4 {
        let mut moved = Vec::with_capacity(wanted);
        moved.append(items);
        *items = moved;
    }
}
