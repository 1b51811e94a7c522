//! Conversions of users and roles.

use skein_common::{
    Violations,
    access::{Privilege, Role, User},
};

use super::mirrored::WireEnum as _;
use crate::v1;

mirror_enum!(Role <=> v1::Role { Viewer, Deployer, Operator, Admin });
mirror_enum!(Privilege <=> v1::Privilege {
    BindMounts, Capabilities, HostNetwork, HostAccess, Sysctls, Scheduling, ResourceLimits, LogDrivers,
    MetricSources,
});

outgoing! {
    User => v1::User { name, role, stacks, restricted }
    to_wire(user) { privileges: user.privileges.iter().map(|one| one.number()).collect() }
}

impl TryFrom<v1::User> for User {
    type Error = Violations;

    fn try_from(wire: v1::User) -> Result<Self, Violations> {
        let mut found = Violations::default();
        let role: Option<Role> = wire.role().into();
        if role.is_none() {
            found.add("user.role", "is required: viewer, deployer, operator or admin");
        }
        let known = |number: &i32| Privilege::from_number(*number).ok().flatten();
        let privileges = wire.privileges.iter().map(known).collect::<Option<_>>();
        if privileges.is_none() {
            found.add("user.privileges", "contains a value that this master does not support");
        }
        let user = Self {
            name: wire.name,
            role: role.unwrap_or(Role::Viewer),
            stacks: wire.stacks.into_iter().collect(),
            privileges: privileges.unwrap_or_default(),
            restricted: wire.restricted,
        };
        if found.0.is_empty() {
            found = user.violations();
        }
        found.into_result(user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_round_trip() {
        let all =
            [Privilege::BindMounts, Privilege::Capabilities, Privilege::HostNetwork, Privilege::Sysctls];
        for role in [Role::Viewer, Role::Deployer, Role::Operator, Role::Admin] {
            let limits = role == Role::Deployer;
            let user = User {
                name: "anna".to_owned(),
                role,
                stacks: limits.then(|| "shop".to_owned()).into_iter().collect(),
                privileges: all.into_iter().filter(|_| limits).collect(),
                restricted: limits,
            };
            assert_eq!(User::try_from(v1::User::from(&user)), Ok(user));
        }
        let wrong =
            User::try_from(v1::User { name: "anna".to_owned(), privileges: vec![99], ..Default::default() });
        let fields: Vec<_> = wrong.unwrap_err().0.into_iter().map(|one| one.field).collect();
        assert_eq!(fields, ["user.role", "user.privileges"]);
    }
}
