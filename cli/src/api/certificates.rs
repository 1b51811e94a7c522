//! API calls for TLS certificates.

use skein_proto::v1::{self, Certificate};

use super::certificates;

wrappers! {
    fn certificates() -> Vec<Certificate> =
        Pages certificates.list_certificates(ListCertificatesRequest { page_size }).certificates;

    fn renew_certificate(host: String) =
        Write certificates.renew_certificate(RenewCertificateRequest { request_id });
}
