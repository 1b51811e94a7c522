//! Table rows for users, tokens and secrets, and new tokens.

use skein_proto::v1::{CreateTokenResponse, GetCallerResponse, Role, Secret, Token, User};

use super::{TableRow, text};

/// Describes what a user may do: `deployer for shop, blog*; may use bind-mounts`.
pub fn rights(user: &User) -> String {
    let role = text::enum_word(user.role().as_str_name(), "ROLE_");
    if user.role() != Role::Deployer && !user.restricted {
        return role;
    }
    let privileges = privileges(user);
    let privileges =
        if privileges.is_empty() { String::new() } else { format!("; may use {}", privileges.join(", ")) };
    let restricted = if user.restricted { "restricted " } else { "" };
    format!("{restricted}{role} for {}{privileges}", user.stacks.join(", "))
}

fn privileges(user: &User) -> Vec<String> {
    user.privileges().map(|one| text::enum_word(one.as_str_name(), "PRIVILEGE_")).collect()
}

impl TableRow for User {
    columns!(|user, _| {
        [
            column("NAME", user.name.clone()),
            column("ROLE", text::enum_word(user.role().as_str_name(), "ROLE_")),
            column("STACKS", user.stacks.join(",")),
            column("MAY USE", privileges(user).join(",")),
            column("READS", if user.restricted { "own stacks" } else { "all stacks" }.to_owned()),
        ]
    });

    name_and_json!(|row| row.name.clone(), "User");
}

impl TableRow for GetCallerResponse {
    name_and_json!(
        |row| row.user.as_ref().map(|user| user.name.clone()).unwrap_or_default(),
        "GetCallerResponse"
    );
}

impl TableRow for Token {
    columns!(|token, now| {
        let left = text::instant(token.expires_at.as_ref()).map(|end| text::duration(end.since(now)));
        [
            column("ID", token.id.clone()),
            column("FOR", text::enum_word(token.kind().as_str_name(), "TOKEN_KIND_")),
            column("USER", token.user.clone()),
            column("USES LEFT", token.uses_left.map(|uses| uses.to_string()).unwrap_or_default()),
            column("EXPIRES IN", left.unwrap_or_else(|| "never".to_owned())),
            column("AGE", text::age(token.created_at.as_ref(), now)),
            column("NODE", token.node_name.clone()),
            column("NOTE", token.note.clone()),
        ]
    });

    name_and_json!(|row| row.id.clone(), "Token");
}

impl TableRow for CreateTokenResponse {
    name_and_json!(|row| row.token.clone(), "CreateTokenResponse");
}

impl TableRow for Secret {
    columns!(|secret, now| {
        [
            column("NAME", secret.name.clone()),
            column("VERSION", secret.version.to_string()),
            column("CHANGED", text::age(secret.updated_at.as_ref(), now)),
            column("AGE", text::age(secret.created_at.as_ref(), now)),
            wide("LABELS", text::pairs(&secret.labels)),
            column("USED BY", secret.users.join(",")),
        ]
    });

    name_and_json!(|row| row.name.clone(), "Secret");
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::Privilege;

    use super::*;

    #[test]
    fn rights_list_the_stacks_and_privileges_of_a_deployer() {
        let mut user = User { role: Role::Admin.into(), ..Default::default() };
        assert_eq!(rights(&user), "admin");
        user.role = Role::Deployer.into();
        user.stacks = vec!["shop".to_owned(), "blog*".to_owned()];
        assert_eq!(rights(&user), "deployer for shop, blog*");
        user.privileges = vec![Privilege::BindMounts.into(), Privilege::HostNetwork.into()];
        assert_eq!(rights(&user), "deployer for shop, blog*; may use bind-mounts, host-network");
    }
}
