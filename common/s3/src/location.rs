//! Parses `s3://BUCKET/PREFIX`.

use std::fmt;

pub const SCHEME: &str = "s3://";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Location {
    pub bucket: String,
    /// Either empty or ending in `/`.
    pub prefix: String,
}

impl S3Location {
    /// Rejects path segments that would be removed from a request's URL, but not from a listing's prefix.
    #[must_use]
    pub fn parse(url: &str) -> Option<Self> {
        let path = url.strip_prefix(SCHEME)?.trim_end_matches('/');
        if path.split('/').any(|part| ["", ".", ".."].contains(&part)) {
            return None;
        }
        Some(match path.split_once('/') {
            Some((bucket, prefix)) => Self { bucket: bucket.to_owned(), prefix: format!("{prefix}/") },
            None => Self { bucket: path.to_owned(), prefix: String::new() },
        })
    }

    pub(crate) fn key(&self, relative: &str) -> String {
        format!("{}{relative}", self.prefix)
    }
}

impl fmt::Display for S3Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{SCHEME}{}/{}", self.bucket, self.prefix).trim_end_matches('/'))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn accepted_locations_round_trip_and_survive_url_normalization(url in "s3://[ab./]{0,9}") {
            if let Some(location) = S3Location::parse(&url) {
                prop_assert_eq!(location.to_string(), url.trim_end_matches('/'));
                let request = format!("http://host/{}/{}", location.bucket, location.key("key"));
                prop_assert_eq!(url::Url::parse(&request).unwrap().to_string(), request);
            }
        }
    }
}
