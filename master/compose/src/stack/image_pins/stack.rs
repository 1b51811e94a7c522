//! Pins all images of a stack. The caller runs the queries between the two steps.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    image::{is_pushed, with_tag},
    service::ServiceSpec,
};

use super::{ImageQuery, PinNotice, ResolveWhen, ResolvedImage, apply, is_fixed, pin, pinned_name, query};
use crate::{diagnostic::Diagnostic, service::stack_service::StackService, stack::Stack};

/// The current specs by service name.
pub type DeployedSpecs = BTreeMap<String, ServiceSpec>;

fn has_unnamed_build(service: &StackService) -> bool {
    service.build.as_ref().is_some_and(|build| build.is_unnamed)
}

fn service_query(service: &StackService, deployed: &DeployedSpecs, when: ResolveWhen) -> Option<ImageQuery> {
    let spec = &service.spec;
    if has_unnamed_build(service) {
        return pushed_query(spec.stack(), &spec.container.image);
    }
    query(spec, deployed.get(&spec.name), when)
}

fn pushed_query(stack: &str, image: &str) -> Option<ImageQuery> {
    let (stack, image) = (stack.to_owned(), image.to_owned());
    (!image.is_empty() && !is_fixed(&image)).then_some(ImageQuery {
        image,
        stack,
        pushed_only: true,
        reuse_known: false,
        constraints: Vec::new(),
    })
}

/// The pushed image that the service runs, if the name now refers to one that another service has built in another way.
fn own_build<'a>(service: &StackService, deployed: &'a DeployedSpecs, latest: &str) -> Option<&'a str> {
    let mut rivals = service.build.as_ref()?.rivals.iter().filter_map(|name| deployed.get(name));
    let own = deployed.get(&service.spec.name).filter(|own| is_pushed(&own.container.image))?;
    let is_taken = is_pushed(latest) && rivals.any(|rival| rival.container.image == latest);
    (is_taken && pinned_name(own)? == service.spec.container.image).then_some(own.container.image.as_str())
}

impl Stack {
    /// Must precede a selection of services.
    pub(crate) fn find_rival_builds(&mut self) {
        let built = self.services.iter().filter_map(|one| {
            Some((one.spec.name.clone(), with_tag(&one.spec.container.image), one.build.clone()?))
        });
        let built: Vec<_> = built.collect();
        for StackService { spec, build, .. } in &mut self.services {
            let (Some(build), image) = (build, with_tag(&spec.container.image)) else { continue };
            let rivals = built.iter().filter(|(_, name, other)| *name == image && *other != *build);
            build.rivals = rivals.map(|(service, ..)| service.clone()).collect();
        }
    }

    /// A `pre_start` step with its own image runs once, so it needs a reference only if that image was pushed.
    pub fn image_queries(&self, deployed: &DeployedSpecs, when: ResolveWhen) -> BTreeSet<ImageQuery> {
        let services = self.services.iter().filter_map(|service| service_query(service, deployed, when));
        let steps = self.services.iter().flat_map(|service| &service.spec.pre_start);
        services.chain(steps.filter_map(|step| pushed_query(&self.name, &step.image))).collect()
    }

    pub fn pin_images(
        &mut self,
        deployed: &DeployedSpecs,
        when: ResolveWhen,
        results: &BTreeMap<ImageQuery, ResolvedImage>,
    ) -> Vec<PinNotice> {
        let (mut notices, build) = (Vec::new(), self.build_command());
        for service in &mut self.services {
            let result = service_query(service, deployed, when).and_then(|query| results.get(&query));
            for step in &mut service.spec.pre_start {
                let found = pushed_query(&self.name, &step.image).and_then(|query| results.get(&query));
                if let Some(found) = found.filter(|found| !found.reference.is_empty()) {
                    step.image.clone_from(&found.reference);
                }
            }
            if let Some(own) = result.and_then(|result| own_build(service, deployed, &result.reference)) {
                pin(&mut service.spec, own);
                continue;
            }
            let current = deployed.get(&service.spec.name);
            if let Some(mut notice) = result.and_then(|result| apply(&mut service.spec, current, result)) {
                if service.build.is_some() {
                    notice.message = format!("{}; to build it, run {build}", notice.message);
                }
                notices.push(notice);
            }
        }
        notices
    }

    /// Gives every service and step that names one of these images the result of this deployment's build, even if
    /// another one is pushed under that name in the meantime. The keys are names with their tags.
    pub fn pin_built(&mut self, references: &BTreeMap<String, String>) {
        for StackService { spec, build, .. } in &mut self.services {
            // A service that builds the name itself keeps its own result.
            let name =
                pinned_name(spec).filter(|_| build.is_none()).unwrap_or(&spec.container.image).to_owned();
            if let Some(reference) = references.get(&with_tag(&name)) {
                spec.container.image = name;
                pin(spec, reference);
            }
            for step in &mut spec.pre_start {
                if let Some(reference) = references.get(&with_tag(&step.image)) {
                    step.image.clone_from(reference);
                }
            }
        }
    }

    /// Errors for the services that have neither an image name nor a pushed image.
    pub fn unbuilt_services(&self) -> Vec<Diagnostic> {
        let unbuilt = self
            .services
            .iter()
            .filter(|one| has_unnamed_build(one) && !is_pushed(&one.spec.container.image));
        let message = format!("the cluster has no image for this service: run {}", self.build_command());
        unbuilt.map(|service| self.diagnostic_for_field(service, "spec", message.clone())).collect()
    }

    const fn build_command(&self) -> &'static str {
        if self.is_project { "skein compose up with --build" } else { "skein stack deploy with --build" }
    }
}
