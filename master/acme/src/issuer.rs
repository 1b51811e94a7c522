//! Performs the steps of the schedule, and commits their results.

use std::{sync::Arc, time::Duration};

use hyper::Uri;
use instant_acme::{Account, CertificateIdentifier, Identifier, Key, NewOrder, Order};
use rustls::pki_types::PrivatePkcs8KeyDer;
use skein_common::{ConfigId, Timestamp, cluster::AcmeConfig, time::backoff::Backoff};
use skein_master_state::{
    ClusterState,
    certificates::{
        AcmeAccount, AcmeCertificate, CertificateCommand, FailureKind, HostChange, HostRecord, OpenOrder,
        SealedKey,
    },
};
use skein_security::{
    ClusterKey, sealing,
    site_certificate::{SiteCertificate, generate_key, signing_request},
};
use tokio::{sync::Mutex, time::sleep};

use crate::{
    environment::Environment,
    error::AttemptError,
    order,
    schedule::{self, Step, Task},
    transport::Transport,
};

/// The interval between checks of a host, and the delay before a step whose result was not committed is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(20);
const RENEWAL_INFO_EVERY: Duration = Duration::from_hours(6);
/// A 404 is final only after about a minute, because giving up discards the order and any certificate issued for it.
const AFTER_NOT_FOUND: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(30) };
const NOT_FOUND_RETRIES: u32 = 6;

/// The ACME client of one leader.
pub struct Issuer {
    environment: Arc<dyn Environment>,
    /// The registered account, and the settings that it was registered with.
    session: Mutex<Option<(AcmeConfig, Account)>>,
}

/// One step in progress. Its commits are rejected if the record, the settings or the cluster key have changed since.
struct Attempt<'a> {
    issuer: &'a Issuer,
    environment: &'a dyn Environment,
    host: &'a str,
    record: HostRecord,
    state: &'a ClusterState,
    config: &'a AcmeConfig,
    key: Arc<ClusterKey>,
}

impl Issuer {
    #[must_use]
    pub fn new(environment: Arc<dyn Environment>) -> Self {
        Self { environment, session: Mutex::default() }
    }

    /// Performs a task that is due in `state`. Returns how long to wait if the same task is still due afterward.
    pub async fn perform(&self, state: &ClusterState, Task { host, step, .. }: &Task) -> Duration {
        let (environment, config) = (&*self.environment, &state.settings().config.acme);
        let Some(key) = environment.cluster_key(state) else { return REPEAT_AFTER };
        let record = state.acme().hosts.get(host).map(|record| HostRecord::clone(record)).unwrap_or_default();
        let mut attempt = Attempt { issuer: self, environment, host, record, state, config, key };
        let change = match step {
            Step::CheckRenewalInfo => {
                return attempt.follow_renewal_info().await.unwrap_or(RENEWAL_INFO_EVERY);
            }
            Step::CheckHost if !environment.is_reachable(host).await => return REPEAT_AFTER,
            Step::CheckHost | Step::Order => match Box::pin(attempt.obtain()).await {
                Ok(certificate) => HostChange::Issued(certificate),
                Err(error) => {
                    *self.session.lock().await = None;
                    let (before, is_reachable) = (attempt.record.failure.as_ref(), *step == Step::CheckHost);
                    HostChange::Failed(schedule::failure(before, error, is_reachable, environment.now()))
                }
            },
            Step::Record(change) => change.clone(),
        };
        // If this fails, the schedule derives the next step from the state again.
        let _ = attempt.commit(change).await;
        REPEAT_AFTER
    }
}

impl Attempt<'_> {
    async fn obtain(&mut self) -> Result<AcmeCertificate, AttemptError> {
        let account = self.account().await?;
        let mut retries = 0;
        loop {
            let is_last = retries == NOT_FOUND_RETRIES;
            match self.complete_order(&account, is_last).await {
                Err(error) if error.is_not_found && !is_last => retries += 1,
                result => return result,
            }
            sleep(AFTER_NOT_FOUND.after(retries)).await;
        }
    }

    /// `replaces_missing`: if the server does not find the open order, start a new one.
    async fn complete_order(
        &mut self,
        account: &Account,
        replaces_missing: bool,
    ) -> Result<AcmeCertificate, AttemptError> {
        let (mut order, key) = self.open_order(account, replaces_missing).await?;
        if self.config.uses_dns(self.host) {
            order::validate_by_dns(self.environment, &mut order, self.host).await?;
        } else {
            order::validate_by_http(self.environment, &mut order, self.host).await?;
        }
        let request = signing_request(self.host, &key).map_err(AttemptError::rejected)?;
        let chain = order::finish(&mut order, &request).await?;
        let now = self.environment.now();
        let unusable =
            |problem| AttemptError::rejected(format!("the issued certificate is unusable: {problem}"));
        let issued = SiteCertificate::parse(chain.as_bytes()).map_err(unusable)?;
        issued.with_key(key.as_bytes()).and_then(|_| issued.check(now)).map_err(unusable)?;
        Ok(AcmeCertificate {
            bundle: self.seal(format!("{key}{chain}").as_bytes()),
            directory: self.config.directory().to_owned(),
            expires_at: issued.not_after,
            renew_at: schedule::renewal_time(now, issued.not_after),
        })
    }

    /// Registering a key again returns its existing account, so the account's URL does not have to be stored.
    async fn account(&self) -> Result<Account, AttemptError> {
        let mut session = self.issuer.session.lock().await;
        if let Some((_, account)) = session.as_ref().filter(|(config, _)| config == self.config) {
            return Ok(account.clone());
        }
        // Another attempt may have created the account since this one started.
        let stored = self.environment.state().acme().account.clone();
        let der = match &stored {
            Some(account) => PrivatePkcs8KeyDer::from(self.open(&account.key)?),
            None => Key::generate_pkcs8()?.1,
        };
        let directory = self.config.directory();
        // The library panics on an invalid URL.
        directory
            .parse::<Uri>()
            .map_err(|error| AttemptError::rejected(format!("acme.directory: {error}")))?;
        let builder = Account::builder_with_http(Box::new(Transport(self.issuer.environment.clone())));
        let key = (Key::from_pkcs8_der(der.clone_key())?, der.clone_key().into());
        let (account, _) = builder.create_from_key(key, directory.to_owned()).await?;
        if stored.is_none() {
            let (key, thumbprint) = (self.seal(der.secret_pkcs8_der()), account.key_thumbprint().to_owned());
            let (account, cluster_key) =
                (Arc::new(AcmeAccount { key, thumbprint }), self.state.access().cluster_key);
            self.environment
                .commit(CertificateCommand::CreateAccount { account, cluster_key })
                .await
                .ok_or_else(not_committed)?;
        }
        if let Some(email) = &self.config.email {
            account.update_contacts(&[&format!("mailto:{email}")]).await?;
        }
        *session = Some((self.config.clone(), account.clone()));
        Ok(account)
    }

    /// Returns the order and its private key, both of which are committed.
    async fn open_order(
        &mut self,
        account: &Account,
        replaces_missing: bool,
    ) -> Result<(Order, String), AttemptError> {
        if let Some(open) = &self.record.order {
            match account.order(open.url.clone()).await.map_err(AttemptError::from) {
                Ok(order) => {
                    return Ok((order, String::from_utf8_lossy(&self.open(&open.key)?).into_owned()));
                }
                Err(error)
                    if error.kind == FailureKind::Rejected && (replaces_missing || !error.is_not_found) => {}
                Err(error) => return Err(error),
            }
        }
        let order = self.new_order(account).await?;
        let key = generate_key().map_err(AttemptError::unavailable)?;
        let open = OpenOrder { url: order.url().to_owned(), key: self.seal(key.as_bytes()) };
        self.commit(HostChange::Ordered(open.clone())).await?;
        self.record.order = Some(open);
        Ok((order, key))
    }

    /// Naming the predecessor exempts a renewal from rate limits, but not every server accepts it.
    async fn new_order(&self, account: &Account) -> Result<Order, AttemptError> {
        let hosts = [Identifier::Dns(self.host.to_owned())];
        if let Some((_, id)) = self.current()
            && let Some(order) =
                unless_rejected(account.new_order(&NewOrder::new(&hosts).replaces(id)).await)?
        {
            return Ok(order);
        }
        Ok(account.new_order(&NewOrder::new(&hosts)).await?)
    }

    /// Returns when to ask again. Without a response, the renewal stays scheduled as it is.
    async fn follow_renewal_info(&mut self) -> Option<Duration> {
        let ((certificate, id), issued) = (self.current()?, self.record.certificate.as_ref()?);
        let (info, again) = self.account().await.ok()?.renewal_info(&id).await.ok()?;
        let window = [info.suggested_window.start, info.suggested_window.end].map(|time| {
            Timestamp::default() + Duration::from_secs(time.unix_timestamp().try_into().unwrap_or(0))
        });
        let at = schedule::suggested_time(
            window,
            [certificate.not_before, certificate.not_after],
            issued.bundle.id.get(),
        );
        if at != issued.renew_at && !(window[0]..=window[1]).contains(&issued.renew_at) {
            self.commit(HostChange::RenewAt(at)).await.ok()?;
        }
        Some(again.clamp(Duration::from_mins(1), Duration::from_hours(24)))
    }

    /// The certificate in use, if it is from the configured server.
    fn current(&self) -> Option<(SiteCertificate, CertificateIdentifier<'static>)> {
        let issued =
            self.record.certificate.as_ref().filter(|issued| issued.directory == self.config.directory())?;
        let certificate = SiteCertificate::parse(&self.open(&issued.bundle).ok()?).ok()?;
        let id = CertificateIdentifier::new(
            certificate.authority_key_id.as_deref()?.into(),
            certificate.serial.as_slice().into(),
        );
        Some((certificate, id))
    }

    async fn commit(&mut self, change: HostChange) -> Result<(), AttemptError> {
        let command = CertificateCommand::Update {
            host: self.host.to_owned(),
            version: self.record.version,
            change: Arc::new(change),
            cluster_key: self.state.access().cluster_key,
        };
        self.record.version = self.environment.commit(command).await.ok_or_else(not_committed)?;
        Ok(())
    }

    fn seal(&self, content: &[u8]) -> SealedKey {
        let id = ConfigId::from_random(rand::random());
        SealedKey { id, sealed: sealing::seal(&self.key, &SealedKey::name(id), content).into() }
    }

    fn open(&self, key: &SealedKey) -> Result<Vec<u8>, AttemptError> {
        sealing::open(&self.key, &SealedKey::name(key.id), &key.sealed)
            .ok_or_else(|| AttemptError::rejected("a stored key cannot be decrypted with the cluster key"))
    }
}

fn not_committed() -> AttemptError {
    AttemptError::unavailable("the masters could not save the order")
}

fn unless_rejected(result: Result<Order, instant_acme::Error>) -> Result<Option<Order>, AttemptError> {
    match result.map_err(AttemptError::from) {
        Err(error) if error.kind == FailureKind::Rejected => Ok(None),
        other => other.map(Some),
    }
}
