//! Formats a notification for Slack, Discord, Telegram or ntfy.
//!
//! Invariant: a message fits the service's limit, and no part of it becomes markup or a mention. Lengths are counted in
//! UTF-8 bytes, which are never fewer than the characters or UTF-16 units that a service counts.

use serde_json::json;
use skein_common::alert::ChatFormat;

use super::JSON;

/// The limit of a Block Kit text object.
const SLACK_LIMIT: usize = 3000;
/// The limit of `content`, without the code fences.
const DISCORD_LIMIT: usize = 2000 - 8;
const TELEGRAM_LIMIT: usize = 4096;
/// ntfy turns a message that reaches 4,096 bytes into an attachment.
const NTFY_LIMIT: usize = 4095;
const TRUNCATED: &str = "\n(truncated; see skein alert ls)";

/// The URL to post to.
pub(super) fn endpoint(format: ChatFormat, url: &str) -> String {
    match format {
        // Otherwise Discord also reports success for a message that it did not save.
        ChatFormat::Discord => format!("{url}{}wait=true", if url.contains('?') { '&' } else { '?' }),
        ChatFormat::Slack | ChatFormat::Telegram | ChatFormat::Ntfy => url.to_owned(),
    }
}

/// Returns the content type and the body.
pub(super) fn message(format: ChatFormat, subject: &str, details: &str) -> (&'static str, String) {
    let mut text = format!("{subject}\n{}", details.trim_end());
    text.retain(|c| c == '\n' || !c.is_control());
    let body = match format {
        // The top-level text appears only in push notifications.
        ChatFormat::Slack => json!({
            "text": escape_for_slack(subject),
            "mrkdwn": false,
            "blocks": [{
                "type": "section",
                "text": { "type": "plain_text", "emoji": false, "text": fit(escape_for_slack(&text), SLACK_LIMIT) },
            }],
        }),
        // Discord has no plain text, and no way to escape a backtick in a code block.
        ChatFormat::Discord => json!({
            "content": format!("```\n{}\n```", fit(text.replace('`', "'"), DISCORD_LIMIT)),
            "allowed_mentions": { "parse": [] },
        }),
        // Telegram detects mentions and bot commands even in plain text, but a `pre` entity contains no others.
        ChatFormat::Telegram => {
            let text = fit(text, TELEGRAM_LIMIT);
            json!({
                "text": text,
                "entities": [{ "type": "pre", "offset": 0, "length": text.encode_utf16().count() }],
                "link_preview_options": { "is_disabled": true },
            })
        }
        ChatFormat::Ntfy => return ("text/plain; charset=utf-8", fit(text, NTFY_LIMIT)),
    };
    (JSON, body.to_string())
}

fn escape_for_slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn fit(mut text: String, limit: usize) -> String {
    if text.len() > limit {
        text.truncate(text.floor_char_boundary(limit - TRUNCATED.len()));
        text.push_str(TRUNCATED);
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn body(format: ChatFormat, details: &str) -> Value {
        let (content_type, body) = message(format, "<!here>", details);
        if content_type == JSON { serde_json::from_str(&body).unwrap() } else { body.into() }
    }

    #[test]
    fn user_text_becomes_neither_markup_nor_a_mention() {
        let details = "```@everyone\r *&* 🔥\n";
        let slack = body(ChatFormat::Slack, details);
        assert_eq!((&slack["text"], &slack["mrkdwn"]), (&json!("&lt;!here&gt;"), &json!(false)));
        assert_eq!(
            slack["blocks"][0]["text"],
            json!({ "type": "plain_text", "emoji": false, "text": "&lt;!here&gt;\n```@everyone *&amp;* 🔥" })
        );
        assert_eq!(
            body(ChatFormat::Discord, details),
            json!({ "content": "```\n<!here>\n'''@everyone *&* 🔥\n```", "allowed_mentions": { "parse": [] } })
        );
        let telegram = body(ChatFormat::Telegram, details);
        assert_eq!(telegram["entities"], json!([{ "type": "pre", "offset": 0, "length": 27 }]));
        assert_eq!(body(ChatFormat::Ntfy, details), "<!here>\n```@everyone *&* 🔥");
    }

    #[test]
    fn long_messages_fit_after_escaping() {
        for (format, field, limit) in [
            (ChatFormat::Slack, "/blocks/0/text/text", 3000),
            (ChatFormat::Discord, "/content", 2000),
            (ChatFormat::Telegram, "/text", 4096),
            (ChatFormat::Ntfy, "", 4095),
        ] {
            for part in ["a", "&", "€", "🔥"] {
                let body = body(format, &part.repeat(5000));
                let text = body.pointer(field).unwrap().as_str().unwrap();
                assert!(
                    (limit - 3..=limit).contains(&text.len()) && text.contains(TRUNCATED),
                    "{format:?} {part}"
                );
            }
        }
    }
}
