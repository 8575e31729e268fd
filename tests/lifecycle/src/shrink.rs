//! Removes steps from a sequence while it still fails.

use anyhow::Result;

/// Tries without halves, then quarters, and so on down to single steps. The last step, which shows the fault, stays. `fails` is called
/// at most `runs` times.
pub(crate) fn shrink<T: Clone>(
    mut steps: Vec<T>,
    mut runs: usize,
    mut fails: impl FnMut(&[T]) -> Result<bool>,
) -> Result<Vec<T>> {
    let mut length: usize = steps.len() / 2;
    while length > 0 {
        // From the end: a step is more often needed by later ones than by earlier ones.
        let mut end: usize = steps.len() - 1;
        while end > 0 && runs > 0 {
            let start: usize = end.saturating_sub(length);
            let fewer: Vec<T> = [&steps[..start], &steps[end..]].concat();
            runs -= 1;
            if fails(&fewer)? {
                steps = fewer;
            }
            end = start;
        }
        length /= 2;
    }
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_steps_that_matter_stay() {
        let fails = |steps: &[u32]| Ok([3, 17, 39].iter().all(|needed| steps.contains(needed)));
        assert_eq!(shrink((0..40).collect(), 100, fails).unwrap(), [3, 17, 39]);
        assert_eq!(shrink((0..40).collect(), 0, fails).unwrap().len(), 40);
    }
}
