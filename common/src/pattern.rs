//! Compiles the regular expressions of users.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use regex_lite::{Error, Regex, RegexBuilder};

/// Counted repetitions multiply each other: with the library's limit, `(a{500}){500}` takes 8 MB.
const MAX_COMPILED_BYTES: usize = 128 << 10;
const MAX_CACHED: usize = 256;

pub(crate) fn compile(pattern: &str) -> Result<Regex, Error> {
    RegexBuilder::new(pattern).size_limit(MAX_COMPILED_BYTES).build()
}

/// Matches a stored pattern. Specs keep only its text, because thousands of compiled ones would take gigabytes.
pub(crate) fn is_match(pattern: &str, text: &str) -> bool {
    static CACHE: Mutex<BTreeMap<String, Option<Regex>>> = Mutex::new(BTreeMap::new());
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if !cache.contains_key(pattern) {
        if cache.len() == MAX_CACHED {
            cache.pop_last();
        }
        cache.insert(pattern.to_owned(), Regex::new(pattern).ok());
    }
    cache.get(pattern).and_then(Option::as_ref).is_some_and(|regex| regex.is_match(text))
}

#[cfg(test)]
mod tests {
    use serde::{
        Deserialize as _,
        de::value::{Error, StrDeserializer},
    };

    use crate::{metric::SeriesSelector, placement::constraint::Constraint};

    #[test]
    fn a_pattern_that_multiplies_is_rejected_unless_it_is_stored() {
        for (pattern, is_accepted) in
            [("[a-z]{1,253}", true), (&"a|b?".repeat(250), true), ("(a{500}){500}", false)]
        {
            let constraint = format!("node.hostname regex {pattern}");
            assert_eq!(constraint.parse::<Constraint>().is_ok(), is_accepted, "{pattern}");
            assert_eq!(
                format!("up{{a=~\"{pattern}\"}}").parse::<SeriesSelector>().is_ok(),
                is_accepted,
                "{pattern}"
            );
            assert!(Constraint::deserialize(StrDeserializer::<Error>::new(&constraint)).is_ok());
        }
    }
}
