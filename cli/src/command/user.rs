//! `skein user`: manages users and their logins.

use std::time::Duration;

use clap_complete::ArgValueCompleter;
use skein_output::{Format, access::rights};
use skein_proto::{
    convert::duration_to_wire,
    v1::{self, CreateTokenRequest, TokenKind, User},
};

use super::{each, token::print_new};
use crate::{app::App, completion, failure::Failure};

/// Manage the users of the cluster
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Ls(LsArgs),
    Add(AddArgs),
    Login(LoginArgs),
    Rm(RmArgs),
}

/// List users and what they may do
#[derive(Debug, clap::Args)]
#[command(visible_alias = "list", after_help = "Example:\n  skein user ls")]
pub struct LsArgs {}

/// Create a user, or change what it may do
///
/// For a new user this prints the command line with which the user logs in. With -o it prints only the user: skein user login
/// makes the command line later.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein user add anna --role admin
  skein user add ci --role deployer --stack shop --stack 'review-*'
  skein user add ci --role deployer --stack shop --allow bind-mounts --allow sysctls")]
pub struct AddArgs {
    /// Name of the user
    #[arg(add = ArgValueCompleter::new(completion::users))]
    pub name: String,
    /// What the user may do; each role includes the ones before it
    #[arg(long, value_enum)]
    pub role: Role,
    /// Stack that a deployer may change; can be repeated, and NAME* stands for every stack that begins with NAME
    #[arg(long, value_name = "STACK", add = ArgValueCompleter::new(completion::stacks))]
    pub stack: Vec<String>,
    /// Setting that a deployer may use although it gives containers power over their node; can be repeated
    #[arg(long, value_enum, value_name = "SETTING")]
    pub allow: Vec<Privilege>,
}

/// Print a new command line with which a user logs in, for example on another computer
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein user login anna\n  skein user login anna --valid-for 1h")]
pub struct LoginArgs {
    /// Name of the user
    #[arg(add = ArgValueCompleter::new(completion::users))]
    pub name: String,
    /// How long the command line can be used [default: 1d]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub valid_for: Option<Duration>,
}

/// Remove users with all their tokens
#[derive(Debug, clap::Args)]
#[command(visible_alias = "remove", after_help = "Example:\n  skein user rm anna")]
pub struct RmArgs {
    /// Names of users
    #[arg(required = true, add = ArgValueCompleter::new(completion::users))]
    pub names: Vec<String>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Role {
    /// Reads everything except secrets
    Viewer,
    /// Changes the stacks that --stack names
    Deployer,
    /// Changes everything except masters, users and tokens
    Operator,
    /// May do everything
    Admin,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Privilege {
    /// Folders of the node in containers
    BindMounts,
    /// Capabilities in addition to Docker's
    Capabilities,
    /// Ports of the node, outside the balancer
    HostNetwork,
    /// Kernel parameters
    Sysctls,
}

impl From<Role> for v1::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Viewer => Self::Viewer,
            Role::Deployer => Self::Deployer,
            Role::Operator => Self::Operator,
            Role::Admin => Self::Admin,
        }
    }
}

impl From<Privilege> for v1::Privilege {
    fn from(privilege: Privilege) -> Self {
        match privilege {
            Privilege::BindMounts => Self::BindMounts,
            Privilege::Capabilities => Self::Capabilities,
            Privilege::HostNetwork => Self::HostNetwork,
            Privilege::Sysctls => Self::Sysctls,
        }
    }
}

/// # Errors
/// Whatever the command ends with.
pub async fn run(app: &App, command: Command) -> Result<(), Failure> {
    match command {
        Command::Ls(LsArgs {}) => app.print_list(&app.api.users().await?),
        Command::Add(args) => add(app, args).await,
        Command::Login(args) => print_login(app, &args.name, args.valid_for).await,
        Command::Rm(args) => each(app, &args.names, |name| async move {
            app.api.delete_user(&name).await?;
            app.report(&format!("{name} removed\n"))
        })
        .await
        .map(drop),
    }
}

async fn add(app: &App, args: AddArgs) -> Result<(), Failure> {
    let is_known = app.api.users().await?.iter().any(|user| user.name == args.name);
    let user = User {
        name: args.name,
        role: v1::Role::from(args.role).into(),
        stacks: args.stack,
        privileges: args.allow.into_iter().map(|one| v1::Privilege::from(one).into()).collect(),
    };
    let user = app.api.set_user(user).await?;
    if is_known || !matches!(app.format, Format::Table | Format::Wide) {
        return app.print_done(&user, &format!("{} is now {}", user.name, rights(&user)));
    }
    app.terminal.note(&format!("{} added: {}", user.name, rights(&user)));
    print_login(app, &user.name, None).await
}

async fn print_login(app: &App, name: &str, valid_for: Option<Duration>) -> Result<(), Failure> {
    let request = CreateTokenRequest {
        kind: TokenKind::Login.into(),
        user: name.to_owned(),
        valid_for: valid_for.map(duration_to_wire),
        ..Default::default()
    };
    let created = app.api.create_token(request).await?;
    print_new(app, &created, &format!("{name} logs in with this command, which works once"), |token| {
        format!("skein login {token}")
    })
}
