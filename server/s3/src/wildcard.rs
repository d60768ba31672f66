//! The wildcard patterns of bucket policies: `*` matches any text, and `?` any one character.

/// Returns whether `pattern` matches all of `text`.
///
/// Only the last `*` is ever retried, so the time is at most the length of the text times that of the pattern after its
/// first `*`.
pub(crate) fn matches(pattern: &str, text: &str) -> bool {
    let (mut pattern, mut text) = (pattern.chars(), text.chars());
    let mut retry = None;
    loop {
        let wanted = pattern.next();
        if wanted == Some('*') {
            if pattern.as_str().is_empty() {
                return true;
            }
            retry = Some((pattern.clone(), text.clone()));
            continue;
        }
        match (wanted, text.next()) {
            (None, None) => return true,
            (Some(wanted), Some(found)) if wanted == '?' || wanted == found => {}
            _ => {
                let Some((after_star, skipped)) = &mut retry else { return false };
                if skipped.next().is_none() {
                    return false;
                }
                (pattern, text) = (after_star.clone(), skipped.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::env::Rng;

    /// The definition, which takes exponential time.
    fn reference(pattern: &[char], text: &[char]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            (['*', rest @ ..], _) => (0..=text.len()).any(|skipped| reference(rest, &text[skipped..])),
            ([wanted, rest @ ..], [found, others @ ..]) => {
                (*wanted == '?' || wanted == found) && reference(rest, others)
            }
            (_, []) => false,
        }
    }

    #[test]
    fn random_patterns_match_as_defined() {
        let mut rng = Rng::from_seed(1);
        let mut word = |letters: &[char]| -> Vec<char> {
            (0..rng.below(8)).map(|_| *rng.choose(letters).unwrap()).collect()
        };
        for _ in 0..20_000 {
            let (pattern, text) = (word(&['a', 'ü', '*', '?']), word(&['a', 'ü', '*']));
            let expected = reference(&pattern, &text);
            let (pattern, text) = (String::from_iter(pattern), String::from_iter(text));
            assert_eq!(matches(&pattern, &text), expected, "{pattern} on {text}");
        }
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        assert!(!matches(&format!("{}b", "*a".repeat(500)), &"a".repeat(1_024)));
    }
}
