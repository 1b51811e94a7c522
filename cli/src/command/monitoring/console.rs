//! `skein console`: opens the web console through a local proxy, or prints a login link for a shared address.

mod proxy;
mod sessions;

use std::{
    io,
    net::Ipv4Addr,
    process::{Command, Stdio},
    thread,
};

use skein_proto::v1::{CreateLoginCodeRequest, console_service_client::ConsoleServiceClient};
use tokio::net::TcpListener;

use crate::{
    app::App,
    failure::Result,
    masters::{DEFAULT_PORT, RetrySafety},
};

/// A fixed port lets the browser keep its cache and preferences.
const PREFERRED_PORT: u16 = 7079;

/// Open the web console
///
/// Serves the console on 127.0.0.1 with your login until you press Ctrl-C. Each link works once; when it has been used,
/// skein prints another one.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein console                                     open the console in your browser
  skein console --no-open --port 9000               only print the link, for use with ssh -L
  skein console --link https://skein.example.com    print a login link for a shared console")]
pub struct ConsoleArgs {
    /// Local port to listen on [default: 7079, or any free port]
    #[arg(long)]
    pub port: Option<u16>,
    /// Print the link without opening a browser
    #[arg(long)]
    pub no_open: bool,
    /// Print a link that logs you in at this address within one minute, and exit [default: the setting console.host]
    #[arg(long, value_name = "URL", num_args = 0..=1, default_missing_value = "", conflicts_with = "port")]
    pub link: Option<String>,
}

/// # Errors
/// When the cluster is unreachable or the port is in use.
pub async fn run(app: &App, args: ConsoleArgs) -> Result<()> {
    if let Some(url) = &args.link {
        return print_shared_link(app, url).await;
    }
    // Report an unreachable cluster or an invalid login here instead of in the browser.
    app.api.caller().await?;
    let listener = listen(args.port).await?;
    let address = listener.local_addr()?;
    let (sessions, mut codes) = sessions::LocalSessions::new();
    let port = address.port();
    app.terminal.note("The console is available at this link until you press Ctrl-C.");
    if app.environment.contains_key("SSH_CONNECTION") {
        app.terminal
            .note(&format!("To open it on your computer, first run there: ssh -NL {port}:{address} HOST"));
    }
    let print_links = async {
        let mut should_open = !args.no_open;
        while let Some(code) = codes.recv().await {
            let link = format!("http://{address}/#code={code}");
            app.report(&format!("{link}\n"))?;
            if std::mem::take(&mut should_open) {
                open_browser(app, link);
            }
        }
        Ok(())
    };
    tokio::select! {
        result = print_links => result,
        never = proxy::serve(&app.api.masters, listener, sessions) => match never {},
    }
}

async fn listen(port: Option<u16>) -> Result<TcpListener> {
    let first = port.unwrap_or(PREFERRED_PORT);
    let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, first)).await {
        Err(error) if port.is_none() && error.kind() == io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await
        }
        result => result,
    };
    listener.map_err(|error| {
        failed!("cannot listen on 127.0.0.1:{first}: {error}; choose another port with --port")
    })
}

/// A failure is not reported, because the link is already on the screen.
fn open_browser(app: &App, link: String) {
    let has_display = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| app.environment.contains_key(*name));
    let program = match app.environment.get("BROWSER") {
        Some(program) => program,
        None if cfg!(target_os = "macos") => "open",
        None if has_display => "xdg-open",
        None => return,
    };
    let mut command = Command::new(program);
    command.arg(link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    thread::spawn(move || command.status());
}

async fn print_shared_link(app: &App, url: &str) -> Result<()> {
    let origin = match url.trim_end_matches('/') {
        "" => configured_origin(app).await?,
        url if url.contains("://") => url.to_owned(),
        host => format!("https://{host}"),
    };
    // An unused code expires, so a retry is harmless.
    let created = app.api.masters.call(RetrySafety::Read, |channel| async move {
        ConsoleServiceClient::new(channel).create_login_code(CreateLoginCodeRequest {}).await
    });
    Ok(app.terminal.print_line(&format!("{origin}/#code={}", created.await?.code))?)
}

async fn configured_origin(app: &App) -> Result<String> {
    let console = app.api.cluster_config().await?.config.and_then(|config| config.console);
    let Some(host) = console.map(|console| console.host).filter(|host| !host.is_empty()) else {
        return Err(usage!("console.host is not set: specify the console's address with --link URL"));
    };
    let port =
        app.api.masters.addresses().iter().find_map(|address| address.rsplit_once(':')?.1.parse().ok());
    Ok(format!("https://{host}:{}", port.unwrap_or(DEFAULT_PORT)))
}
