//! Resolves the build contexts that name another service, such as `base: service:base`.

use skein_compose::{ImageBuild, Stack};

use super::docker;
use crate::app::App;

/// Checks that a build can use the bases in the local Docker. It would otherwise take older ones from a registry.
pub(super) async fn check_builder(app: &App, image: &str, build: &ImageBuild) -> Result<(), String> {
    let chosen = build.options.iter().find_map(|option| option.strip_prefix("--builder="));
    if let Some(builder) = chosen.or_else(|| app.environment.get("BUILDX_BUILDER").map(String::as_str))
        && docker::driver_of(builder).await.is_some_and(|driver| driver != "docker")
    {
        return Err(format!(
            "the builder {builder} cannot read local images, which a service: context needs\nnext: omit --builder, and unset BUILDX_BUILDER"
        ));
    }
    if build.options.iter().any(|option| option == "--pull") {
        app.warn(&format!(
            "{image} has a service: context, so its other base images are not updated: use docker pull"
        ));
    }
    Ok(())
}

/// Returns the builds that an image needs, in order and ending with its own. `dependents` wait for this one.
pub(super) fn with_bases<'a>(
    stack: &'a Stack,
    image: &'a str,
    build: &ImageBuild,
    dependents: &[&str],
) -> Result<Vec<(&'a str, ImageBuild)>, String> {
    if !build.errors.is_empty() {
        return Err(build.errors.join("; "));
    }
    let (mut builds, mut own) = (Vec::new(), build.clone());
    for option in &mut own.options {
        let context = option.strip_prefix("--build-context=").and_then(|pair| pair.split_once("=service:"));
        let Some((name, key)) = context else { continue };
        let chain = [dependents, &[key]].concat();
        if dependents.contains(&key) {
            return Err(format!("additional_contexts form a cycle: {}", chain.join(" -> ")));
        }
        let unknown = || format!("additional_contexts: {key} is not a service with a build section");
        let (base, base_build) = stack.base_builds.get(key).ok_or_else(unknown)?;
        builds.extend(with_bases(stack, base, base_build, &chain)?);
        *option = format!("--build-context={name}=docker-image://{base}");
    }
    // Docker would look for the base in a registry, instead of using the one that was just built.
    own.options.retain(|option| builds.is_empty() || option != "--pull");
    builds.push((image, own));
    Ok(builds)
}
