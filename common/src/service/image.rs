//! Validates image references in the syntax of Docker and registries: `registry:5000/team/app:1.2@sha256:…`.

/// Maximum length of a name in registries.
const MAX_NAME: usize = 255;
const MAX_TAG: usize = 128;
/// Minimum number of hexadecimal digits in a digest.
const MIN_DIGEST: usize = 32;
const ID_LENGTH: usize = 64;

/// Returns the error in an image reference; `None` when an engine would accept it.
#[must_use]
pub fn image_reference_error(reference: &str) -> Option<String> {
    let wrong = |what: &str| Some(format!("{reference:?} is not a valid image reference: {what}"));
    let (rest, digest) = match reference.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (reference, None),
    };
    // A colon before the last slash belongs to the port of a registry.
    let (name, tag) = match rest.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (rest, None),
    };
    if name.is_empty() {
        return wrong("specify a name, such as nginx:1.27");
    }
    if tag == Some("") {
        return wrong("the tag after the colon is missing");
    }
    if !tag.is_none_or(is_tag) {
        return wrong("a tag may contain only letters, digits, _, . and -");
    }
    if !digest.is_none_or(is_digest) {
        return wrong("a digest must have the form sha256:HEX");
    }
    let (registry, path) = match name.split_once('/') {
        Some((first, path)) if is_registry(first) => (Some(first), path),
        _ => (None, name),
    };
    if !registry.is_none_or(is_host) {
        return wrong("the registry before the first / must be HOST or HOST:PORT");
    }
    if name.len() > MAX_NAME {
        return wrong("the name is longer than 255 characters");
    }
    if path.chars().any(|c| c.is_ascii_uppercase()) {
        return wrong("the name must be lowercase");
    }
    if !path.split('/').all(is_component) {
        return wrong(
            "each path component must consist of lowercase letters and digits, separated by a single . \
             or _, by __, or by -",
        );
    }
    if registry.is_none() && name.len() == ID_LENGTH && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return wrong("an image id is local to one node: use the image name");
    }
    None
}

/// Docker's rule for whether the first part of a name is a registry.
fn is_registry(first: &str) -> bool {
    first.contains(['.', ':']) || first == "localhost" || first.chars().any(|c| c.is_ascii_uppercase())
}

fn is_host(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (text, None),
    };
    let is_part = |part: &str| {
        !part.is_empty()
            && !part.starts_with('-')
            && !part.ends_with('-')
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_address = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .is_some_and(|address| address.parse::<std::net::Ipv6Addr>().is_ok());
    port.is_none_or(|port| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()))
        && (is_address || host.split('.').all(is_part))
}

fn is_component(text: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let separators =
        text.split(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit()).filter(|part| !part.is_empty());
    let mut separators =
        separators.map(|part| matches!(part, "." | "_" | "__") || part.bytes().all(|byte| byte == b'-'));
    text.bytes().next().is_some_and(is_letter)
        && text.bytes().last().is_some_and(is_letter)
        && separators.all(|is_known| is_known)
}

fn is_tag(text: &str) -> bool {
    text.len() <= MAX_TAG
        && !text.starts_with(['.', '-'])
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

fn is_digest(text: &str) -> bool {
    text.split_once(':').is_some_and(|(algorithm, hex)| {
        algorithm.starts_with(|c: char| c.is_ascii_alphabetic())
            && algorithm.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+._-".contains(&byte))
            && hex.len() >= MIN_DIGEST
            && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_parsed_like_docker() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        for good in [
            "nginx",
            "nginx:1.27",
            "library/nginx:latest",
            "localhost/app",
            "localhost:5000/team/app:1.2",
            "registry.example/app_b/c__d--e.f:v1",
            "[fd00::1]:5000/app",
            "Registry/app",
            &format!("nginx@{digest}"),
            &format!("nginx:1@{digest}"),
        ] {
            assert_eq!(image_reference_error(good), None, "{good}");
        }
        for (bad, reason) in [
            ("", "specify a name"),
            (":1", "specify a name"),
            ("shop/app:", "the tag after the colon is missing"),
            ("Shop/App:1", "must be lowercase"),
            ("App", "must be lowercase"),
            ("a b", "each path component"),
            ("app:1 2", "a tag may contain"),
            ("app:.x", "a tag may contain"),
            ("/app", "each path component"),
            ("team//app", "each path component"),
            ("a..b", "each path component"),
            ("app-", "each path component"),
            ("-x.example/app", "the registry"),
            ("nginx@sha256:12", "a digest must have"),
            (&"0a".repeat(32), "an image id"),
            ("\u{201c}nginx\u{201d}", "each path component"),
        ] {
            assert!(
                image_reference_error(bad).is_some_and(|found| found.contains(reason)),
                "{bad}: {:?}",
                image_reference_error(bad)
            );
        }
    }
}
