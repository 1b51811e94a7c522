//! Lists the names of objects in the cluster, for suggestions and shell completion.

use skein_output::{
    node,
    service::{self, StackSummary, is_run},
};

use crate::{api::ApiClient, failure::Result};

/// The kind of object that a name belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameKind {
    Service,
    /// A service that runs to completion.
    Job,
    Instance,
    Node,
    Stack,
    Config,
    Pool,
    Master,
    Secret,
    User,
    Token,
}

impl NameKind {
    /// Returns the name of the kind, which is also the command that lists it.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Service => "service",
            Self::Job => "job",
            Self::Instance => "instance",
            Self::Node => "node",
            Self::Stack => "stack",
            Self::Config => "config",
            Self::Pool => "pool",
            Self::Master => "master",
            Self::Secret => "secret",
            Self::User => "user",
            Self::Token => "token",
        }
    }

    /// Parses the kind of an object as API errors spell it.
    pub fn of_object(name: &str) -> Option<Self> {
        let kinds =
            [Self::Service, Self::Instance, Self::Node, Self::Config, Self::Pool, Self::Secret, Self::User];
        kinds.into_iter().find(|kind| kind.word() == name)
    }
}

/// Returns all names of one kind, sorted.
///
/// # Errors
/// When they cannot be listed.
pub async fn all(api: &ApiClient, kind: NameKind) -> Result<Vec<String>> {
    let mut names: Vec<String> = match kind {
        NameKind::Service => {
            let services = api.services(&[]).await?;
            services.iter().filter(|one| !is_run(one)).map(|one| service::name(one).to_owned()).collect()
        }
        NameKind::Job => {
            let services = api.services(&[]).await?;
            let jobs =
                services.iter().filter(|one| !is_run(one) && (one.job.is_some() || one.schedule.is_some()));
            jobs.map(|one| service::name(one).to_owned()).collect()
        }
        NameKind::Instance => api.instances("", "").await?.into_iter().map(|one| one.name).collect(),
        NameKind::Node => api.nodes().await?.iter().map(|one| node::name(one).to_owned()).collect(),
        NameKind::Stack => {
            let services = api.stack_services("").await?;
            StackSummary::of(&services).into_iter().map(|stack| stack.name).collect()
        }
        NameKind::Config => api.configs().await?.into_iter().filter_map(|one| Some(one.spec?.name)).collect(),
        NameKind::Pool => {
            api.pools().await?.pools.into_iter().filter_map(|one| Some(one.spec?.name)).collect()
        }
        NameKind::Master => api.status().await?.members.into_iter().map(|member| member.name).collect(),
        NameKind::Secret => api.secrets().await?.into_iter().map(|secret| secret.name).collect(),
        NameKind::User => api.users().await?.into_iter().map(|user| user.name).collect(),
        NameKind::Token => api.tokens("").await?.into_iter().map(|token| token.id).collect(),
    };
    names.sort();
    names.dedup();
    Ok(names)
}
