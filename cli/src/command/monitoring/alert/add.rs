//! `skein alert add`: sends alerts to a chat.
//!
//! Invariant: every other receiver keeps the alerts that it had, and the URL is stored only as a secret.

use std::{collections::BTreeMap, path::Path};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use hyper::Uri;
use skein_common::alert::{AlertConfig, AlertReceiverSpec, ChatFormat, ReceiverKind};

use crate::{
    app::App,
    command::resources::secret::read_secret_input,
    failure::{Failure, Result},
};

const MAX_URL_BYTES: u64 = 2048;

/// Send alerts to Slack, Discord, Telegram or ntfy
///
/// Adds a receiver for all alerts, and sends it a test message. The URL is stored in the secret alert.NAME. Repeat the
/// command to change the URL. To select alerts, use skein alert config and skein alert apply.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein alert add team slack https://hooks.slack.com/services/T0/B0/TOKEN
  skein alert add team discord https://discord.com/api/webhooks/ID/TOKEN
  skein alert add team telegram 'https://api.telegram.org/botTOKEN/sendMessage?chat_id=ID'
  skein alert add phone ntfy https://ntfy.sh/TOPIC")]
pub struct AddArgs {
    /// Name of the receiver
    name: String,
    /// Chat service
    #[arg(value_parser = format_parser())]
    format: ChatFormat,
    /// Webhook URL [default: read from standard input, which keeps it out of the shell's history]
    url: Option<String>,
}

fn format_parser() -> impl TypedValueParser<Value = ChatFormat> {
    PossibleValuesParser::new(ChatFormat::NAMES.map(|(name, _)| name))
        .try_map(|name| BTreeMap::from(ChatFormat::NAMES).remove(name.as_str()).ok_or("unknown format"))
}

pub async fn run(app: &App, args: AddArgs) -> Result<()> {
    let AddArgs { name, format, url } = args;
    let url = match url {
        Some(url) => url.into_bytes(),
        None => {
            read_secret_input(app, Path::new("-"), "webhook URL", MAX_URL_BYTES).await?.trim_ascii().to_vec()
        }
    };
    check_url(format, &url).map_err(|cause| usage!("{cause}\nnext: skein alert add --help"))?;
    let (config, etag) = app.api.alert_config().await?;
    let mut config = AlertConfig::try_from(config).map_err(|found| Failure::Failed(found.to_string()))?;
    let secret = format!("alert.{name}");
    let change = set_receiver(&mut config, &name, format, &secret)?;
    app.api.set_secret(&secret, BTreeMap::new(), url, false).await?;
    app.api.set_alert_config((&config).into(), etag, false).await?;
    match app.api.test_receiver(&name).await?.as_str() {
        "" => app.report(&format!("{name} was {change}, and received a test alert\n")),
        problem => Err(failed!(
            "{name} was {change}, but the test alert failed: {problem}\n\
             next: repeat this command with the correct URL, or retry with skein alert test {name}"
        )),
    }
}

/// The error omits the URL, which is a credential.
fn check_url(format: ChatFormat, url: &[u8]) -> Result<(), &'static str> {
    let url = Uri::try_from(url).ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
    let url = url.ok_or("expected a URL that starts with https:// or http://")?;
    // Other methods of the bot, such as getUpdates, would report success without sending anything.
    if format == ChatFormat::Telegram && !url.path().to_lowercase().ends_with("/sendmessage") {
        return Err("a Telegram URL must end with /sendMessage?chat_id=ID");
    }
    Ok(())
}

/// Returns "added" or "updated". An update keeps the routes, which the user may have edited.
fn set_receiver(
    config: &mut AlertConfig,
    name: &str,
    chat: ChatFormat,
    secret: &str,
) -> Result<&'static str> {
    let reference = format!("{{{{secret:{secret}}}}}");
    match config.receivers.iter_mut().find(|one| one.name == name).map(|one| &mut one.kind) {
        Some(ReceiverKind::Webhook { url, format, .. }) if *url == reference => {
            *format = Some(chat);
            Ok("updated")
        }
        Some(_) => Err(usage!(
            "the receiver {name} already exists\nnext: choose another name, or change it with skein alert apply"
        )),
        None => {
            let kind = ReceiverKind::Webhook { url: reference, headers: BTreeMap::new(), format: Some(chat) };
            config.set_receiver(AlertReceiverSpec {
                name: name.to_owned(),
                kind,
                send_resolved: true,
                timeout: None,
            });
            Ok("added")
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_compose::alerts::AlertFile;

    use super::*;

    #[test]
    fn a_receiver_from_a_file_is_not_replaced_and_keeps_its_alerts() {
        let file = "{ route: { receiver: old }, receivers: [{ name: old, webhook: { url: 'http://a' } }] }";
        let mut config = AlertFile::read("file", file).unwrap().config;
        let changes =
            ["old", "a", "b", "a"].map(|name| set_receiver(&mut config, name, ChatFormat::Ntfy, name).ok());
        assert_eq!(changes, [None, Some("added"), Some("added"), Some("updated")]);
        let routes: Vec<_> = config.route.routes.iter().map(|one| (&*one.receiver, one.goes_on)).collect();
        assert_eq!((&*config.route.receiver, routes), ("old", vec![("b", true), ("a", true), ("", false)]));
    }

    #[test]
    fn urls_that_cannot_deliver_a_message_are_rejected() {
        for url in ["", "chat.example/sendMessage", "https://chat.example/bot1:a/getUpdates"] {
            assert!(check_url(ChatFormat::Telegram, url.as_bytes()).is_err(), "{url}");
        }
    }
}
