//! Keeps the certificate that this master presents for the console's host in line with the state.

use std::time::Duration;

use skein_master_consensus::store::Store;
use skein_security::site_certificate::SiteCertificate;
use tokio::time::sleep;

use super::CertificateReader;
use crate::security::Security;

/// Keeps a busy cluster from waking this task for every write.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

/// Runs on every master.
pub async fn present_console_certificate(store: Store, security: Security) {
    let (mut applied, mut presented) = (store.changed(), None);
    loop {
        let state = store.snapshot();
        let (reader, console) =
            (CertificateReader { state: &state, security: &security }, &state.settings().config.console);
        let own = console.secret().and_then(|name| reader.content(&reader.latest(name)));
        let wanted = console.host.clone().zip(own.or_else(|| reader.automatic(console.acme_host()?)));
        drop(state);
        if wanted != presented {
            presented.clone_from(&wanted);
            security.set_console_certificate(wanted.and_then(|(host, pem)| {
                Some((host, SiteCertificate::parse(&pem).ok()?.with_key(&pem).ok()?))
            }));
        }
        sleep(MIN_INTERVAL).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}
