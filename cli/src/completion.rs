//! Shell completion for commands, options and the names of cluster objects.
//!
//! A shell runs `skein` with [`VARIABLE`] set and receives the candidates from clap_complete. The protocol between the
//! script and the binary may change with each version of clap_complete, so the script that users save only requests the
//! current script from the installed binary (see [`script`]).
//!
//! Invariant: if the cluster does not respond in time, no names are offered and the shell shows no error.

use std::{env, ffi::OsStr, time::Duration};

use clap_complete::{CompleteEnv, CompletionCandidate, Shell};

use crate::{
    api::ApiClient,
    masters::FailoverClient,
    names::{self, NameKind},
    target::{self, contexts},
};

/// The variable that the completion scripts set.
const VARIABLE: &str = "SKEIN_COMPLETE";
/// Time limit for fetching names. It is short, because the user has pressed Tab and is waiting.
const FETCH_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Prints the candidates and exits the process if a shell requested completion. Otherwise returns.
pub fn complete_if_requested(skein: fn() -> clap::Command) {
    CompleteEnv::with_factory(skein).var(VARIABLE).complete();
}

/// Returns the script that a shell loads to complete `skein`, or `None` for a shell that is not supported.
pub fn script(shell: Shell) -> Option<String> {
    match shell {
        Shell::Bash => {
            Some(format!("if command -v skein >/dev/null; then\n    eval \"$({VARIABLE}=bash skein)\"\nfi\n"))
        }
        // zsh loads a file in fpath on the first completion, so the script must also handle that completion.
        Shell::Zsh => Some(format!(
            "#compdef skein\nif command -v skein >/dev/null; then\n    eval \"$({VARIABLE}=zsh skein)\"\n    \
             if [ \"$funcstack[1]\" = _skein ]; then _clap_dynamic_completer_skein \"$@\"; fi\nfi\n"
        )),
        Shell::Fish => Some(format!("if command -q skein\n    {VARIABLE}=fish skein | source\nend\n")),
        _ => None,
    }
}

macro_rules! completers {
    ($($function:ident $kind:ident),* $(,)?) => {
        $(pub fn $function(typed: &OsStr) -> Vec<CompletionCandidate> {
            matching(typed, of_cluster(&[NameKind::$kind]))
        })*
    };
}
completers!(
    services Service, jobs Job, instances Instance, nodes Node, stacks Stack, configs Config, pools Pool,
    masters Master, secrets Secret, users User, tokens Token,
);

/// Completes the arguments of `skein logs` and `skein exec`.
pub fn services_and_instances(typed: &OsStr) -> Vec<CompletionCandidate> {
    matching(typed, of_cluster(&[NameKind::Service, NameKind::Instance]))
}

/// Completes the subjects of events.
pub fn subjects(typed: &OsStr) -> Vec<CompletionCandidate> {
    matching(typed, of_cluster(&[NameKind::Service, NameKind::Node, NameKind::Instance]))
}

/// Completes `shop_web=` for SERVICE=N.
pub fn services_to_scale(typed: &OsStr) -> Vec<CompletionCandidate> {
    matching(typed, of_cluster(&[NameKind::Service]).into_iter().map(|name| name + "=").collect())
}

/// Completes the names of contexts, which are stored in a file on this machine.
pub fn contexts(typed: &OsStr) -> Vec<CompletionCandidate> {
    let contexts = contexts::load(&contexts::path(&target::environment()));
    matching(typed, contexts.map(|contexts| contexts.names()).unwrap_or_default())
}

fn matching(typed: &OsStr, names: Vec<String>) -> Vec<CompletionCandidate> {
    let typed = typed.to_string_lossy();
    names.into_iter().filter(|name| name.starts_with(&*typed)).map(CompletionCandidate::new).collect()
}

fn of_cluster(kinds: &[NameKind]) -> Vec<String> {
    let words: Vec<String> = env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let environment = target::environment();
    let given = value_of(&words, &["-m", "--master"]).unwrap_or_default();
    let given = given.split(',').filter(|master| !master.is_empty()).map(str::to_owned).collect();
    let (given, context) = target::named(given, value_of(&words, &["--context"]), &environment);
    let Ok(target) = target::choose(&given, context.as_deref(), &environment) else { return Vec::new() };
    crate::ssh_tunnel::forbid_prompts();
    let masters = FailoverClient::new(target.addresses, target.access, FETCH_TIMEOUT, Box::new(|_| {}));
    let api = ApiClient::new(masters, true);
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    let asked = async {
        let mut found = Vec::new();
        for kind in kinds {
            found.extend(names::all(&api, *kind).await.unwrap_or_default());
        }
        found
    };
    runtime.block_on(async { tokio::time::timeout(FETCH_TIMEOUT, asked).await }).unwrap_or_default()
}

/// Returns the value of an option as the user typed it: `--master a`, `--master=a` or `-m a`.
fn value_of(words: &[String], names: &[&str]) -> Option<String> {
    words.iter().enumerate().find_map(|(position, word)| {
        let (option, value) = word.split_once('=').map_or((word.as_str(), None), |(a, b)| (a, Some(b)));
        let value = value.or_else(|| words.get(position + 1).map(String::as_str));
        value.filter(|_| names.contains(&option)).map(str::to_owned)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_values_are_found_in_a_partial_command_line() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        for (line, value) in [
            ("skein -m a:1 service ps ", Some("a:1")),
            ("skein service ps --master=a:1,b:2 sh", Some("a:1,b:2")),
            ("skein service ps --master a:1 sh", Some("a:1")),
            ("skein service ps master", None),
            ("skein service ps --master", None),
        ] {
            assert_eq!(value_of(&words(line), &["-m", "--master"]).as_deref(), value, "{line}");
        }
    }
}
