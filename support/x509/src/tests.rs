//! Tests the policy on top of OpenSSL. The suite `interop` compares generated chains with `openssl verify`.

mod builder;
mod partial_chains;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::MAX_CERTIFICATE_BYTES;
use crate::chain::{MAX_SENT_CERTIFICATES, MAX_TRIED_AUTHORITIES};
use crate::{CertificateProfile, ChainError, ChainVerifier, RevocationLists, ServerVerifier, TrustedCertificates};
use builder::{Template, TestCertificate, extension, name, sequence, tlv};

const REASON_HOLD: u8 = 6;
const REASON_REMOVE: u8 = 8;

fn authority(name: &str, issuer: Option<&TestCertificate>) -> TestCertificate {
    Template { is_authority: true, ..Template::default() }.issue(name, issuer)
}

fn device(issuer: &TestCertificate, extensions: &[u8]) -> TestCertificate {
    Template { extensions, ..Template::default() }.issue("pump", Some(issuer))
}

fn verify(listed: &[&TestCertificate], chain: &[&TestCertificate], lists: &[String]) -> Result<(), ChainError> {
    let to_der =
        |all: &[&TestCertificate]| all.iter().map(|one| CertificateDer::from(one.der.clone())).collect::<Vec<_>>();
    let mut verifier = ChainVerifier::new(TrustedCertificates::parse(&to_der(listed))?);
    if !lists.is_empty() {
        verifier.revoked = RevocationLists::parse(&lists.concat(), &to_der(listed)).unwrap();
    }
    verifier.verify_client(&chain[0].der, &to_der(&chain[1..]), UnixTime::now()).path.map(drop)
}

fn dns_name(host: &str) -> Vec<u8> {
    sequence(&[&tlv(0x82, &[host.as_bytes()])])
}

/// Returns a root for the names below `plant.test`.
fn constrained_root() -> TestCertificate {
    let constraints = extension(30, &sequence(&[&tlv(0xA0, &[&dns_name("plant.test")])]));
    Template { is_authority: true, extensions: &constraints, ..Template::default() }.issue("root", None)
}

#[test]
fn limits_and_lists_of_a_root_apply_below_its_listed_certificate_for_a_new_key() {
    let root = constrained_root();
    for [omits_in_key, omits_in_device] in [[false, false], [false, true], [true, false], [true, true]] {
        let new_key = Template { is_authority: true, omits_key_ids: omits_in_key, ..Template::default() };
        let new_key = new_key.issue("root", Some(&root));
        let check = |name, lists: &[String]| {
            let pump = Template { omits_key_ids: omits_in_device, ..Template::default() }.issue(name, Some(&new_key));
            verify(&[&root, &new_key], &[&pump], lists)
        };
        assert_eq!(check("a.plant.test", &[]), Ok(()));
        assert!(matches!(check("other.test", &[]), Err(ChainError::NameNotPermitted { .. })));
        let lists = [root.list(1, &[], &[(&new_key.serial, &[])])];
        assert!(matches!(check("a.plant.test", &lists), Err(ChainError::AuthorityRevoked { .. })));
    }
}

#[test]
fn common_name_of_a_legacy_server_cannot_escape_name_constraints() {
    let root = constrained_root();
    let trusted = TrustedCertificates::parse(&[root.der.clone().into()]).unwrap();
    let verifier =
        ServerVerifier::new(ChainVerifier { profile: CertificateProfile::Legacy, ..ChainVerifier::new(trusted) });
    let accepts = |host: &str| {
        let server = Template::default().issue(host, Some(&root)).der.into();
        verifier.verify_server_cert(&server, &[], &host.try_into().unwrap(), &[], UnixTime::now()).is_ok()
    };
    assert_eq!(["a.plant.test", "other.test", "localhost", "127.0.0.1"].map(accepts), [true, false, false, false]);
}

#[test]
fn only_list_revokes_whatever_its_scope_and_form() {
    let root = authority("root", None);
    let pump = device(&root, &[]);
    let only_authorities = extension(28, &sequence(&[&[0x82, 1, 0xFF]]));
    let short_invalidity_date = extension(24, &tlv(0x17, &[b"200101000000Z"]));
    for (scope, entry) in [(&only_authorities[..], &[][..]), (&[], &short_invalidity_date)] {
        assert_eq!(
            verify(&[&root], &[&pump], &[root.list(1, scope, &[(&pump.serial, entry)])]),
            Err(ChainError::Revoked)
        );
    }
}

#[test]
fn list_of_a_new_key_applies_unless_the_old_key_has_one_for_the_device() {
    let old = authority("plant", None);
    let new = authority("plant", Some(&old));
    let pump = device(&old, &[]);
    let check = |scope: &[u8]| {
        verify(&[&old, &new], &[&pump], &[old.list(1, scope, &[]), new.list(1, &[], &[(&pump.serial, &[])])])
    };
    let only_authorities = extension(28, &sequence(&[&[0x82, 1, 0xFF]]));
    assert_eq!(check(&only_authorities), Err(ChainError::Revoked));
    assert_eq!(check(&[]), Ok(()));
}

#[test]
fn name_constraints_that_cannot_be_read_refuse_the_chain() {
    let constraints = extension(30, &sequence(&[&tlv(0xA0, &[&sequence(&[&dns_name("plant.test")])])]));
    let root = authority("root", None);
    let plant =
        Template { is_authority: true, extensions: &constraints, ..Template::default() }.issue("plant", Some(&root));
    let pump = device(&plant, &[]);
    assert!(verify(&[&root], &[&pump, &plant], &[]).is_err());
    assert!(matches!(verify(&[&plant], &[&pump], &[]), Err(ChainError::BadExtension { .. })));
}

#[test]
fn indirect_list_revokes_only_the_issuer_that_it_names_and_only_with_its_consent() {
    let [own, other] = ["own", "other"].map(|name| authority(name, None));
    let names_own = extension(31, &sequence(&[&sequence(&[&tlv(0xA2, &[&tlv(0xA4, &[&name("own")])])])]));
    let issue = |issuer, extensions| {
        Template { serial: Some(&[5]), extensions, ..Template::default() }.issue("pump", Some(issuer))
    };
    let is_indirect = extension(28, &sequence(&[&[0x84, 1, 0xFF]]));
    let of_other = extension(29, &sequence(&[&tlv(0xA4, &[&name("other")])]));
    let lists = [own.list(1, &is_indirect, &[(&[4], &of_other), (&[5], &[])])];
    let check = |pump| verify(&[&own, &other], &[&pump], &lists);
    assert_eq!(check(issue(&own, &[])), Ok(()));
    assert_eq!(check(issue(&other, &names_own)), Err(ChainError::Revoked));
    assert_eq!(check(issue(&other, &[])), Ok(()));
}

#[test]
fn later_list_lifts_a_hold_but_no_revocation() {
    let root = authority("root", None);
    let pump = device(&root, &[]);
    let reason = |code| extension(21, &[0x0A, 1, code]);
    let is_delta = extension(27, &[2, 1, 1]);
    let check = |first: &[u8], later| verify(&[&root], &[&pump], &[later, root.list(1, &[], &[(&pump.serial, first)])]);
    assert_eq!(check(&reason(REASON_HOLD), root.list(2, &[], &[])), Ok(()));
    assert_eq!(check(&reason(REASON_HOLD), root.list(2, &is_delta, &[(&pump.serial, &reason(REASON_REMOVE))])), Ok(()));
    assert_eq!(check(&reason(REASON_HOLD), root.list(2, &is_delta, &[])), Err(ChainError::Revoked));
    assert_eq!(
        check(&[], root.list(2, &is_delta, &[(&pump.serial, &reason(REASON_REMOVE))])),
        Err(ChainError::Revoked)
    );
}

#[test]
fn negative_serial_number_differs_from_the_positive_one_with_its_bytes() {
    let root = authority("root", None);
    let lists = [root.list(1, &[], &[(&[0xFF], &[])])];
    let check = |serial| {
        verify(
            &[&root],
            &[&Template { serial: Some(serial), ..Template::default() }.issue("pump", Some(&root))],
            &lists,
        )
    };
    assert_eq!([check(&[0xFF]), check(&[0, 0xFF])], [Err(ChainError::Revoked), Ok(())]);
}

#[test]
fn rsa_pss_without_null_parameters_is_accepted() {
    let root = Template { is_authority: true, has_rsa_key: true, ..Template::default() }.issue("root", None);
    assert_eq!(verify(&[&root], &[&device(&root, &[])], &[]), Ok(()));
}

#[test]
fn authorities_of_one_name_are_unlimited_with_key_identifiers() {
    let template = Template { is_authority: true, ..Template::default() };
    let all: Vec<_> = (0..=MAX_TRIED_AUTHORITIES).map(|_| template.issue("plant", None)).collect();
    let check = |issuer: usize, omits_key_ids| {
        let pump = Template { omits_key_ids, ..Template::default() }.issue("pump", Some(&all[issuer]));
        verify(&Vec::from_iter(&all), &[&pump], &[])
    };
    assert_eq!([check(MAX_TRIED_AUTHORITIES, false), check(100, true)], [Ok(()), Ok(())]);
    assert_eq!(check(MAX_TRIED_AUTHORITIES, true), Err(ChainError::TooManyCandidates));
}

#[test]
fn listed_device_is_trusted_until_its_listed_issuer_revokes_it() {
    let root = authority("root", None);
    let pump = device(&root, &[]);
    assert_eq!(verify(&[&pump], &[&pump], &[]), Ok(()));
    assert_eq!(verify(&[&pump], &[&device(&root, &[]), &root], &[]), Err(ChainError::UnknownIssuer));
    assert_eq!(
        verify(&[&pump, &root], &[&pump], &[root.list(1, &[], &[(&pump.serial, &[])])]),
        Err(ChainError::Revoked)
    );
    let namesake = Template::default().issue("root", Some(&root));
    assert_eq!(verify(&[&namesake, &root], &[&namesake], &[]), Ok(()));
}

#[test]
fn size_and_number_of_certificates_are_limited() {
    let root = authority("root", None);
    let large = device(&root, &extension(99, &vec![0; MAX_CERTIFICATE_BYTES]));
    assert_eq!(verify(&[&root], &[&large], &[]), Err(ChainError::TooLarge));

    let plant = authority("plant", Some(&root));
    let pump = device(&plant, &[]);
    let other = authority("other", None);
    let check = |others| verify(&[&root], &[&[&pump][..], &vec![&other; others], &[&plant]].concat(), &[]);
    assert_eq!(
        [check(MAX_SENT_CERTIFICATES - 1), check(MAX_SENT_CERTIFICATES)],
        [Ok(()), Err(ChainError::UnknownIssuer)]
    );
}

#[test]
fn repeated_extension_is_refused_with_any_version_of_openssl() {
    let unknown = extension(99, &sequence(&[]));
    let twice = unknown.repeat(2);
    let root = authority("root", None);
    assert_eq!(verify(&[&root], &[&device(&root, &unknown)], &[]), Ok(()));
    assert!(verify(&[&root], &[&device(&root, &twice)], &[]).is_err());
    let issuing =
        Template { is_authority: true, extensions: &twice, ..Template::default() }.issue("issuing", Some(&root));
    assert!(verify(&[&root], &[&device(&issuing, &[]), &issuing], &[]).is_err());
}

#[test]
fn list_with_an_unknown_critical_extension_is_refused() {
    let root = authority("root", None);
    let critical = sequence(&[&[6, 3, 0x55, 0x1D, 99], &[1, 1, 0xFF], &[4, 2, 5, 0]]);
    let parse = |list: String| RevocationLists::parse(&list, &[root.der.clone().into()]);
    assert!(parse(root.list(1, &extension(99, &[5, 0]), &[])).is_ok());
    for list in [root.list(1, &critical, &[]), root.list(1, &[], &[(&[7], &critical)])] {
        assert!(parse(list).unwrap_err().to_string().contains("critical extension 2.5.29.99"));
    }
}

#[test]
fn lists_of_unlisted_intermediates_with_one_name_are_told_apart_by_key() {
    let root = authority("root", None);
    let old = authority("factory", Some(&root));
    let new = authority("factory", Some(&root));
    let pump = device(&new, &[]);
    let list_of = |issuer: &TestCertificate, serial: &[u8]| {
        issuer.list(1, &extension(35, &sequence(&[&tlv(0x80, &[&issuer.key_id()])])), &[(serial, &[])])
    };
    let check = |lists: &[String]| verify(&[&root], &[&pump, &new], &[&[root.list(1, &[], &[])], lists].concat());
    assert_eq!(check(&[list_of(&old, &pump.serial), list_of(&new, &[0])]), Ok(()));
    assert_eq!(check(&[list_of(&old, &[0]), list_of(&new, &pump.serial)]), Err(ChainError::Revoked));
    assert_eq!(check(&[list_of(&old, &pump.serial)]), Err(ChainError::Revoked), "one list may cover both keys");
}
