//! Splits a list into consecutive groups of bounded size, for messages, pages and log entries.

/// Groups consecutive entries so that the total `size` of each group is at most `most`. A larger entry is a group of
/// its own. An empty list gives no group.
pub fn by_size<T>(
    entries: impl IntoIterator<Item = T>,
    most: usize,
    size: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    let mut filled = 0usize;
    for entry in entries {
        let bytes = size(&entry);
        match groups.last_mut() {
            Some(group) if filled.saturating_add(bytes) <= most => group.push(entry),
            _ => {
                filled = 0;
                groups.push(vec![entry]);
            }
        }
        filled = filled.saturating_add(bytes);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::by_size;

    #[test]
    fn batches_are_maximal_and_preserve_order() {
        for (sizes, expected) in [
            (vec![], vec![]),
            (vec![3, 7, 1], vec![vec![3, 7], vec![1]]),
            (vec![20, 1, 20, 5, 5, 1], vec![vec![20], vec![1], vec![20], vec![5, 5], vec![1]]),
            (vec![0, 0, usize::MAX, 0], vec![vec![0, 0], vec![usize::MAX], vec![0]]),
        ] {
            assert_eq!(by_size(sizes, 10, |size| *size), expected);
        }
    }
}
