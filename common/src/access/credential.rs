//! Credentials in alert receivers and pool providers: references to secrets, and redaction of inline values.
//!
//! Invariant: a secret's value is inserted verbatim, and is never searched for further references.
//!
//! See `master/src/security/credentials.rs` for how masters read the secrets.

use std::collections::BTreeSet;

use crate::REDACTED;

const OPEN: &str = "{{secret:";
const CLOSE: &str = "}}";

/// A string that may contain credentials, either inline or as `{{secret:NAME}}`.
#[derive(Debug)]
pub enum CredentialField<'a> {
    Url(&'a mut String),
    /// A header value, an argument or the value of an environment variable.
    Value(&'a mut String),
}

impl<'a> CredentialField<'a> {
    #[must_use]
    pub fn text(self) -> &'a mut String {
        let (Self::Url(text) | Self::Value(text)) = self;
        text
    }
}

/// Settings that the masters use to authenticate to another system.
pub trait HasCredentials: Clone {
    /// Never includes the path of an executable, so a secret cannot select what runs.
    fn credential_fields(&mut self) -> Vec<CredentialField<'_>>;

    /// A secret that has a field of its own.
    fn password_secret(&self) -> Option<&str> {
        None
    }

    /// The names of all secrets that these settings use.
    fn secret_names(&self) -> BTreeSet<String> {
        let mut names: BTreeSet<_> = self.password_secret().map(str::to_owned).into_iter().collect();
        for field in self.clone().credential_fields() {
            names.extend(references(field.text()).map(str::to_owned));
        }
        names
    }

    /// Removes everything that may be a credential. Hosts and plain references to secrets remain.
    fn redact(&mut self) {
        for field in self.credential_fields() {
            match field {
                CredentialField::Url(text) | CredentialField::Value(text) if is_reference(text) => {}
                CredentialField::Url(url) => *url = redact_url(url),
                CredentialField::Value(value) => REDACTED.clone_into(value),
            }
        }
    }
}

/// Splits at the first reference: the text before it, the secret's name, and the text after it.
fn split(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once(OPEN)?;
    let (name, after) = rest.split_once(CLOSE)?;
    Some((before, name, after))
}

/// The names of the secrets that a string refers to.
pub fn references(text: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(split(text), |(_, _, after)| split(after)).map(|(_, name, _)| name)
}

/// Whether the string consists of exactly one reference.
#[must_use]
pub fn is_reference(text: &str) -> bool {
    matches!(split(text), Some(("", _, "")))
}

/// Replaces each reference with its secret's value.
pub fn expand<'a>(mut text: &str, value: impl Fn(&str) -> &'a str) -> String {
    let mut expanded = String::new();
    while let Some((before, name, after)) = split(text) {
        expanded.extend([before, value(name)]);
        text = after;
    }
    expanded + text
}

/// Keeps only the scheme, host and port. Services such as Slack put their token in the path.
#[must_use]
pub fn redact_url(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return REDACTED.to_owned() };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    if rest.trim_end_matches('/') == host { url.to_owned() } else { format!("{scheme}://{host}/{REDACTED}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix64;

    #[test]
    fn redacted_urls_keep_only_the_server() {
        for (url, expected) in [
            ("http://h:9093/", "http://h:9093/"),
            ("https://h/services/token", "https://h/<redacted>"),
            ("https://h?key=a@b", "https://h/<redacted>"),
            ("https://user:pass@h", "https://h/<redacted>"),
            ("token", "<redacted>"),
        ] {
            assert_eq!(redact_url(url), expected);
        }
    }

    #[test]
    fn expansion_replaces_exactly_the_references_and_does_not_recurse() {
        let pieces = ["{", "}}", "{{.Name}}", "é", " ", "{{secret}}", "{{secret:a}}"];
        for seed in 0..500 {
            let mut random = SplitMix64::new(seed);
            let text: String = (0..8).map(|_| pieces[random.index(pieces.len())]).collect();
            assert_eq!(expand(&text, |_| "<{{secret:a}}>"), text.replace("{{secret:a}}", "<{{secret:a}}>"));
            assert_eq!(
                references(&text).collect::<Vec<_>>(),
                vec!["a"; text.matches(OPEN).count()],
                "{text}"
            );
        }
    }
}
