//! Commands for users, their credentials, and the names that stacks own.

pub mod context;
pub mod login;
pub mod owner;
pub mod token;
pub mod user;
