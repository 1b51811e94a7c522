//! Applies commands for users, tokens, node keys and secrets.
//!
//! Invariant: a revoked or exhausted token never becomes valid again. Each step is idempotent: a node that joins twice
//! with the same key consumes its token once.

pub(super) mod node_keys;
pub(super) mod owners;
mod sessions;

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{
    ConfigId, ServiceId,
    access::{Digest, User},
    config::ConfigBytes,
    event::{EventReason, EventSeverity, EventSubject},
};

use self::node_keys::{confirm_key, join_node, renew_key};
use super::{ApplyCommandResult, ApplyContext, precondition, workloads::service};
use crate::{
    access::{AccessCommand, AccessState, SealedVersion, Secret, SecretVersion, Token, TokenKind},
    authorization::{self, stack_of},
    command::{CommandOutcome, ObjectKind, Precondition, Rejection},
    replay_rules::ReplayRule,
};

pub(super) fn apply(step: &mut ApplyContext<'_>, command: &AccessCommand) -> ApplyCommandResult {
    match command {
        AccessCommand::SetUser { user } => set_user(step, user),
        AccessCommand::DeleteUser { name } => delete_user(step, name),
        AccessCommand::CreateToken { token } => create_token(step, token),
        AccessCommand::RevokeToken { digest } => revoke_token(step, *digest),
        AccessCommand::Login { token, api } => login(step, *token, api),
        AccessCommand::JoinNode { token, node, name, key } => join_node(step, *token, *node, name, *key),
        AccessCommand::RenewNodeKey { node, next } => renew_key(step, *node, *next),
        AccessCommand::ConfirmNodeKey { node, key } => confirm_key(step, *node, *key),
        AccessCommand::SetSecret {
            id,
            name,
            labels,
            sealed,
            fingerprint,
            create_only,
            defer_rollout,
            keeps_results,
            cluster_key,
        } => {
            check_cluster_key(step, *cluster_key)?;
            let new = NewVersion {
                id: *id,
                labels,
                sealed,
                fingerprint: *fingerprint,
                defer_rollout: *defer_rollout,
                keeps_results: *keeps_results,
            };
            set_secret(step, name, new, *create_only)
        }
        AccessCommand::DeleteSecret { name } => delete_secret(step, name),
        AccessCommand::RequireTls => require_tls(step),
        AccessCommand::ReplaceClusterKey { former, former_unlock_key, new, secrets, unlock_key } => {
            check_cluster_key(step, *former)?;
            if step.state.access.unlock_key != *former_unlock_key {
                return Err(stale_key());
            }
            super::certificates::reseal(step.state, secrets);
            replace_cluster_key(step, *new, secrets, unlock_key.as_ref())
                .inspect(|_| super::networks::expire_keys(step))
        }
        AccessCommand::SetUnlockKey { cluster_key, unlock_key } => {
            check_cluster_key(step, *cluster_key)?;
            set_unlock_key(step, unlock_key.as_ref())
        }
    }
}

fn change(step: &mut ApplyContext<'_>, change: impl FnOnce(&mut AccessState)) {
    change(Arc::make_mut(&mut step.state.access));
}

fn announce(step: &mut ApplyContext<'_>, reason: EventReason, message: String) -> ApplyCommandResult {
    step.inform(reason, message);
    Ok(CommandOutcome::Done)
}

pub(super) fn missing(kind: ObjectKind, id: impl ToString) -> Rejection {
    Rejection::NotFound { kind, id: id.to_string() }
}

fn set_user(step: &mut ApplyContext<'_>, user: &Arc<User>) -> ApplyCommandResult {
    if step.state.access.users.get(&user.name) == Some(user) {
        return Ok(CommandOutcome::Done);
    }
    change(step, |access| drop(access.users.insert(user.name.clone(), user.clone())));
    let mut message = format!("user {} is {:?}", user.name, user.role).to_lowercase();
    if step.state.follows(ReplayRule::PermissionEvents) {
        let stacks: Vec<_> = user.stacks.iter().map(String::as_str).collect();
        let privileges: Vec<_> = user.privileges.iter().map(|one| authorization::flag(*one)).collect();
        for (prefix, granted) in [(" for ", stacks), ("; may use ", privileges)] {
            if !granted.is_empty() {
                message.extend([prefix, &granted.join(", ")]);
            }
        }
    }
    if user.restricted {
        message.push_str("; restricted");
    }
    announce(step, EventReason::UserSet, message)
}

fn delete_user(step: &mut ApplyContext<'_>, name: &str) -> ApplyCommandResult {
    if !step.state.access.users.contains_key(name) {
        return Err(missing(ObjectKind::User, name));
    }
    change(step, |access| {
        access.users.remove(name);
        access.tokens.retain(|token| token.user() != Some(name));
    });
    announce(step, EventReason::UserDeleted, format!("user {name} deleted and their tokens revoked"))
}

fn create_token(step: &mut ApplyContext<'_>, token: &Arc<Token>) -> ApplyCommandResult {
    if let Some(user) = token.user().filter(|user| !step.state.access.users.contains_key(*user)) {
        return Err(missing(ObjectKind::User, user));
    }
    if let Some(parent) = token.parent() {
        valid(step, parent)?;
        change(step, |access| sessions::make_room(&mut access.tokens, token));
    }
    let now = step.state.time;
    change(step, |access| {
        access.tokens.remove_expired(now);
        access.tokens.insert(token.clone());
    });
    if token.session.is_some() {
        // Otherwise a viewer could displace all other events. The audit log has the details.
        return Ok(CommandOutcome::Done);
    }
    let purpose = match &token.kind {
        TokenKind::Login { user } => format!("for login as {user}"),
        TokenKind::Api { user } => format!("for API access as {user}"),
        TokenKind::Node { .. } => "for joining nodes".to_owned(),
        TokenKind::Master => "for joining masters".to_owned(),
    };
    announce(step, EventReason::TokenCreated, format!("token {} created {purpose}", token.digest.short()))
}

fn revoke_token(step: &mut ApplyContext<'_>, digest: Digest) -> ApplyCommandResult {
    let token = step.state.access.tokens.get(&digest).cloned();
    let token = token.ok_or_else(|| missing(ObjectKind::Token, digest.short()))?;
    change(step, |access| access.tokens.remove(digest));
    if token.session.is_some() {
        return Ok(CommandOutcome::Done);
    }
    change(step, |access| access.tokens.retain(|other| other.parent() != Some(digest)));
    announce(step, EventReason::TokenRevoked, format!("token {} revoked", digest.short()))
}

/// Returns the token if it is currently valid.
fn valid(step: &ApplyContext<'_>, digest: Digest) -> Result<Arc<Token>, Rejection> {
    if step.state.access.is_suspended(digest, step.state.time) {
        return Precondition::InvalidToken.reject(crate::access::TOKEN_SUSPENDED);
    }
    step.state.access.valid_token(digest, step.state.time).cloned().ok_or_else(|| {
        precondition(
            Precondition::InvalidToken,
            "the token is unknown, expired, revoked or used up: create a new one",
        )
    })
}

fn login(step: &mut ApplyContext<'_>, digest: Digest, api: &Arc<Token>) -> ApplyCommandResult {
    let login = valid(step, digest)?;
    let TokenKind::Login { user } = &login.kind else {
        return Precondition::InvalidToken.reject("this token is not a login token");
    };
    let kind = TokenKind::Api { user: user.clone() };
    let session = login.session.or(api.session);
    let mut api = Token { kind, session, created_at: step.state.time, ..Token::clone(api) };
    sessions::limit_lifetime(&step.state.access.tokens, &mut api);
    change(step, |access| {
        access.tokens.remove(digest);
        access.tokens.insert(Arc::new(api));
    });
    if login.session.is_some() {
        return Ok(CommandOutcome::Done);
    }
    announce(step, EventReason::UserLoggedIn, format!("user {user} logged in"))
}

struct NewVersion<'a> {
    id: ConfigId,
    labels: &'a BTreeMap<String, String>,
    sealed: &'a ConfigBytes,
    fingerprint: Digest,
    defer_rollout: bool,
    keeps_results: bool,
}

fn set_secret(
    step: &mut ApplyContext<'_>,
    name: &str,
    new: NewVersion<'_>,
    create_only: bool,
) -> ApplyCommandResult {
    let now = step.state.time;
    let before = step.state.access.secrets.get(name).cloned();
    if create_only && before.is_some() {
        return Err(Rejection::AlreadyExists { kind: ObjectKind::Secret, name: name.to_owned() });
    }
    let mut secret = before.as_deref().cloned().unwrap_or_else(|| Secret {
        name: name.to_owned(),
        labels: BTreeMap::new(),
        created_at: now,
        versions: Vec::new(),
        rollout_pending: false,
        has_user_content: false,
    });
    if !new.labels.is_empty() {
        secret.labels.clone_from(new.labels);
    }
    let same = secret.newest().filter(|newest| newest.fingerprint == new.fingerprint).map(|newest| newest.id);
    if let Some(id) = same {
        let is_due = !new.defer_rollout && std::mem::take(&mut secret.rollout_pending);
        change(step, |access| drop(access.secrets.insert(name.to_owned(), Arc::new(secret))));
        if is_due {
            roll_out_secret(step, name);
        }
        return Ok(CommandOutcome::Config(id));
    }
    let number = secret.newest().map_or(1, |newest| newest.number + 1);
    secret.versions.retain(|version| {
        !step.state.config_users(version.id).is_empty()
            || step.state.deployed_specs().any(|spec| spec.uses_config(version.id))
    });
    secret.rollout_pending = new.defer_rollout && step.state.services().any(|one| one.spec.uses_secret(name));
    let (sealed, fingerprint) = (new.sealed.clone(), new.fingerprint);
    secret.versions.push(SecretVersion {
        id: new.id,
        number,
        set_at: now,
        sealed,
        fingerprint,
        deployed: false,
        keeps_results: new.keeps_results,
    });
    let message = format!("secret {name} set to version {number}");
    let stack = stack_of(&secret.labels);
    step.stack_event(stack, EventSeverity::Info, EventReason::SecretSet, EventSubject::Cluster, message);
    change(step, |access| drop(access.secrets.insert(name.to_owned(), Arc::new(secret))));
    if !new.defer_rollout {
        roll_out_secret(step, name);
    }
    Ok(CommandOutcome::Config(new.id))
}

/// Rolls out the latest version of a secret to the services that use it.
fn roll_out_secret(step: &mut ApplyContext<'_>, secret: &str) {
    let uses = |one: &&Arc<crate::state::Service>| !one.deleting && one.spec.uses_secret(secret);
    let users: Vec<ServiceId> = step.state.services().filter(uses).map(|service| service.id).collect();
    for id in users {
        let Some(spec) = step.state.service(id).map(|service| service.spec.clone()) else { continue };
        // The spec was accepted before, and a job's run keeps the version that it started with.
        let _ = service::update(step, id, None, &spec);
    }
}

fn delete_secret(step: &mut ApplyContext<'_>, name: &str) -> ApplyCommandResult {
    let Some(secret) = step.state.access.secrets.get(name).cloned() else {
        return Err(missing(ObjectKind::Secret, name));
    };
    let mut users: Vec<_> =
        secret.versions.iter().flat_map(|version| step.state.config_users(version.id)).collect();
    if step.state.follows(ReplayRule::CredentialSecrets) {
        users.extend(step.state.credential_users(name));
    }
    let backups = &step.state.settings().config.volume_backups;
    // The backups cannot be decrypted without it.
    if step.state.follows(ReplayRule::BackupPasswordInUse)
        && backups.location.is_some()
        && backups.password_secret() == name
    {
        users.push("the volume backups in volume_backups.location".to_owned());
    }
    users.sort_unstable();
    users.dedup();
    if !users.is_empty() {
        return Precondition::InUse.reject(format!("secret {name} is used by {}", users.join(", ")));
    }
    let (stack, message) = (stack_of(&secret.labels).to_owned(), format!("secret {name} deleted"));
    change(step, |access| drop(access.secrets.remove(name)));
    step.stack_event(&stack, EventSeverity::Info, EventReason::SecretDeleted, EventSubject::Cluster, message);
    Ok(CommandOutcome::Done)
}

fn require_tls(step: &mut ApplyContext<'_>) -> ApplyCommandResult {
    if step.state.access.requires_tls {
        return Ok(CommandOutcome::Done);
    }
    change(step, |access| access.requires_tls = true);
    announce(step, EventReason::TlsRequired, "masters accept only encrypted connections".to_owned())
}

fn stale_key() -> Rejection {
    precondition(
        Precondition::StaleKey,
        "the cluster key or a secret was modified concurrently: retry the request",
    )
}

/// Rejects data encrypted with a key that has since been rotated, because the masters would become unable to decrypt
/// it.
fn check_cluster_key(step: &ApplyContext<'_>, encrypted_with: Option<Digest>) -> Result<(), Rejection> {
    if step.state.access.cluster_key == encrypted_with { Ok(()) } else { Err(stale_key()) }
}

fn replace_cluster_key(
    step: &mut ApplyContext<'_>,
    new: Digest,
    sealed: &[SealedVersion],
    unlock_key: Option<&ConfigBytes>,
) -> ApplyCommandResult {
    let is_new = step.state.access.cluster_key != Some(new);
    let sealed: BTreeMap<ConfigId, &SealedVersion> = sealed.iter().map(|one| (one.id, one)).collect();
    change(step, |access| {
        let is_named =
            |secret: &Secret| secret.versions.iter().any(|version| sealed.contains_key(&version.id));
        let named: Vec<_> = access.secrets.values().filter(|secret| is_named(secret)).cloned().collect();
        for mut secret in named {
            for version in &mut Arc::make_mut(&mut secret).versions {
                if let Some(again) = sealed.get(&version.id) {
                    version.sealed = again.sealed.clone();
                    version.fingerprint = again.fingerprint;
                }
            }
            access.secrets.insert(secret.name.clone(), secret);
        }
        access.cluster_key = Some(new);
        access.unlock_key = unlock_key.cloned();
        // Master tokens would hand the new key to parties that must not have it.
        access.tokens.retain(|token| !is_new || token.kind != TokenKind::Master);
    });
    if !is_new {
        return Ok(CommandOutcome::Done);
    }
    announce(step, EventReason::ClusterKeyReplaced, format!("cluster key rotated to {}", new.short()))
}

fn set_unlock_key(step: &mut ApplyContext<'_>, unlock_key: Option<&ConfigBytes>) -> ApplyCommandResult {
    let message = match unlock_key {
        Some(_) => "locking enabled: masters require skein cluster unlock at startup",
        None => "locking disabled: masters start without an unlock key",
    };
    change(step, |access| access.unlock_key = unlock_key.cloned());
    announce(step, EventReason::MastersLocked, message.to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skein_common::{NodeId, access::Role, config::ConfigMount, service::Generation};

    use super::*;
    use crate::{
        CommandKind, FeatureLevel,
        access::{JoinRules, NODE_KEY_LIFE},
        state::AppliedCommand,
        testing::{Cluster, replicated},
    };

    const KEY: Digest = Digest([1; 32]);
    const TOKEN: Digest = Digest([2; 32]);

    fn run(cluster: &mut Cluster, command: AccessCommand) -> AppliedCommand {
        cluster.apply(CommandKind::Access(command))
    }

    fn user(name: &str) -> AccessCommand {
        let (stacks, privileges) = Default::default();
        AccessCommand::SetUser {
            user: Arc::new(User {
                name: name.to_owned(),
                role: Role::Admin,
                stacks,
                privileges,
                restricted: false,
            }),
        }
    }

    fn token(cluster: &Cluster, digest: Digest, kind: TokenKind) -> AccessCommand {
        let (created_at, expires_at) = (cluster.now, Some(cluster.now + Duration::from_hours(1)));
        AccessCommand::CreateToken {
            token: Arc::new(Token {
                digest,
                kind,
                note: String::new(),
                created_at,
                expires_at,
                join: JoinRules::default(),
                session: None,
            }),
        }
    }

    fn join(node: u64, name: &str, key: Digest) -> AccessCommand {
        AccessCommand::JoinNode { token: TOKEN, node: NodeId::from_random(node), name: name.to_owned(), key }
    }

    fn refusal(applied: &AppliedCommand) -> Precondition {
        match &applied.outcome {
            Err(Rejection::FailedPrecondition { precondition, .. }) => *precondition,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn login_token_is_single_use_and_revoked_with_its_user() {
        let mut cluster = Cluster::new(1);
        let login = token(&cluster, TOKEN, TokenKind::Login { user: "anna".to_owned() });
        assert!(matches!(run(&mut cluster, login.clone()).outcome, Err(Rejection::NotFound { .. })));
        run(&mut cluster, user("anna"));
        assert_eq!(run(&mut cluster, login).outcome, Ok(CommandOutcome::Done));
        let api = Arc::new(Token {
            digest: KEY,
            kind: TokenKind::Api { user: "eve".to_owned() },
            note: String::new(),
            created_at: cluster.now,
            expires_at: None,
            join: JoinRules::default(),
            session: None,
        });
        let login = AccessCommand::Login { token: TOKEN, api };
        assert_eq!(run(&mut cluster, login.clone()).outcome, Ok(CommandOutcome::Done));
        let named = |cluster: &Cluster| {
            cluster.state.access().user_of(KEY, cluster.now).map(|user| user.name.clone())
        };
        assert_eq!(
            named(&cluster).as_deref(),
            Some("anna"),
            "the user of the login token, whatever the request says"
        );
        assert_eq!(refusal(&run(&mut cluster, login)), Precondition::InvalidToken);
        run(&mut cluster, AccessCommand::DeleteUser { name: "anna".to_owned() });
        assert_eq!(named(&cluster), None);
    }

    #[test]
    fn retried_join_consumes_the_token_once() {
        let mut cluster = Cluster::new(0);
        let kind = TokenKind::Node { uses_left: Some(2), name: String::new() };
        let create = token(&cluster, TOKEN, kind);
        run(&mut cluster, create);
        for _ in 0..3 {
            assert!(run(&mut cluster, join(1, "n1", KEY)).outcome.is_ok());
        }
        assert!(run(&mut cluster, join(2, "n2", Digest([4; 32]))).outcome.is_ok());
        assert_eq!(
            refusal(&run(&mut cluster, join(3, "n3", Digest([5; 32])))),
            Precondition::InvalidToken,
            "used up"
        );
        assert_eq!(cluster.state.access().node_of(KEY, cluster.now), Some((NodeId::from_random(1), true)));
    }

    #[test]
    fn generic_join_token_cannot_replace_an_existing_node_key() {
        let mut cluster = Cluster::new(1);
        let node = cluster.state.nodes().next().unwrap().clone();
        let join = |key| AccessCommand::JoinNode {
            token: TOKEN,
            node: node.id,
            name: node.description.name.clone(),
            key,
        };
        let create = token(&cluster, TOKEN, TokenKind::Node { uses_left: None, name: String::new() });
        run(&mut cluster, create);
        assert!(run(&mut cluster, join(KEY)).outcome.is_ok(), "it has no key yet");
        assert_eq!(refusal(&run(&mut cluster, join(Digest([6; 32])))), Precondition::InvalidToken);
        let name = node.description.name.clone();
        let create = token(&cluster, TOKEN, TokenKind::Node { uses_left: Some(1), name });
        run(&mut cluster, create);
        assert!(run(&mut cluster, join(Digest([6; 32]))).outcome.is_ok(), "this token is for the node alone");
    }

    #[test]
    fn mismatched_and_expired_join_tokens_are_rejected() {
        let mut cluster = Cluster::new(0);
        let kind = TokenKind::Node { uses_left: None, name: "n1".to_owned() };
        let create = token(&cluster, TOKEN, kind);
        run(&mut cluster, create);
        assert_eq!(refusal(&run(&mut cluster, join(2, "n2", KEY))), Precondition::InvalidToken);
        cluster.now = cluster.now + Duration::from_hours(2);
        assert_eq!(refusal(&run(&mut cluster, join(1, "n1", KEY))), Precondition::InvalidToken);
        let create = token(&cluster, TOKEN, TokenKind::Master);
        run(&mut cluster, create);
        assert_eq!(refusal(&run(&mut cluster, join(1, "n1", KEY))), Precondition::InvalidToken);
        run(&mut cluster, AccessCommand::RevokeToken { digest: TOKEN });
        assert!(cluster.state.access().tokens.is_empty());
    }

    #[test]
    fn old_node_key_is_revoked_when_the_new_one_is_used() {
        let mut cluster = Cluster::new(0);
        let create = token(&cluster, TOKEN, TokenKind::Node { uses_left: None, name: String::new() });
        run(&mut cluster, create);
        run(&mut cluster, join(1, "n1", KEY));
        let (node, next) = (NodeId::from_random(1), Digest([9; 32]));
        cluster.now = cluster.now + NODE_KEY_LIFE;
        let of = |cluster: &Cluster, key| cluster.state.access().node_of(key, cluster.now);
        assert_eq!(of(&cluster, KEY), Some((node, false)), "expired: it may only be renewed");
        run(&mut cluster, AccessCommand::RenewNodeKey { node, next });
        assert_eq!((of(&cluster, KEY), of(&cluster, next)), (Some((node, false)), Some((node, true))));
        run(&mut cluster, AccessCommand::ConfirmNodeKey { node, key: next });
        assert_eq!((of(&cluster, KEY), of(&cluster, next)), (None, Some((node, true))));
    }

    #[test]
    fn names_and_removals_are_recorded_only_from_the_third_level() {
        for (level, is_strict) in [(FeatureLevel::SECOND, false), (FeatureLevel::THIRD, true)] {
            let mut cluster = Cluster::unformed(1);
            cluster.state.level = level;
            let id = cluster.node("n1");
            let create = token(&cluster, TOKEN, TokenKind::Node { uses_left: None, name: "n1".to_owned() });
            run(&mut cluster, create);
            let join = AccessCommand::JoinNode { token: TOKEN, node: id, name: "n1".to_owned(), key: KEY };
            run(&mut cluster, join.clone());
            run(&mut cluster, AccessCommand::RenewNodeKey { node: id, next: Digest([9; 32]) });
            run(&mut cluster, AccessCommand::ConfirmNodeKey { node: id, key: Digest([9; 32]) });
            assert_eq!(cluster.state.reloaded().access().node_keys[&id].allows_name("db1"), !is_strict);
            cluster.accept(CommandKind::DeleteNode { id, expected: None, force: true });
            cluster.state = cluster.state.reloaded();
            assert_eq!(run(&mut cluster, join).outcome.is_err(), is_strict);
        }
    }

    #[test]
    fn the_key_of_a_removed_node_is_recorded_until_it_joins_again() {
        for (level, is_recorded) in [(FeatureLevel::SIXTH, false), (FeatureLevel::SEVENTH, true)] {
            let mut cluster = Cluster::unformed(1);
            cluster.state.level = level;
            let id = cluster.node("n1");
            let join = |cluster: &mut Cluster| {
                let create =
                    token(cluster, TOKEN, TokenKind::Node { uses_left: Some(1), name: "n1".to_owned() });
                run(cluster, create);
                let join =
                    AccessCommand::JoinNode { token: TOKEN, node: id, name: "n1".to_owned(), key: KEY };
                run(cluster, join).outcome.unwrap();
            };
            join(&mut cluster);
            cluster.accept(CommandKind::DeleteNode { id, expected: None, force: true });
            assert_eq!(cluster.state.reloaded().access().removed_keys.contains(&KEY), is_recorded);
            join(&mut cluster);
            assert!(cluster.state.access().removed_keys.is_empty());
        }
    }

    #[test]
    fn the_password_of_the_volume_backups_is_in_use() {
        let (mut cluster, mut config) =
            (Cluster::unformed(1), skein_common::cluster::ClusterConfig::default());
        cluster.state.level = crate::FeatureLevel::FIFTH;
        config.volume_backups.location = Some("/backup".to_owned());
        config.volume_backups.password_secret = Some("shop_db".to_owned());
        run(&mut cluster, secret(1, 1));
        cluster.accept(CommandKind::ConfigureCluster { expected: None, config: config.into() });
        let delete = AccessCommand::DeleteSecret { name: "shop_db".to_owned() };
        assert_eq!(refusal(&run(&mut cluster, delete)), Precondition::InUse);
    }

    fn secret(id: u64, content: u8) -> AccessCommand {
        AccessCommand::SetSecret {
            id: ConfigId::from_random(id),
            name: "shop_db".to_owned(),
            labels: BTreeMap::new(),
            sealed: vec![content; 8].into(),
            fingerprint: Digest([content; 32]),
            create_only: false,
            defer_rollout: false,
            keeps_results: false,
            cluster_key: None,
        }
    }

    #[test]
    fn data_encrypted_with_the_old_cluster_key_is_rejected() {
        let mut cluster = Cluster::new(0);
        let unlock = |byte: u8| Some(ConfigBytes::from(vec![byte; 4]));
        let lock = AccessCommand::SetUnlockKey { cluster_key: None, unlock_key: unlock(1) };
        assert!(run(&mut cluster, lock.clone()).outcome.is_ok());
        run(&mut cluster, secret(1, 1));
        for (digest, kind) in
            [(KEY, TokenKind::Master), (TOKEN, TokenKind::Node { uses_left: None, name: String::new() })]
        {
            let create = token(&cluster, digest, kind);
            run(&mut cluster, create);
        }
        let replace = |former, versions: &[u64], new: u8, before: u8| AccessCommand::ReplaceClusterKey {
            former,
            former_unlock_key: unlock(before),
            new: Digest([new; 32]),
            secrets: versions
                .iter()
                .map(|id| SealedVersion {
                    id: ConfigId::from_random(*id),
                    sealed: vec![new; 8].into(),
                    fingerprint: Digest([new; 32]),
                })
                .collect(),
            unlock_key: unlock(new),
        };
        let (first, seven) = (None, Some(Digest([7; 32])));
        // The key was rotated, or the masters were locked again, after the command was created.
        for stale in [replace(seven, &[1], 7, 1), replace(first, &[1], 7, 9)] {
            let before = cluster.state.access().clone();
            assert_eq!(refusal(&run(&mut cluster, stale)), Precondition::StaleKey);
            assert_eq!(*cluster.state.access(), before);
        }
        assert!(run(&mut cluster, replace(first, &[1], 7, 1)).outcome.is_ok());
        let access = cluster.state.access();
        assert_eq!((access.cluster_key, access.unlock_key.clone()), (seven, unlock(7)));
        assert_eq!(*access.secrets["shop_db"].newest().unwrap().sealed, [7; 8]);
        assert_eq!(access.tokens.keys().collect::<Vec<_>>(), [&TOKEN], "those for masters end");
        // Data encrypted with the first key can no longer be decrypted.
        for stale in [secret(2, 2), lock, replace(first, &[1], 8, 7)] {
            assert_eq!(refusal(&run(&mut cluster, stale)), Precondition::StaleKey);
        }
        // The rest of the secrets follows in further commands.
        assert!(run(&mut cluster, replace(seven, &[], 8, 7)).outcome.is_ok());
        let sealed = |cluster: &Cluster| {
            let secret = cluster.state.access().secrets["shop_db"].clone();
            secret.newest().unwrap().sealed[0]
        };
        assert_eq!(sealed(&cluster), 7);
        assert!(run(&mut cluster, replace(Some(Digest([8; 32])), &[1, 5], 8, 8)).outcome.is_ok());
        assert_eq!(sealed(&cluster), 8);
        assert_eq!(cluster.state.reloaded(), cluster.state);
    }

    #[test]
    fn a_new_version_replaces_the_instances_that_use_the_secret() {
        let mut cluster = Cluster::new(1);
        let mut spec = replicated("web", 1);
        spec.container.configs = vec![ConfigMount {
            config: "shop_db".to_owned(),
            id: None,
            target: String::new(),
            uid: 0,
            gid: 0,
            mode: None,
            template: false,
            secret: true,
        }];
        let id = ServiceId::from_random(77);
        let create = CommandKind::CreateService { id, spec: Arc::new(spec) };
        assert!(
            matches!(cluster.apply(create.clone()).outcome, Err(Rejection::Invalid { .. })),
            "no such secret"
        );
        run(&mut cluster, secret(1, 1));
        assert!(cluster.apply(create).outcome.is_ok());
        let held = |cluster: &Cluster| {
            let service = cluster.state.service(id).unwrap();
            (service.generation, service.spec.container.configs[0].id)
        };
        assert_eq!(held(&cluster), (Generation(1), Some(ConfigId::from_random(1))));
        assert_eq!(
            run(&mut cluster, secret(2, 1)).outcome,
            Ok(CommandOutcome::Config(ConfigId::from_random(1)))
        );
        assert_eq!(held(&cluster).0, Generation(1), "the content is the same");
        run(&mut cluster, secret(3, 2));
        assert_eq!(held(&cluster), (Generation(2), Some(ConfigId::from_random(3))));
        let numbers = |cluster: &Cluster| {
            let versions = &cluster.state.access().secrets["shop_db"].versions;
            versions.iter().map(|version| version.number).collect::<Vec<_>>()
        };
        assert_eq!(numbers(&cluster), [1, 2], "the first one is kept for a rollback");
        let delete = || AccessCommand::DeleteSecret { name: "shop_db".to_owned() };
        assert_eq!(refusal(&run(&mut cluster, delete())), Precondition::InUse);
        cluster.apply(CommandKind::DeleteService { id, expected: None });
        cluster.plan_out();
        assert_eq!(run(&mut cluster, delete()).outcome, Ok(CommandOutcome::Done));
        assert_eq!(cluster.state.reloaded(), cluster.state);
    }
}
