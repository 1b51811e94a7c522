//! Chooses the masters that a command talks to, and the credentials for them.
//!
//! Invariant: a token from the contexts file is sent only to the cluster that it was stored with.

pub mod contexts;

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
};

use skein_common::access::Digest;
use skein_security::{TokenPurpose, TokenText};

use self::contexts::ClusterContext;
use crate::{
    connection::{ClientCredentials, is_socket},
    failure::{Failure, Result},
    masters::{DEFAULT_PORT, parse_address},
};

/// The directory that contains the sockets of local masters.
const SOCKETS: &str = "/run/skein";
pub const PIN: &str = "SKEIN_CLUSTER_PIN";
const TOKEN: &str = "SKEIN_TOKEN";

/// The masters that a command uses, and how it connects to them.
pub struct ConnectionTarget {
    pub addresses: Vec<String>,
    pub access: ClientCredentials,
}

/// The variables of this process. Compose files can only use those that are valid UTF-8.
pub fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Returns the masters or the context specified by `--master` and `--context`, or otherwise by environment variables.
pub fn named(
    masters: Vec<String>,
    context: Option<String>,
    environment: &BTreeMap<String, String>,
) -> (Vec<String>, Option<String>) {
    if !masters.is_empty() || context.is_some() {
        return (masters, context);
    }
    let variable = |name: &str| environment.get(name).filter(|value| !value.is_empty());
    match variable("SKEIN_MASTERS") {
        Some(masters) => (masters.split(',').map(str::to_owned).collect(), None),
        None => (Vec::new(), variable("SKEIN_CONTEXT").cloned()),
    }
}

/// Uses the given masters, falling back to the context's masters and then to a master on this machine.
///
/// Credentials come from the environment, or otherwise from the context that has these masters.
///
/// # Errors
/// When an address, the context, the pin or the token is invalid.
pub fn choose(
    masters: &[String],
    context: Option<&str>,
    environment: &BTreeMap<String, String>,
) -> Result<ConnectionTarget> {
    let given: Vec<String> = masters.iter().filter(|text| !text.is_empty()).cloned().collect();
    let path = contexts::path(environment);
    let (addresses, known) = if given.is_empty() {
        match contexts::load(&path)?.get(context)? {
            Some(context) => (parse(&context.masters)?, context.clone()),
            None => (vec![of_this_machine(Path::new(SOCKETS))], ClusterContext::default()),
        }
    } else {
        let addresses = parse(&given)?;
        // Explicitly specified masters do not need a context, so an unreadable file is ignored.
        let known = contexts::load(&path).unwrap_or_default().with_master(&addresses);
        (addresses, known.unwrap_or_default())
    };
    let access = if addresses.iter().all(|address| is_socket(address)) {
        ClientCredentials::default()
    } else {
        access(&known, environment)?
    };
    Ok(ConnectionTarget { addresses, access })
}

/// A master on this machine.
pub fn this_machine() -> ConnectionTarget {
    ConnectionTarget {
        addresses: vec![of_this_machine(Path::new(SOCKETS))],
        access: ClientCredentials::default(),
    }
}

/// For a call that requires a socket. The current context may have only a token, which a restore has suspended.
pub fn prefer_socket(current: ConnectionTarget, local: ConnectionTarget) -> ConnectionTarget {
    let has_socket = |target: &ConnectionTarget| target.addresses.iter().all(|address| is_socket(address));
    if has_socket(&local) && !has_socket(&current) { local } else { current }
}

/// # Errors
/// When one of the addresses is invalid.
pub fn parse(addresses: &[String]) -> Result<Vec<String>> {
    addresses.iter().map(|text| parse_address(text)).collect::<Result<_, _>>().map_err(Failure::Usage)
}

fn sockets(folder: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut sockets: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "sock")).collect();
    sockets.sort();
    sockets
}

/// Explains why the default address is unreachable, if this machine has a master that only other users may use.
pub fn explain_denied_socket(failure: Failure) -> Failure {
    let is_default = matches!(&failure, Failure::Unreachable(tried) if tried.iter().all(|one| one.address == default_address()));
    let is_denied = |path: &PathBuf| {
        UnixStream::connect(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    let denied = is_default.then(|| sockets(Path::new(SOCKETS)).into_iter().find(is_denied)).flatten();
    denied.map_or(failure, Failure::SocketDenied)
}

fn default_address() -> String {
    format!("127.0.0.1:{DEFAULT_PORT}")
}

/// Returns the socket of a master on this machine, if this user can open one, and otherwise the default port.
fn of_this_machine(folder: &Path) -> String {
    // A master that has exited leaves a stale socket, which refuses connections.
    let usable = sockets(folder).into_iter().find(|path| UnixStream::connect(path).is_ok());
    usable.map_or_else(default_address, |path| format!("unix:{}", path.display()))
}

fn access(known: &ClusterContext, environment: &BTreeMap<String, String>) -> Result<ClientCredentials> {
    let variable = |name: &str| environment.get(name).filter(|value| !value.is_empty()).cloned();
    let pin = variable(PIN).or_else(|| known.pin.clone());
    let stored = known.token.clone().filter(|_| pin == known.pin);
    let token = variable(TOKEN).or(stored);
    let Some(pin) = pin else {
        return match token {
            None => Ok(ClientCredentials::default()),
            Some(_) => Err(usage!(
                "a token is set without a cluster pin, so the token would be sent unencrypted\n\
                 next: also set {PIN}; skein context ls -o json shows the pin on a machine where you are logged \
                 in"
            )),
        };
    };
    let pin = pin.trim().parse::<Digest>().map_err(|error| usage!("cluster pin: {error}"))?;
    let token = token.map(|text| api_token(&text)).transpose()?;
    ClientCredentials::encrypted(pin, token.as_ref()).map_err(Failure::Failed)
}

fn api_token(text: &str) -> Result<TokenText> {
    let token =
        text.parse::<TokenText>().map_err(|error| usage!("token from {TOKEN} or skein login: {error}"))?;
    if token.purpose == TokenPurpose::Api {
        return Ok(token);
    }
    Err(usage!("{TOKEN} must be an API token, which starts with skt_\nnext: skein token create USER"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_local_socket_replaces_only_a_context_without_one() {
        let target = |address: &str| ConnectionTarget {
            addresses: vec![address.to_owned()],
            access: ClientCredentials::default(),
        };
        for (current, local, expected) in
            [("a:1", "unix:/l", "unix:/l"), ("unix:/c", "unix:/l", "unix:/c"), ("a:1", "b:1", "a:1")]
        {
            assert_eq!(prefer_socket(target(current), target(local)).addresses, [expected]);
        }
    }

    #[test]
    fn flags_override_environment_variables() {
        let variables = |names: &[&str]| -> BTreeMap<String, String> {
            names.iter().map(|name| ((*name).to_owned(), format!("{name}1,b"))).collect()
        };
        let (masters, context) = ("SKEIN_MASTERS", "SKEIN_CONTEXT");
        for (options, names, expected) in [
            ((&["a"][..], None), &[masters, context][..], (&["a"][..], None)),
            ((&[], Some("c")), &[masters, context], (&[], Some("c"))),
            ((&[], None), &[masters, context], (&["SKEIN_MASTERS1", "b"], None)),
            ((&[], None), &[context], (&[], Some("SKEIN_CONTEXT1,b"))),
            ((&[], None), &[], (&[], None)),
        ] {
            let given = options.0.iter().map(ToString::to_string).collect();
            let found = named(given, options.1.map(str::to_owned), &variables(names));
            let found = (found.0.iter().map(String::as_str).collect::<Vec<_>>(), found.1.as_deref());
            assert_eq!(found, (expected.0.to_vec(), expected.1), "{options:?} {names:?}");
        }
    }

    fn environment(folder: &Path, variables: &[(&str, &str)]) -> BTreeMap<String, String> {
        let file = folder.join("contexts.toml").display().to_string();
        let variables = [("SKEIN_CONTEXTS", file.as_str())].into_iter().chain(variables.iter().copied());
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn credentials_are_selected_by_master_address() {
        let folder = tempfile::tempdir().unwrap();
        let (pin, other) = ("07".repeat(32), "08".repeat(32));
        let token = TokenText::generate(TokenPurpose::Api, Digest([7; 32])).to_string();
        let text = format!(
            "current = \"old\"\n[contexts.old]\nmasters = [\"o1:7070\"]\n\
             [contexts.new]\nmasters = [\"n1:7070\", \"n2:7070\"]\npin = \"{pin}\"\ntoken = \"{token}\"\n"
        );
        std::fs::write(folder.path().join("contexts.toml"), text).unwrap();
        let chosen = |masters: &[&str], context, variables: &[(&str, &str)]| {
            let masters: Vec<String> = masters.iter().map(ToString::to_string).collect();
            let target = choose(&masters, context, &environment(folder.path(), variables));
            target.map(|target| {
                let pin = target.access.pin().map(|pin| pin.to_string());
                (target.addresses.join(","), pin, target.access.has_token())
            })
        };
        let is = |masters: &str, pin: Option<&String>, token| (masters.to_owned(), pin.cloned(), token);
        for (masters, context, variables, expected) in [
            (&[][..], None, &[][..], is("o1:7070", None, false)),
            (&[], Some("new"), &[], is("n1:7070,n2:7070", Some(&pin), true)),
            (&["n2"], None, &[], is("n2:7070", Some(&pin), true)),
            (&["o1"], None, &[], is("o1:7070", None, false)),
            (&["unix:/x.sock"], None, &[(TOKEN, "skt_")], is("unix:/x.sock", None, false)),
            (&["n2"], None, &[(PIN, other.as_str())], is("n2:7070", Some(&other), false)),
            (&["x"], None, &[(PIN, other.as_str()), (TOKEN, &token)], is("x:7070", Some(&other), true)),
        ] {
            let found = chosen(masters, context, variables).unwrap();
            assert_eq!(found, expected, "{masters:?} {context:?} {variables:?}");
        }
        for (variables, said) in [
            (&[(TOKEN, token.as_str())][..], "sent unencrypted"),
            (&[(PIN, "07")], "64 hexadecimal digits"),
            (&[(PIN, pin.as_str()), (TOKEN, "skt_x")], "incomplete token"),
        ] {
            let failure = chosen(&["x"], None, variables).unwrap_err();
            assert_eq!(failure.exit_code(), 64);
            assert!(failure.to_string().contains(said), "{failure}");
        }
    }

    #[test]
    fn the_socket_of_a_running_master_is_used() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(of_this_machine(folder.path()), "127.0.0.1:7070");
        drop(UnixListener::bind(folder.path().join("a.sock")).unwrap());
        let _running = UnixListener::bind(folder.path().join("b.sock")).unwrap();
        let expected = format!("unix:{}/b.sock", folder.path().display());
        assert_eq!(of_this_machine(folder.path()), expected);
        assert_eq!(parse_address(&expected), Ok(expected));
    }
}
