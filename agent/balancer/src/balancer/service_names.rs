//! Service names and virtual addresses, written by the balancer and read by the agent's name server.
//!
//! An agent without permission to add addresses to the machine provides neither, and logs a warning once.
//!
//! See `names` in `agent/core` for name resolution, and `names` in `agent` for the name server.

use std::sync::Arc;

use arc_swap::ArcSwap;
use skein_agent_core::names::ServiceZone;
use skein_agent_network::LoopbackInterface;

#[derive(Debug, Clone)]
pub struct ServiceNames {
    pub zone: Arc<ArcSwap<ServiceZone>>,
    pub loopback: LoopbackInterface,
}

impl ServiceNames {
    /// Returns `None`, and logs a warning, if the agent may not add addresses.
    #[must_use]
    pub fn open(node: skein_common::NodeId) -> Option<Self> {
        match LoopbackInterface::open(node) {
            Ok(loopback) => Some(Self { zone: Arc::default(), loopback }),
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(
                    error,
                    "services of other stacks and nodes are reachable only through their published ports, and \
                     aliases do not resolve: the agent needs root or the CAP_NET_ADMIN capability"
                );
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write, process::Command, sync::Mutex};

    use super::*;

    /// Returns what `work` logs.
    fn logged(work: impl FnOnce()) -> String {
        #[derive(Clone, Default)]
        struct CapturedLog(Arc<Mutex<Vec<u8>>>);
        impl Write for CapturedLog {
            fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
                self.0.lock().unwrap().write(bytes)
            }

            fn flush(&mut self) -> std::io::Result<()> {
                Ok(())
            }
        }
        let lines = CapturedLog::default();
        let writer = lines.clone();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        tracing::subscriber::with_default(subscriber, work);
        let lines = lines.0.lock().unwrap().clone();
        String::from_utf8(lines).unwrap()
    }

    /// Run by the next test, without the capability.
    #[test]
    #[ignore = "only without CAP_NET_ADMIN"]
    fn a_missing_capability_is_logged_once_and_disables_service_names() {
        let said = logged(|| assert!(ServiceNames::open(skein_common::NodeId::from_random(1)).is_none()));
        assert_eq!(said.lines().count(), 1, "{said}");
        assert!(said.contains("CAP_NET_ADMIN") && said.contains("their published ports"), "{said}");
    }

    #[test]
    #[ignore = "needs root and setpriv"]
    fn service_names_are_disabled_without_net_admin() {
        let own = std::env::current_exe().unwrap();
        let mut inner = Command::new("setpriv");
        inner.args(["--bounding-set=-net_admin", "--inh-caps=-net_admin", "--"]).arg(own);
        inner.args([
            "--ignored",
            "--exact",
            "balancer::service_names::tests::a_missing_capability_is_logged_once_and_disables_service_names",
        ]);
        let output = inner.output().expect("setpriv starts");
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success() && said.contains("1 passed"),
            "{said}{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}
