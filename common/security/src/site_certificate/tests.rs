//! Tests of certificate validation.

use proptest::{prelude::*, test_runner::RngSeed};
use rcgen::{DnType, Issuer, date_time_ymd};

use super::{CertificateProblem::*, *};

fn year(year: u32) -> Timestamp {
    Timestamp::parse_rfc3339(&format!("{year}-01-01T00:00:00Z")).unwrap()
}

/// The certificates and keys of a root, an intermediate and a site, valid from 2020 to 2030.
fn chain() -> [(String, String); 3] {
    let mut issuer = None;
    ["root", "middle", "shop.example"].map(|name| {
        let (mut params, key) =
            (CertificateParams::new([name.to_owned()]).unwrap(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2030, 1, 1));
        let signed =
            issuer.as_ref().map_or_else(|| params.self_signed(&key), |issuer| params.signed_by(&key, issuer));
        let pems = (signed.unwrap().pem(), key.serialize_pem());
        issuer = Some(Issuer::new(params, key));
        pems
    })
}

fn validate(pem: &[u8], now: Timestamp) -> Result<(), CertificateProblem> {
    let certificate = SiteCertificate::parse(pem)?;
    certificate.with_key(pem)?;
    certificate.check(now)
}

#[test]
fn each_mistake_is_reported_with_its_reason() {
    let [(root, other_key), (middle, _), (site, key)] = &chain();
    for (parts, now, expected) in [
        (vec![site, middle, root, key], 2025, Ok(())),
        (vec![key, site, site, middle], 2025, Ok(())),
        (vec![root, other_key], 2025, Ok(())),
        (vec![key], 2025, Err(NoCertificate)),
        (vec![site], 2025, Err(NoKey)),
        (vec![site, other_key], 2025, Err(WrongKey("CN=shop.example".to_owned()))),
        (vec![middle, site, key], 2025, Err(WrongOrder("CN=middle".to_owned()))),
        (vec![site, root, middle, key], 2025, Err(WrongOrder("CN=root".to_owned()))),
        (vec![site, key], 2031, Err(Expired(year(2030)))),
        (vec![site, key], 2019, Err(NotYetValid(year(2020)))),
    ] {
        let pem: String = parts.into_iter().cloned().collect();
        assert_eq!(validate(pem.as_bytes(), year(now)), expected);
    }
    let site = SiteCertificate::parse(site.as_bytes()).unwrap();
    assert_eq!(
        ["shop.example", "", "*.example", "blog.example", "*.shop.example"].map(|host| site.covers(host)),
        [true, true, true, false, false]
    );
}

#[test]
fn copies_of_the_cluster_ca_never_share_a_serial_number() {
    let cluster = crate::ClusterKey::generate();
    let serial = || SiteCertificate::parse(cluster.authority_pem().as_bytes()).unwrap().serial;
    assert_ne!(serial(), serial());
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn corruption_never_makes_a_foreign_key_acceptable(at: prop::sample::Index, byte: u8) {
        let [(_, foreign_key), (middle, _), (site, _)] = chain();
        let mut pem = [site, middle, foreign_key].concat().into_bytes();
        *at.get_mut(&mut pem) = byte;
        prop_assert!(validate(&pem, year(2025)).is_err());
    }
}
