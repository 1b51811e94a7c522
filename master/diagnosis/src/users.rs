//! Lists the users of certain stacks who can also read all others.

use skein_proto::v1::User;
use skein_text as text;

use crate::check::{CheckResult, CheckStatus::Warning};

pub(super) fn check(users: &[User]) -> impl Iterator<Item = CheckResult> {
    users.iter().filter(|user| !user.stacks.is_empty() && !user.restricted).map(|user| {
        let (name, stacks) = (&user.name, user.stacks.join(", "));
        Warning.of(
            "users",
            format!("{name} deploys {stacks}, but can read all stacks and their logs"),
            format!("unless that is intended, run {}", narrowing_command(user)),
        )
    })
}

/// `user add` replaces all permissions, so the command repeats them.
fn narrowing_command(user: &User) -> String {
    let stacks = user.stacks.iter().map(|stack| format!("--stack '{}'", stack.replace('\'', r"'\''")));
    let privileges =
        user.privileges().map(|one| format!("--allow {}", text::enum_word(one.as_str_name(), "PRIVILEGE_")));
    let flags: Vec<_> = stacks.chain(privileges).collect();
    format!("skein user add {} --role deployer {}", user.name, flags.join(" "))
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::Privilege;

    use super::*;

    #[test]
    fn a_deployer_who_reads_all_stacks_is_named_with_a_command_that_keeps_its_other_rights() {
        let wide = User {
            name: "ci".to_owned(),
            stacks: vec!["review-*".to_owned()],
            privileges: vec![Privilege::BindMounts.into()],
            ..Default::default()
        };
        let users = [User { restricted: true, ..wide.clone() }, User::default(), wide];
        let remedies: Vec<_> = check(&users).map(|found| found.remedy).collect();
        let command = "skein user add ci --role deployer --stack 'review-*' --allow bind-mounts";
        assert_eq!(remedies, [format!("unless that is intended, run {command}")]);
    }
}
