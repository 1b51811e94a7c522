//! Compiles the regular expressions of users.

use regex_lite::{Error, Regex, RegexBuilder};

/// Counted repetitions multiply each other: with the library's limit, `(a{500}){500}` takes 8 MB.
const MAX_COMPILED_BYTES: usize = 128 << 10;

pub(crate) fn compile(pattern: &str) -> Result<Regex, Error> {
    RegexBuilder::new(pattern).size_limit(MAX_COMPILED_BYTES).build()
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
