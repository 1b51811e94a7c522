//! The certificates of routes and of the web console: validation, status, and what nodes and masters present.
//!
//! See `controllers/certificates.rs` for how automatic certificates are obtained.

mod console;
mod reader;
mod rollback;
mod served;
mod status;
mod validation;

pub use self::{console::present_console_certificate, reader::CertificateReader, served::ServedCertificates};
