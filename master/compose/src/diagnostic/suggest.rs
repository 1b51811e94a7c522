//! Suggests the name that the user probably meant when a word is misspelled.
//!
//! Invariant: the code is pure. A wrong suggestion is worse than none, so nothing is suggested unless a name is
//! similar.

/// Returns the word that `typed` is probably a misspelling of, or the first of several that are equally close.
pub fn closest_word<'a>(typed: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let typed = normalised(typed);
    let near = candidates.into_iter().filter_map(|one| Some((distance(&typed, &normalised(one))?, one)));
    near.min_by_key(|(distance, _)| *distance).map(|(_, candidate)| candidate)
}

/// Like [`closest_word`], for names of services, which may also be typed without their stack: `web` for `shop_web`.
pub fn closest<'a>(typed: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let wanted = normalised(typed);
    let near = candidates.into_iter().filter_map(|one| {
        let candidate = normalised(one);
        let stack = candidate.strip_suffix(&wanted).filter(|_| wanted.len() > 1);
        let is_without_stack = stack.is_some_and(|stack| stack.len() > 1 && stack.ends_with('_'));
        let distance = if is_without_stack { Some(1) } else { distance(&wanted, &candidate) };
        Some((distance?, one))
    });
    near.min_by_key(|(distance, _)| *distance).map(|(_, candidate)| candidate)
}

fn normalised(word: &str) -> String {
    word.to_lowercase().replace('-', "_")
}

/// Returns the edit distance between two words, if it is small for words of this length.
fn distance(typed: &str, candidate: &str) -> Option<usize> {
    let tolerated = 1 + candidate.len().min(typed.len()) / 4;
    // The edit distance is at least the difference in length.
    if typed.len() < 2 || candidate.len().abs_diff(typed.len()) > tolerated {
        return None;
    }
    Some(strsim::osa_distance(typed, candidate)).filter(|distance| *distance <= tolerated)
}

/// Returns `did you mean shop_web?` if there is a similar name.
pub fn did_you_mean<'a>(typed: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<String> {
    closest(typed, candidates).map(|candidate| format!("did you mean {candidate}?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_the_closest_name_for_a_typo() {
        let names = ["shop_web", "shop_db", "blog_web", "replicas", "depends_on", "environment", "n1"];
        for (typed, meant) in [
            ("shop_wbe", Some("shop_web")),
            ("shopweb", Some("shop_web")),
            ("Shop_Web", Some("shop_web")),
            ("web", Some("shop_web")),
            ("db", Some("shop_db")),
            ("blog_wbe", Some("blog_web")),
            ("replica", Some("replicas")),
            ("depends-on", Some("depends_on")),
            ("enviroment", Some("environment")),
            ("n2", Some("n1")),
            ("b", None),
            ("", None),
            ("payments", None),
            ("restart", None),
        ] {
            assert_eq!(closest(typed, names), meant, "{typed}");
        }
        assert_eq!(did_you_mean("shop_wbe", names).as_deref(), Some("did you mean shop_web?"));
    }
}
