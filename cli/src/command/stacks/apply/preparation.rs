//! Takes the steps of [`preparation::prepare`] with the user's checkout and the API.

use std::collections::BTreeSet;

use skein_common::placement::constraint::ROLE_LABEL;
use skein_compose::{
    Stack,
    stack::{
        free_ports,
        preparation::{self, DeploymentFacts, PreparationSite},
    },
};
use skein_proto::v1::{Node, Service};

use super::{https, sealed, size_limit};
use crate::{
    app::App,
    failure::{Failure, Result},
    images,
    transfer::{self, HomeOptions, SettledHome},
};

/// The flags of a command that concern the project's paths.
#[derive(Debug, Clone, Copy, Default)]
pub struct PreparationOptions {
    pub home: HomeOptions,
    /// The stack is for a deployment or its dry run, so the command checks and reports where its data will be.
    pub deploys: bool,
    pub prune: bool,
    /// Nothing is sent.
    pub dry_run: bool,
}

/// What the cluster has of a prepared stack.
#[derive(Default)]
pub struct Prepared {
    pub known: Vec<Service>,
    pub home: SettledHome,
}

struct Checkout<'a, PinImages> {
    app: &'a App,
    options: PreparationOptions,
    pin_images: PinImages,
    prepared: Prepared,
}

/// `pin_images` has the command's rules for builds and pulls, and gets the deployed services.
pub async fn prepare(
    app: &App,
    stack: &mut Stack,
    options: PreparationOptions,
    pin_images: impl AsyncFn(&mut Stack, &[Service]) -> Result<()>,
) -> Result<Prepared> {
    size_limit::check_specs(stack)?;
    https::check_files(stack)?;
    let mut checkout = Checkout { app, options, pin_images, prepared: Prepared::default() };
    preparation::prepare(stack, &mut checkout).await?;
    if options.deploys {
        Box::pin(checkout.prepared.home.report(app, stack)).await?;
    }
    Ok(checkout.prepared)
}

impl<PinImages> PreparationSite for Checkout<'_, PinImages>
where
    PinImages: AsyncFn(&mut Stack, &[Service]) -> Result<()>,
{
    type Error = Failure;

    async fn adapt(&mut self, stack: &mut Stack) -> Result<()> {
        let (app, required) = (self.app, stack.required_facts());
        self.prepared.known = app.api.stack_services(&stack.name).await?;
        let nodes = if required.node_roles { app.api.nodes().await? } else { Vec::new() };
        let facts = DeploymentFacts {
            deployed: images::deployed_specs(&self.prepared.known),
            node_roles: nodes.iter().map(role).collect(),
            used_ports: if required.used_ports { used_ports(app).await? } else { BTreeSet::new() },
            is_encrypted: required.is_encrypted && app.api.encrypts_networks().await?,
        };
        let mut warnings = Vec::new();
        let result = stack.adapt(&facts, &mut warnings);
        for warning in warnings {
            app.terminal.print_stderr(&warning.to_string());
        }
        sealed::adapt(app, stack, &self.prepared.known);
        result.map_err(Failure::File)
    }

    async fn settle_home(&mut self, stack: &mut Stack) -> Result<()> {
        let (PreparationOptions { home, deploys, prune, .. }, known) = (self.options, &self.prepared.known);
        // This checkout may be the home of the source, whose files a copy must not mount.
        if known.iter().any(|service| service.copy.is_some()) {
            let message = format!("{} is a sealed copy, and has no home: omit --move-home", stack.name);
            return if home.moves { Err(Failure::Usage(message)) } else { Ok(()) };
        }
        self.prepared.home = Box::pin(transfer::settle_home(self.app, stack, known, home)).await?;
        if deploys {
            Box::pin(transfer::check_paths(self.app, stack, known, prune, home.accepts_change)).await?;
        }
        Ok(())
    }

    async fn settle_files(&mut self, stack: &mut Stack) -> Result<()> {
        if self.options.dry_run {
            Box::pin(transfer::preview_files(self.app, stack)).await?;
        } else {
            Box::pin(transfer::files(self.app, stack)).await?;
        }
        self.prepared.home.keep_unchanged(stack);
        Ok(())
    }

    async fn pin_images(&mut self, stack: &mut Stack) -> Result<()> {
        Box::pin((self.pin_images)(stack, &self.prepared.known)).await
    }
}

pub async fn used_ports(app: &App) -> Result<BTreeSet<u16>> {
    Ok(free_ports::used_by(images::deployed_specs(&app.api.services(&[]).await?).values()))
}

fn role(node: &Node) -> Option<String> {
    let of_agent = node.description.as_ref().and_then(|description| description.labels.get(ROLE_LABEL));
    node.labels.get(ROLE_LABEL).or(of_agent).cloned()
}
