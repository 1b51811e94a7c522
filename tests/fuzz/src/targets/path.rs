//! Normalization agrees with the `url` crate, and no spelling of a path avoids the rules of its route.
//!
//! Input: eight bytes that select what a server does to the path, and the path.

#[path = "../../../../agent/core/src/routes/path.rs"]
#[allow(dead_code)]
mod normalization;

use std::sync::LazyLock;

use skein_agent_core::routes::matcher::RouteMatcher;
use skein_common::random::SplitMix64;
use url::Url;

use self::normalization::{has_dot_segment, normalize};
use crate::agent::matcher_tests::{SERVER_STEPS, assert_no_bypass, forward, matcher, random_path};

static MATCHER: LazyLock<RouteMatcher<&str>> = LazyLock::new(matcher);

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut random = SplitMix64::new(0);
    (0..200)
        .map(|_| [&random.next_u64().to_le_bytes(), random_path(&mut random).as_bytes()].concat())
        .collect()
}

pub(crate) fn check(input: &[u8]) -> Option<()> {
    let (steps, path) = input.split_first_chunk::<8>()?;
    let path = str::from_utf8(path).ok()?;
    let normal = normalize(path)?;
    assert!(normal.starts_with('/') && !normal.contains("//") && !has_dot_segment(&normal), "{path}");
    assert_eq!(normalize(&normal).as_ref(), Some(&normal), "{path}");
    // A URL keeps empty segments, and escapes or interprets other characters.
    if !path.contains("//") && path.chars().all(|c| c.is_ascii_alphanumeric() || "/.%;-_~".contains(c)) {
        let url = Url::parse(&format!("http://shop{path}")).unwrap();
        assert_eq!(normalize(url.path()), Some(normal), "{path}");
    }
    let (route, sent) = forward(&MATCHER, "shop", path).ok()?;
    assert_no_bypass(path, route, &sent, steps.iter().map(|step| usize::from(*step) % SERVER_STEPS));
    assert_eq!(forward(&MATCHER, "shop", &sent), Ok((route, sent)), "{path}");
    Some(())
}
