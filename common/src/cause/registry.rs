//! Recognizes why a registry has refused an image.
//!
//! Registries choose their own wording, but share HTTP statuses and the error codes of the OCI distribution
//! specification. Depending on its version and image store, Docker passes on the status, quotes it, or keeps only the
//! code or the wording.

/// A registry's response to a pull or a lookup, as opposed to an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistryRefusal {
    /// The image is private, or the registry does not reveal that it is missing.
    Denied,
    NotFound,
    RateLimited,
}

const STATUSES: [(u16, &str, RegistryRefusal); 4] = [
    (429, "Too Many Requests", RegistryRefusal::RateLimited),
    (401, "Unauthorized", RegistryRefusal::Denied),
    (403, "Forbidden", RegistryRefusal::Denied),
    (404, "Not Found", RegistryRefusal::NotFound),
];

impl RegistryRefusal {
    /// Adds the status of Docker's response to its message, which is all that masters and clients receive.
    #[must_use]
    pub fn with_status(status: u16, message: String) -> String {
        match STATUSES.iter().find(|(known, ..)| *known == status) {
            // Docker also responds with 404 if access is denied.
            Some((404, ..)) if Self::of(&message).is_some() => message,
            Some((_, name, _)) => format!("{message} ({status} {name})"),
            None => message,
        }
    }

    /// Classifies the error of a pull or a lookup.
    #[must_use]
    pub fn of(message: &str) -> Option<Self> {
        let quoted = STATUSES.iter().find(|(status, name, _)| {
            message.contains(&format!("{status} {name}")) || message.contains(&format!("HTTP {status} "))
        });
        let message = message.to_lowercase();
        // A code is a whole clause, unlike the last word of "permission denied" or a part of an image's name.
        let clauses = || message.split([';', '\n']).flat_map(|part| part.split(": ")).map(str::trim);
        quoted.map(|(.., refusal)| *refusal).or_else(|| {
            [Self::RateLimited, Self::Denied, Self::NotFound].into_iter().find(|refusal| {
                clauses().any(|clause| refusal.codes().contains(&clause))
                    || refusal.phrases().iter().any(|phrase| message.contains(phrase))
            })
        })
    }

    /// Whether the error shows that a retry would not help.
    #[must_use]
    pub fn is_final(message: &str) -> bool {
        matches!(Self::of(message), Some(Self::Denied | Self::NotFound))
    }

    /// Whether the error is the usual one for a name that was never published, rather than a sign of an expired login.
    #[must_use]
    pub fn suggests_absence(message: &str) -> bool {
        let of_docker_hub = ["pull access denied", "access to the resource is denied"];
        Self::of(message) == Some(Self::NotFound)
            || of_docker_hub.iter().any(|phrase| message.contains(phrase))
    }

    const fn codes(self) -> &'static [&'static str] {
        match self {
            Self::Denied => &["denied", "unauthorized", "forbidden"],
            Self::NotFound => &["name unknown", "name invalid"],
            Self::RateLimited => &["toomanyrequests"],
        }
    }

    const fn phrases(self) -> &'static [&'static str] {
        match self {
            Self::Denied => &[
                "access denied",
                "access to the resource is denied",
                "authentication required",
                "no basic auth credentials",
                "incorrect username or password",
            ],
            Self::NotFound => &["manifest unknown", ": not found"],
            Self::RateLimited => &["too many requests", "rate limit", "rate exceeded"],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RegistryRefusal::{self, Denied, NotFound, RateLimited};

    #[test]
    fn the_status_precedes_the_code_and_the_wording() {
        for (status, message, expected) in [
            (403, "error from registry: ask your administrator", Some(Denied)),
            (404, "no such thing", Some(NotFound)),
            (429, "denied: slow down", Some(RateLimited)),
            (404, "pull access denied for web, repository does not exist", Some(Denied)),
            (500, "unexpected status from HEAD request to https://r/v2/a: 403 Forbidden", Some(Denied)),
            (500, "error parsing HTTP 404 response body: invalid character '<'", Some(NotFound)),
            (500, "Head \"https://ghcr.io/v2/a/b/manifests/1\": denied", Some(Denied)),
            (500, "error from registry: unauthorized\nunauthorized", Some(Denied)),
            (500, "name unknown: The repository does not exist", Some(NotFound)),
            (
                500,
                "error from registry: You have reached your unauthenticated pull rate limit.",
                Some(RateLimited),
            ),
            (500, "open /var/lib/docker/tmp/a: permission denied", None),
            (500, "Get \"https://r:403/v2/unauthorized/manifests/404\": i/o timeout", None),
            (500, "received unexpected HTTP status: 503 Service Unavailable", None),
        ] {
            let message = RegistryRefusal::with_status(status, message.to_owned());
            assert_eq!(RegistryRefusal::of(&message), expected, "{message}");
            assert_eq!(RegistryRefusal::of(&format!("failed: {message}; advice")), expected, "{message}");
        }
    }

    #[test]
    fn a_rejected_login_does_not_suggest_that_the_image_is_absent() {
        let errors = [
            "manifest unknown",
            "pull access denied for web",
            "unauthorized: incorrect username or password",
        ];
        assert_eq!(errors.map(RegistryRefusal::suggests_absence), [true, true, false]);
    }
}
