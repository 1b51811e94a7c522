//! Negotiates the protocol version with an agent.

use skein_proto::ProtocolRange;

use crate::status::SessionError;

/// Returns the protocol version for a session with an agent whose release version is `agent`.
pub fn agree(ours: ProtocolRange, theirs: ProtocolRange, agent: &str) -> Result<u32, SessionError> {
    ours.common(theirs).ok_or_else(|| SessionError::OtherProtocol {
        ours,
        theirs,
        master: env!("CARGO_PKG_VERSION"),
        agent: agent.to_owned(),
        upgrade: if theirs.newest < ours.oldest { "the agent" } else { "the masters" },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_protocol_mismatch_reports_both_versions_and_what_to_upgrade() {
        let ours = ProtocolRange { oldest: 3, newest: 5 };
        let master = env!("CARGO_PKG_VERSION");
        for (oldest, newest, expected) in [
            (3, 3, Ok(3)),
            (4, 6, Ok(5)),
            (
                1,
                1,
                Err(format!(
                    "the agent (version 0.9.1) speaks protocol 1, but this master (version {master}) speaks 3 to 5: \
                     upgrade the agent"
                )),
            ),
            (
                6,
                8,
                Err(format!(
                    "the agent (version 0.9.1) speaks protocol 6 to 8, but this master (version {master}) speaks 3 to \
                     5: upgrade the masters"
                )),
            ),
        ] {
            let agreed = agree(ours, ProtocolRange { oldest, newest }, "0.9.1");
            assert_eq!(agreed.map_err(|error| error.to_string()), expected);
        }
    }
}
