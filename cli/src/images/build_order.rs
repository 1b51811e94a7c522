//! Decides which images can be built concurrently.
//!
//! Invariant: two builds keep their order unless their Dockerfiles and options show that neither needs the other.
//!
//! With Docker's classic builder, builds that share a step also keep it. That builder would cache two results of the
//! step and later pick either, so that a rebuild of unchanged sources would replace containers.

use skein_common::image::with_tag;
use skein_compose::ImageBuild;

use super::dockerfile;

/// The repositories that a build writes and reads.
#[derive(Debug)]
pub(super) struct BuildFootprint {
    /// Also the cache that it exports.
    writes: Vec<String>,
    /// The same with tags. Builds of different tags do not overwrite each other.
    names: Vec<String>,
    /// `$` starts an unknown remainder.
    reads: Vec<String>,
    first_steps: Vec<String>,
}

fn values<'a>(build: &'a ImageBuild, option: &'a str) -> impl Iterator<Item = &'a str> {
    build.options.iter().filter_map(move |argument| argument.strip_prefix(option))
}

fn short(image: &str) -> &str {
    let image = image.trim_matches(['"', '\'', '\\']).trim_start_matches("docker-image://");
    image.trim_start_matches("docker.io/").trim_start_matches("library/")
}

fn repository(image: &str) -> String {
    let image = short(image);
    // A variable can also complete a registry's port.
    let last = image.split('$').next().unwrap_or(image).rfind('/').map_or(0, |slash| slash + 1);
    match image[last..].find([':', '@', '$']).map(|end| image.split_at(last + end)) {
        Some((start, rest)) if rest.starts_with('$') || rest.contains('/') => format!("{start}$"),
        Some((name, _)) => name.to_owned(),
        None => image.to_owned(),
    }
}

/// The images after `FROM`, `--from=` and `from=`. Other words that look alike only cost concurrency.
fn sources(dockerfile: &str) -> Vec<&str> {
    let (mut found, mut follows_from) = (Vec::new(), false);
    let lines = dockerfile.trim_start_matches('\u{feff}').lines();
    for word in lines.filter(|line| !line.trim_start().starts_with('#')).flat_map(str::split_whitespace) {
        found.extend(word.split("from=").skip(1).filter_map(|rest| rest.split(',').next()));
        if !word.starts_with("--") && word != "\\" {
            found.extend(follows_from.then_some(word));
            follows_from = word.trim_end_matches('\\').eq_ignore_ascii_case("from");
        }
    }
    found
}

/// Each stage's base image with the line after it. Later steps can be shared only if this one is.
fn first_steps(dockerfile: &str) -> Vec<String> {
    let lines = dockerfile.trim_start_matches('\u{feff}').lines().map(str::trim);
    let lines = Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with('#')));
    let step = |(position, line): (usize, &&str)| {
        let mut words = line.split_whitespace().filter(|word| !word.starts_with("--"));
        words.next().filter(|word| word.eq_ignore_ascii_case("from"))?;
        Some(format!("{} {}", with_tag(short(words.next()?)), lines.get(position + 1).unwrap_or(&"")))
    };
    lines.iter().enumerate().filter_map(step).collect()
}

impl BuildFootprint {
    pub fn of(image: &str, build: &ImageBuild) -> Self {
        // A remote Dockerfile can start from any image.
        let dockerfile = dockerfile::read(build).unwrap_or_else(|| "FROM $".to_owned());
        let contexts = values(build, "--build-context=").filter_map(|pair| Some(pair.split_once('=')?.1));
        let caches = |option| values(build, option).flat_map(|cache| cache.split(','));
        let locations = |option| {
            let fields = caches(option).map(|field| field.split_once('=').unwrap_or(("ref", field)));
            fields.filter(|(key, _)| matches!(*key, "ref" | "src" | "dest")).map(|(_, value)| value)
        };
        let reads = sources(&dockerfile).into_iter().chain(contexts).chain(locations("--cache-from="));
        let writes = values(build, "--tag=").chain([image]).chain(locations("--cache-to="));
        let names: Vec<_> = writes.map(|name| with_tag(short(name))).collect();
        let writes = names.iter().map(|name| repository(name)).collect();
        let reads = reads.map(repository).collect();
        Self { writes, names, reads, first_steps: first_steps(&dockerfile) }
    }

    fn affects(&self, other: &Self) -> bool {
        let is_written = |used: &String| match used.strip_suffix('$') {
            Some(start) => self.writes.iter().any(|name| name.starts_with(start)),
            None => self.writes.contains(used),
        };
        other.reads.iter().any(is_written) || other.names.iter().any(|name| self.names.contains(name))
    }

    pub fn is_independent_of(&self, other: &Self, uses_buildkit: bool) -> bool {
        let shares_steps = self.first_steps.iter().any(|step| other.first_steps.contains(step));
        !self.affects(other) && !other.affects(self) && (uses_buildkit || !shares_steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn footprint(image: &str, dockerfile: Option<&str>, option: &str) -> BuildFootprint {
        let build = ImageBuild {
            context: "https://example.com/app.git".to_owned(),
            dockerfile_inline: dockerfile.map(str::to_owned),
            options: vec![option.to_owned()],
            ..ImageBuild::default()
        };
        BuildFootprint::of(image, &build)
    }

    #[test]
    fn builds_are_ordered_if_one_may_use_the_other() {
        let base = footprint("base:1", Some("FROM node AS shared"), "--tag=host:5000/team/base");
        for (dockerfile, option, is_independent) in [
            ("FROM node:${VERSION} AS a\n# FROM base\nCOPY --from=a / /\nRUN echo $A base", "", true),
            ("FROM database", "--cache-from=type=registry,ref=web", true),
            ("FROM node", "--tag=base:2", true),
            ("FROM base", "", false),
            ("from --platform=$A \\\n  docker.io/library/base:1 AS a", "", false),
            ("FROM ${IMAGE:-team/other}", "", false),
            ("FROM host:5000/${TEAM}/base", "", false),
            ("FROM host:${PORT}/team/base", "", false),
            ("FROM node\nCOPY --from=host:5000/team/base:latest / /", "", false),
            ("FROM node\nRUN --mount=from=base,target=/a true", "", false),
            ("FROM other", "--build-context=other=docker-image://base:1", false),
            ("FROM node", "--cache-from=base:1", false),
            ("FROM node", "--tag=base:1", false),
        ] {
            let web = footprint("web", Some(dockerfile), option);
            let found = [web.is_independent_of(&base, true), base.is_independent_of(&web, true)];
            assert_eq!(found, [is_independent; 2], "{dockerfile} {option}");
        }
        assert!(!footprint("web", None, "--file=Cargo.toml").is_independent_of(&base, true));
    }

    #[test]
    fn the_classic_builder_orders_builds_if_a_stage_starts_alike() {
        let api = footprint("api", Some("FROM node\nWORKDIR /app\nCOPY api ."), "");
        for (dockerfile, is_shared) in [
            ("from library/node:latest AS web\r\n\r\n# Sources\r\n  WORKDIR /app\r\nCOPY web .", true),
            ("FROM nginx\nEXPOSE 80\nFROM --platform=$A node\nWORKDIR /app", true),
            ("FROM node:22\nWORKDIR /app", false),
            ("FROM node\nCOPY web .\nWORKDIR /app", false),
        ] {
            let web = footprint("web", Some(dockerfile), "");
            let found = [false, true].map(|uses_buildkit| web.is_independent_of(&api, uses_buildkit));
            assert_eq!(found, [!is_shared, true], "{dockerfile}");
        }
    }
}
