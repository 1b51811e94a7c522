//! Simulates the users of services, jobs, stacks and projects.

pub(super) mod jobs;
pub(super) mod lifecycle;
pub(super) mod projects;
pub(super) mod random_user;
pub(super) mod stacks;
pub(super) mod unattended;
