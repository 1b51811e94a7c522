//! The format of an audit line. The field names are a public interface, because other tools parse them.
//!
//! Invariant: every field that a caller can influence is bounded, and ends with `…` if it was truncated.

use std::net::IpAddr;

use serde::Serialize;
use skein_common::Timestamp;
use skein_master_state::authorization;
use skein_proto::Method;

use crate::current_call::{CallDetails, CallOrigin};

const TEXT_BYTES: usize = 512;
const DENIAL_BYTES: usize = 256;
/// Maximum total size of a command, or of a list of stacks.
const LIST_BYTES: usize = 2 * 1024;

#[derive(Debug, Serialize)]
pub(super) struct AuditLine {
    time: String,
    pub(super) user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    address: Option<IpAddr>,
    call: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    object: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    action: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    command: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    granted: Option<GrantedPermissions>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    denied: String,
    result: String,
}

#[derive(Debug, Serialize)]
struct GrantedPermissions {
    role: &'static str,
    stacks: Vec<String>,
    privileges: Vec<&'static str>,
}

impl AuditLine {
    pub(super) fn new(
        time: Timestamp,
        user: String,
        method: Option<Method>,
        origin: CallOrigin,
        details: &CallDetails,
        result: String,
    ) -> Self {
        Self {
            time: time.to_string(),
            user: if origin.is_master { "(master)".to_owned() } else { user },
            token: origin.token.or(details.token).map(|token| token.short()),
            address: origin.address,
            // Do not log unknown paths, because unauthenticated clients can choose them freely.
            call: method.map_or("unknown", |method| method.path.trim_start_matches("/skein.v1.")),
            object: truncate(&details.object, TEXT_BYTES),
            action: truncate(&details.action, TEXT_BYTES),
            command: truncate_list(&details.command),
            granted: details.granted.as_ref().map(|user| GrantedPermissions {
                role: authorization::name(user.role),
                stacks: truncate_list(&user.stacks),
                privileges: user.privileges.iter().map(|one| authorization::flag(*one)).collect(),
            }),
            dry_run: details.dry_run,
            denied: truncate(&details.denied, DENIAL_BYTES),
            result,
        }
    }
}

fn truncate(text: &str, bytes: usize) -> String {
    if text.len() <= bytes {
        text.to_owned()
    } else {
        format!("{}…", &text[..text.floor_char_boundary(bytes)])
    }
}

fn truncate_list<'a>(words: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let (mut kept, mut left) = (Vec::new(), LIST_BYTES);
    for word in words {
        // Even an empty string takes two quotes and a comma.
        let Some(rest) = left.checked_sub(word.len() + 3) else {
            kept.push(format!("{}…", &word[..word.floor_char_boundary(left)]));
            break;
        };
        kept.push(word.clone());
        left = rest;
    }
    kept
}
