//! Reads a build's Dockerfile, and tells whether Docker's classic builder can build it.

use std::fs;

use skein_compose::ImageBuild;

/// `None` for a remote context.
pub(super) fn read(build: &ImageBuild) -> Option<String> {
    let default = format!("{}/Dockerfile", build.context);
    let path =
        build.options.iter().rev().find_map(|option| option.strip_prefix("--file=")).unwrap_or(&default);
    let local = || fs::read_to_string(path).ok().filter(|_| build.context.starts_with('/'));
    build.dockerfile_inline.clone().or_else(local)
}

/// Docker before version 23 uses BuildKit only on request. Skein requests it only where the classic builder would fail,
/// because the same sources give another image with it, which would replace the containers.
pub(super) fn needs_buildkit(build: &ImageBuild) -> bool {
    let has_option = |name| build.options.iter().any(|option| option.split('=').next() == Some(name));
    let dockerfile = read(build).unwrap_or_default();
    let lines = dockerfile.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let joined = Vec::from_iter(lines).join("\n").replace("\\\n", " ");
    // Only BuildKit sets this argument, unless the user does.
    let preamble = joined.lines().take_while(|line| !line.to_ascii_uppercase().starts_with("FROM"));
    let mut arguments = preamble.chain(build.options.iter().map(String::as_str));
    let lacks_platform = !arguments.any(|text| text.contains("BUILDPLATFORM="));
    !build.secrets.is_empty()
        || ["--ssh", "--build-context"].into_iter().any(has_option)
        || joined.lines().any(|line| is_extended(line, lacks_platform))
}

fn is_extended(instruction: &str, lacks_platform: bool) -> bool {
    let mut words = instruction.split_whitespace();
    let classic_flags: &[&str] = match words.next().map(str::to_ascii_uppercase).as_deref() {
        Some("RUN") => &[],
        Some("COPY" | "ADD") => &["--chown", "--from"],
        Some("FROM") => {
            return lacks_platform && instruction.replace("BUILDPLATFORM:-", "").contains("BUILDPLATFORM");
        }
        _ => return false,
    };
    let mut flags =
        words.clone().take_while(|word| word.starts_with("--")).filter_map(|flag| flag.split('=').next());
    let starts_here_document = |word: &str| {
        let delimiter = word.strip_prefix("<<").map(|rest| rest.trim_start_matches(['-', '"', '\'']));
        delimiter.is_some_and(|delimiter| delimiter.starts_with(char::is_alphabetic))
    };
    flags.any(|flag| !classic_flags.contains(&flag)) || words.any(starts_here_document)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_classic_builder_rejects_needs_buildkit() {
        for (steps, expected) in [
            ("RUN --mount=type=cache,target=/c make", true),
            ("run \\\r\n  # the cache\r\n  --mount=type=cache,target=/c make", true),
            ("COPY --from=a --chmod=755 a b", true),
            ("RUN cat <<-'EOF' >a\nb\nEOF", true),
            ("FROM --platform=$BUILDPLATFORM golang", true),
            ("FROM --platform=${BUILDPLATFORM:-linux/amd64} golang", false),
            ("COPY --from=a --chown=1 a b\nRUN make --jobs=2 && echo $((1 <<2))", false),
            ("# RUN --mount=type=cache\nHEALTHCHECK --interval=1s CMD true", false),
        ] {
            let build =
                ImageBuild { dockerfile_inline: Some(format!("FROM a\n{steps}")), ..ImageBuild::default() };
            assert_eq!(needs_buildkit(&build), expected, "{steps}");
        }
    }

    #[test]
    fn the_classic_builder_suffices_if_the_user_sets_the_platform() {
        let stage = "FROM --platform=$BUILDPLATFORM golang\nENV BUILDPLATFORM=$BUILDPLATFORM";
        for (preamble, option, expected) in [
            ("", "--pull", true),
            ("ARG BUILDPLATFORM=linux/amd64", "--pull", false),
            ("ARG BUILDPLATFORM", "--build-arg=BUILDPLATFORM=linux/amd64", false),
        ] {
            let (dockerfile_inline, options) =
                (Some(format!("{preamble}\n{stage}")), vec![option.to_owned()]);
            let build = ImageBuild { dockerfile_inline, options, ..ImageBuild::default() };
            assert_eq!(needs_buildkit(&build), expected, "{preamble} {option}");
        }
    }
}
