//! Commands that set up and check the local machine.

pub mod doctor;
pub mod init;
pub mod join;
pub mod leave;
pub mod up;
