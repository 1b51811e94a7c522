//! Decides when a deployment replaces an image name with an immutable reference.
//!
//! Invariant: a pinned spec keeps the name in [`IMAGE_LABEL`]. A digest without that label was written by the user, and
//! is never changed.

mod stack;

use skein_common::{
    image::{is_pushed, with_tag},
    service::{IMAGE_LABEL, PullPolicy, ServiceMode, ServiceSpec},
};

pub use self::stack::DeployedSpecs;

/// How many queries a deployment runs concurrently.
pub const CONCURRENT_QUERIES: usize = 8;

/// When the registry is queried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResolveWhen {
    Always,
    Changed,
    Never,
}

/// See `ResolveImageRequest` in the API.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageQuery {
    pub image: String,
    pub stack: String,
    pub pushed_only: bool,
    pub reuse_known: bool,
    pub constraints: Vec<String>,
}

/// See `ResolveImageResponse` in the API.
#[derive(Debug, Clone, Default)]
pub struct ResolvedImage {
    pub reference: String,
    pub error: String,
    pub on_nodes: bool,
    pub missing_on_nodes: bool,
    pub differs_on_nodes: bool,
}

/// What the user should know about a service's image.
#[derive(Debug, Clone)]
pub struct PinNotice {
    pub service: String,
    pub message: String,
    pub is_warning: bool,
    /// The service must not be deployed, unless it gets a pushed image.
    pub is_error: bool,
}

fn is_fixed(image: &str) -> bool {
    image.contains('@') || is_pushed(image)
}

/// `deployed` is the service's current spec. `None` = the name is deployed as it is.
pub fn query(spec: &ServiceSpec, deployed: Option<&ServiceSpec>, when: ResolveWhen) -> Option<ImageQuery> {
    let container = &spec.container;
    if is_fixed(&container.image) || container.pull == PullPolicy::Always {
        return None;
    }
    let keeps_pin = (container.pull == PullPolicy::Missing || when == ResolveWhen::Changed)
        && current_pin(spec, deployed).is_some();
    // Pinning alone must not restart a service that was deployed without a digest.
    let is_unchanged = deployed.is_some_and(|deployed| has_same_containers(deployed, spec));
    // As with Docker Compose, only a pull upgrades a project's tag. A service that exists only for `run` follows the others.
    // One with data does not, because it may only be scaled down.
    let is_idle = deployed.is_some_and(|deployed| {
        deployed.mode == ServiceMode::Replicated { replicas: 0 } && deployed.data_mounts().next().is_none()
    });
    let may_reuse = spec.is_in_project() && when != ResolveWhen::Always && !follows_tag(spec);
    Some(ImageQuery {
        image: container.image.clone(),
        stack: spec.stack().to_owned(),
        pushed_only: when == ResolveWhen::Never || follows_tag(spec) || keeps_pin || is_unchanged,
        reuse_known: may_reuse && (is_idle || !(keeps_pin || is_unchanged)),
        constraints: spec.placement.constraints.iter().map(ToString::to_string).collect(),
    })
}

/// Whether a spec from a file equals the deployed one, apart from what the cluster adds. Modes of configs and tmpfs
/// flags do not count: an unchanged file can differ in those from a stored spec, and must not put a newer image on the
/// service's data.
fn has_same_containers(deployed: &ServiceSpec, spec: &ServiceSpec) -> bool {
    let (mut deployed, mut spec) = (deployed.clone(), spec.clone());
    for container in [&mut deployed.container, &mut spec.container] {
        container.configs.iter_mut().for_each(|mount| (mount.id, mount.mode) = (None, None));
        container.mounts.iter_mut().for_each(|mount| mount.options.tmpfs_flags.clear());
    }
    spec.networking.routed = deployed.networking.routed;
    deployed.can_reuse_instances(&spec)
}

/// Why the name cannot be deployed although the nodes could run it.
fn ambiguity(spec: &ServiceSpec, deployed: Option<&ServiceSpec>, result: &ResolvedImage) -> Option<String> {
    let (image, stack) = (&spec.container.image, spec.stack());
    if !result.differs_on_nodes {
        return None;
    }
    if result.on_nodes && result.error.is_empty() && result.reference.is_empty() {
        let is_single = spec.mode == ServiceMode::Replicated { replicas: 1 } && spec.autoscale.is_none();
        let runs_it = deployed.is_some_and(|deployed| deployed.container.image == *image);
        return (!(is_single && runs_it)).then(|| {
            format!(
                "a node has its own {image}, but other nodes would run a different one: remove it there with \
                 docker image rm, send it to all with skein image push --stack {stack} {image}, or add a placement \
                 constraint"
            )
        });
    }
    (spec.data_mounts().next().is_some() && current_pin(spec, deployed).is_none()).then(|| {
        format!(
            "the nodes have several versions of {image}, and the service's data may need one of them: name it by \
             its tag or digest, or run skein compose pull to use the registry's"
        )
    })
}

/// Pins the spec according to the result of its [`query`].
pub fn apply(
    spec: &mut ServiceSpec,
    deployed: Option<&ServiceSpec>,
    result: &ResolvedImage,
) -> Option<PinNotice> {
    if let Some(message) = ambiguity(spec, deployed, result) {
        return Some(PinNotice { service: spec.name.clone(), message, is_warning: true, is_error: true });
    }
    let ResolvedImage { reference, error, on_nodes, missing_on_nodes, differs_on_nodes } = result;
    let (image, current) = (spec.container.image.clone(), current_pin(spec, deployed));
    let is_local = *on_nodes && error.is_empty();
    let is_mixed = is_local && (*missing_on_nodes || *differs_on_nodes) && reference.is_empty();
    if !reference.is_empty() {
        pin(spec, reference);
    } else if let Some(current) = current.filter(|_| !is_local) {
        pin(spec, current);
    }
    let message = if is_pushed(reference) {
        format!("using the {image} that was last pushed to the cluster")
    } else if !reference.is_empty() && current.is_some_and(|current| current != reference) {
        format!("{image} now refers to another image")
    } else if !error.is_empty() && (current.is_some() || !on_nodes) {
        let effect =
            if current.is_some() { "the service keeps its image" } else { "each node pulls the tag" };
        format!("cannot resolve {image} to a digest, so {effect}: {error}")
    } else if is_mixed {
        format!(
            "only some nodes have their own {image}, so replicas may run different versions: remove it there \
             with docker image rm, or send it to all with skein image push"
        )
    } else {
        return None;
    };
    let is_warning = is_mixed || !error.is_empty();
    Some(PinNotice { service: spec.name.clone(), message, is_warning, is_error: false })
}

/// Whether the service wants whatever the tag means on the node, or at the time of each run.
fn follows_tag(spec: &ServiceSpec) -> bool {
    spec.container.pull == PullPolicy::Never
        || (spec.schedule.is_some() && spec.container.is_pulled_per_instance())
}

/// The name that the spec's image was resolved from. An API client may have changed the image and left the label.
pub fn pinned_name(spec: &ServiceSpec) -> Option<&str> {
    let (name, image) = (spec.known_labels().image()?, &spec.container.image);
    let is_current =
        is_pushed(image) || image.split_once('@').is_some_and(|(tagged, _)| tagged == with_tag(name));
    is_current.then_some(name)
}

/// The reference that the deployed service has for the same name. It applies when a lookup returns none.
fn current_pin<'a>(spec: &ServiceSpec, deployed: Option<&'a ServiceSpec>) -> Option<&'a str> {
    let deployed = deployed.filter(|deployed| is_pushed(&deployed.container.image) || !follows_tag(spec))?;
    let is_same = with_tag(pinned_name(deployed)?) == with_tag(&spec.container.image);
    is_same.then_some(deployed.container.image.as_str())
}

pub fn pin(spec: &mut ServiceSpec, reference: &str) {
    let name = std::mem::replace(&mut spec.container.image, reference.to_owned());
    spec.labels.insert(IMAGE_LABEL.to_owned(), name);
}
