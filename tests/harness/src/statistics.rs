//! Percentiles of measurements.

/// Returns the nearest-rank percentile for a `quantile` between 0 and 1, or `None` if there are no values.
pub fn percentile<T: Copy + PartialOrd>(values: &[T], quantile: f64) -> Option<T> {
    let is_nan = |value: &T| value.partial_cmp(value).is_none();
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(|one, other| one.partial_cmp(other).unwrap_or_else(|| is_nan(one).cmp(&is_nan(other))));
    let rank = (sorted.len() as f64 * quantile).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied()
}

/// Returns the middle value, or the higher of the two in the middle, so that a limit on a cost errs on the strict side.
/// It is NaN if there are no values.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    percentile(&Vec::from_iter(values), 0.5 + f64::EPSILON).unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let values: Vec<u32> = (1..=100).rev().collect();
        assert_eq!([0.0, 0.5, 0.99, 1.0].map(|quantile| percentile(&values, quantile)), [1, 50, 99, 100].map(Some));
        assert_eq!(percentile(&[7], 0.5), Some(7));
        assert_eq!(percentile::<u32>(&[], 0.5), None);
    }

    #[test]
    fn median_of_an_even_count_is_the_higher_value() {
        for count in 1..100 {
            assert_eq!(median((0..count).map(f64::from)), f64::from(count / 2));
        }
        assert_eq!(median([f64::NAN, 2.0, 1.0]), 2.0);
    }
}
