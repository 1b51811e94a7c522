//! Selects the route of a request so that no spelling of its host or path avoids a rule.
//!
//! Invariant: on a host that has a route with rules, routes match the normalized path, and a request is rejected if a
//! server could read it as one for a protected route that it does not match. Other hosts take one lookup of the path
//! as the client sent it.

use std::borrow::Cow;

use skein_common::service::Route;

use super::{
    RouteTable, is_below, normalize_host,
    path::{LenientPath, has_dot_segment, normalize},
};

/// The routes of one port; `T` is the target of a request.
#[derive(Debug)]
pub struct RouteMatcher<T> {
    /// By the path as written, with whether a matching request can be for a host with rules.
    literal: RouteTable<(T, bool)>,
    /// By the normalized path, with its length before any trailing slash.
    normalized: RouteTable<(T, usize)>,
    /// Routes such as `/api/` by `/api`, which they serve if no other route matches it.
    fallback: RouteTable<(T, usize)>,
    /// The routes with rules, with their path if they protect it.
    ruled: RouteTable<Option<LenientPath>>,
}

/// The path that the instance must receive on a host with rules.
#[derive(Debug, PartialEq, Eq)]
pub struct CheckedPath {
    /// `None` = the request's own path.
    pub replacement: Option<String>,
    /// The length of the part that the route matched.
    pub prefix_len: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoMatch {
    NoRoute,
    InvalidHost,
    AmbiguousPath,
}

impl<T> Default for RouteMatcher<T> {
    fn default() -> Self {
        Self {
            literal: RouteTable::default(),
            normalized: RouteTable::default(),
            fallback: RouteTable::default(),
            ruled: RouteTable::default(),
        }
    }
}

impl<T: Clone> RouteMatcher<T> {
    #[must_use]
    pub fn new(mut routes: Vec<(Route, T)>) -> Self {
        let protects = |route: &Route| route.rules.restricts_access() || route.rules.rate_limit.is_some();
        // Of two spellings of one path, the protected one wins. All rules are known before the first plain route.
        routes.sort_by_key(|(route, _)| {
            (!route.rules.restricts_access(), !protects(route), route.rules.is_empty())
        });
        let (mut matcher, mut without_slash) = (Self::default(), Vec::new());
        for (route, target) in routes {
            let (host, path) = (&route.host, normalize(&route.path).unwrap_or(Cow::Borrowed(&route.path)));
            let prefix = path.trim_end_matches('/');
            if !route.rules.is_empty() {
                matcher.ruled.insert(
                    host,
                    prefix,
                    protects(&route).then(|| LenientPath::of(prefix).unwrap_or_default()),
                );
                without_slash.push((host.clone(), prefix.to_owned(), target.clone()));
            } else if prefix.len() < path.len() && !prefix.is_empty() {
                matcher.fallback.insert(host, prefix, (target.clone(), prefix.len()));
            }
            let is_pattern = host.is_empty() || host.starts_with('*');
            let needs_check =
                if is_pattern { !matcher.ruled.is_empty() } else { matcher.ruled.find_host(host).is_some() };
            matcher.literal.insert(host, &route.path, (target.clone(), needs_check));
            matcher.normalized.insert(host, &path, (target, prefix.len()));
        }
        // Many servers treat `/admin` as `/admin/`.
        for (host, prefix, target) in without_slash {
            matcher.normalized.insert(&host, &prefix, (target, prefix.len()));
        }
        matcher
    }

    /// Returns the target for this host, as the client wrote it, and this path, without its query.
    ///
    /// # Errors
    /// No route matches, or it is unclear which one does.
    #[inline]
    pub fn find(&self, host: &str, path: &str) -> Result<(&T, Option<CheckedPath>), NoMatch> {
        let literal = self.literal.find(host, path);
        if let Some((target, false)) = literal {
            return Ok((target, None));
        }
        match self.find_checked(host, path)? {
            Some((target, path)) => Ok((target, Some(path))),
            None => {
                let target =
                    literal.map(|(target, _)| target).or_else(|| Some(&self.find_fallback(host, path)?.0));
                Ok((target.ok_or(NoMatch::NoRoute)?, None))
            }
        }
    }

    fn find_fallback(&self, host: &str, path: &str) -> Option<&(T, usize)> {
        self.fallback.find(host, path).filter(|(_, prefix_len)| *prefix_len == path.len())
    }

    /// Returns a target for this host, whatever the path.
    #[must_use]
    pub fn find_host(&self, host: &str) -> Option<&T> {
        self.literal.find_host(host).map(|(target, _)| target)
    }

    /// Returns `None` if the host has no rules.
    fn find_checked(&self, host: &str, path: &str) -> Result<Option<(&T, CheckedPath)>, NoMatch> {
        let host = normalize_host(host);
        if !self.ruled.is_empty() && !is_plain_host(&host) {
            return Err(NoMatch::InvalidHost);
        }
        let mut ruled = self.ruled.hosts(&host).flatten().peekable();
        if ruled.peek().is_none() {
            return Ok(None);
        }
        let normal = normalize(if path == "*" { "/" } else { path }).ok_or(NoMatch::AmbiguousPath)?;
        let mut lenient = None;
        for (prefix, protected) in ruled {
            let Some(protected) = protected else { continue };
            let is_inside = is_below(&normal, prefix);
            if is_inside && !normal.contains('%') && !normal.contains("..") {
                continue;
            }
            let lenient = lenient.get_or_insert_with(|| LenientPath::of(&normal)).as_ref();
            if lenient.is_none_or(|lenient| !is_inside && lenient.may_start_with(protected)) {
                return Err(NoMatch::AmbiguousPath);
            }
        }
        let found = self.normalized.find(&host, &normal).or_else(|| self.find_fallback(&host, &normal));
        let (target, prefix_len) = found.ok_or(NoMatch::NoRoute)?;
        // Signed URLs and object keys depend on their spelling, so keep it where it cannot affect the route.
        let is_harmless = |rest: &str| !rest.starts_with("//") && !has_dot_segment(rest);
        let is_kept = normal == path || path.strip_prefix(&normal[..*prefix_len]).is_some_and(is_harmless);
        Ok(Some((
            target,
            CheckedPath { replacement: (!is_kept).then(|| normal.into_owned()), prefix_len: *prefix_len },
        )))
    }
}

/// Servers disagree on the meaning of `user@host`, `host:x`, `host..` and `a,b`.
fn is_plain_host(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.ends_with('.')
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_'))
        }
    }
}

#[cfg(test)]
mod tests;
