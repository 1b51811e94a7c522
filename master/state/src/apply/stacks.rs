//! Applies the commands that deploy, stop, start and remove a whole stack.

pub(super) mod deployment;
pub(super) mod removals;
pub(super) mod stack_commands;
