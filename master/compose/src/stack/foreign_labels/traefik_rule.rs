//! Parses the Traefik rules that routes can express: `Host` and `PathPrefix`, with `&&`, `||` and parentheses.
//!
//! Invariant: a rule is understood completely or not at all, because omitting a condition would admit more requests.

/// The cluster has the same limit for a service.
pub(super) const MAX_ROUTES: usize = 64;
const MAX_DEPTH: usize = 8;
/// Hosts and paths multiply each other, so their size and their combinations are limited.
const MAX_LENGTH: usize = 8 << 10;

/// The requests for a host and a path prefix; `None` = any.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestMatch {
    pub host: Option<String>,
    pub path: Option<String>,
}

/// Returns the alternatives that the rule accepts.
pub(super) fn parse(rule: &str) -> Option<Vec<RequestMatch>> {
    let mut parser = RuleParser(Some(rule).filter(|rule| rule.len() <= MAX_LENGTH)?);
    parser.any_of(0).filter(|_| parser.0.trim().is_empty())
}

/// Holds the rest of the rule.
struct RuleParser<'a>(&'a str);

impl RuleParser<'_> {
    fn take(&mut self, token: &str) -> bool {
        self.0.trim_start().strip_prefix(token).map(|rest| self.0 = rest).is_some()
    }

    fn any_of(&mut self, depth: usize) -> Option<Vec<RequestMatch>> {
        let mut found = self.all_of(depth)?;
        while self.take("||") {
            found.extend(self.all_of(depth)?);
        }
        Some(found)
    }

    fn all_of(&mut self, depth: usize) -> Option<Vec<RequestMatch>> {
        let mut found = self.matcher(depth)?;
        while self.take("&&") {
            let next = self.matcher(depth).filter(|next| found.len() * next.len() <= MAX_ROUTES)?;
            found = found.iter().flat_map(|a| next.iter().map(move |b| both(a, b))).collect::<Option<_>>()?;
        }
        Some(found)
    }

    fn matcher(&mut self, depth: usize) -> Option<Vec<RequestMatch>> {
        let found = if depth < MAX_DEPTH && self.take("(") {
            self.any_of(depth + 1)?
        } else if self.take("Host(") {
            self.arguments(|host| RequestMatch { host: Some(host), path: None })?
        } else if self.take("PathPrefix(") {
            self.arguments(|path| RequestMatch { host: None, path: Some(path) })?
        } else {
            return None;
        };
        self.take(")").then_some(found)
    }

    fn arguments(&mut self, to_match: fn(String) -> RequestMatch) -> Option<Vec<RequestMatch>> {
        let mut found = Vec::new();
        while found.is_empty() || self.take(",") {
            let quote = ["`", "\""].into_iter().find(|quote| self.take(quote))?;
            // In Traefik 2, braces enclose a regular expression.
            let (text, rest) =
                self.0.split_once(quote).filter(|(text, _)| !text.is_empty() && !text.contains('{'))?;
            found.push(to_match(text.to_owned()));
            self.0 = rest;
        }
        Some(found)
    }
}

/// Combines a host with a path.
fn both(a: &RequestMatch, b: &RequestMatch) -> Option<RequestMatch> {
    Some(RequestMatch {
        host: Some(a.host.clone().xor(b.host.clone())?),
        path: Some(a.path.clone().xor(b.path.clone())?),
    })
}

#[cfg(test)]
mod tests {
    use skein_common::random::SplitMix64;

    use super::*;

    /// Returns a random rule, and whether it accepts a request for host `a` and path `/a`.
    fn rule(random: &mut SplitMix64, depth: u32) -> (String, bool) {
        const MATCHERS: [(&str, bool); 6] = [
            ("Host(`b`, `a`)", true),
            ("Host(\"b\")", false),
            ("PathPrefix(`/a`)", true),
            ("PathPrefix(`/b`)", false),
            ("!Host(`a`)", false),
            ("Method(`PUT`)", false),
        ];
        if depth == 0 || random.below(3) == 0 {
            let (text, accepts) = MATCHERS[random.index(MATCHERS.len())];
            return (text.to_owned(), accepts);
        }
        let (a, b) = (rule(random, depth - 1), rule(random, depth - 1));
        match random.below(2) {
            0 => (format!("{} && {}", a.0, b.0), a.1 && b.1),
            _ => (format!("({}||{})", a.0, b.0), a.1 || b.1),
        }
    }

    #[test]
    fn a_parsed_rule_accepts_the_same_requests() {
        let mut parsed = 0;
        for seed in 0..5000 {
            let (text, accepts) = rule(&mut SplitMix64::new(seed), 3);
            assert_eq!(parse(&text[..text.len() - 1]), None, "{text}");
            let Some(found) = parse(&text) else { continue };
            let matches =
                |one: &RequestMatch| one.host.as_deref() != Some("b") && one.path.as_deref() != Some("/b");
            assert_eq!(found.iter().any(matches), accepts, "{text}");
            parsed += usize::from(text.contains("&&"));
        }
        assert!(parsed > 20, "{parsed}");
        assert_eq!(parse(&"(".repeat(100_000)), None);
    }
}
