//! Tests that a client cannot choose the authority against which its certificate is checked for revocation.

use rcgen::{BasicConstraints, CertificateParams, CustomExtension, DnType, IsCa, Issuer, KeyPair};
use rollcall_x509::{ChainVerifier, RevocationLists, TrustedCertificates};
use rustls::pki_types::UnixTime;

use super::*;

const AUTHORITY_INFO_ACCESS_OID: &[u64] = &[1, 3, 6, 1, 5, 5, 7, 1, 1];
/// That extension in DER, with the OCSP responder `http://ocsp.test`.
const OCSP_RESPONDER_DER: &[u8] = b"\x30\x1e\x30\x1c\x06\x08\x2b\x06\x01\x05\x05\x07\x30\x01\x86\x10http://ocsp.test";

/// A certificate and the key with which it signs others.
struct TestCertificate {
    der: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

/// Creates a certificate that names an OCSP responder. Without a `parent`, it is self-signed.
fn issue(common_name: &str, is_ca: IsCa, parent: Option<&TestCertificate>) -> TestCertificate {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = is_ca;
    params
        .custom_extensions
        .push(CustomExtension::from_oid_content(AUTHORITY_INFO_ACCESS_OID, OCSP_RESPONDER_DER.into()));
    let certificate = match parent {
        Some(parent) => params.signed_by(&key, &parent.issuer),
        None => params.self_signed(&key),
    };
    TestCertificate { der: certificate.unwrap().der().clone(), issuer: Issuer::new(params, key) }
}

fn issue_ca(common_name: &str, parent: Option<&TestCertificate>) -> TestCertificate {
    issue(common_name, IsCa::Ca(BasicConstraints::Unconstrained), parent)
}

/// Returns the name of the authority among `trusted` that is chosen for a device that sends `sent` as its chain.
fn chosen_authority(
    trusted: &[(&str, &TestCertificate)],
    device: &TestCertificate,
    sent: &[&TestCertificate],
) -> Option<String> {
    let certificates: Vec<_> = trusted.iter().map(|(_, authority)| authority.der.clone()).collect();
    let verifier = ChainVerifier::new(TrustedCertificates::parse(&certificates).unwrap());
    let sent: Vec<_> = sent.iter().map(|certificate| certificate.der.clone()).collect();
    let checked = verifier.verify_client(&device.der, &sent, UnixTime::now());
    let chosen = checked.authority.filter(|_| checked.path.is_ok())?;
    trusted.iter().find(|(_, authority)| *authority.der == *chosen).map(|(name, _)| (*name).to_owned())
}

#[test]
fn unrelated_authority_in_the_sent_chain_is_never_chosen() {
    let own = issue_ca("own", None);
    let other = issue_ca("other", None);
    let intermediate = issue_ca("intermediate", Some(&own));
    let device = issue("pump", IsCa::NoCa, Some(&intermediate));
    let sent = [&other, &intermediate];
    assert_eq!(chosen_authority(&[("other", &other)], &device, &sent), None);
    assert_eq!(chosen_authority(&[("other", &other), ("own", &own)], &device, &sent).as_deref(), Some("own"));
}

#[test]
fn nearest_registered_authority_is_chosen() {
    let root = issue_ca("root", None);
    let intermediate = issue_ca("intermediate", Some(&root));
    let device = issue("pump", IsCa::NoCa, Some(&intermediate));
    let trusted = [("root", &root), ("intermediate", &intermediate)];
    assert_eq!(chosen_authority(&trusted, &device, &[&intermediate, &root]).as_deref(), Some("intermediate"));
}

#[test]
fn device_certificate_is_not_followed_as_an_intermediate() {
    let root = issue_ca("root", None);
    let device = issue("pump", IsCa::NoCa, Some(&root));
    let forged = issue("valve", IsCa::NoCa, Some(&device));
    assert_eq!(chosen_authority(&[("root", &root)], &forged, &[&device]), None);
}

#[test]
fn list_of_one_key_does_not_revoke_what_another_key_of_the_same_name_has_issued() {
    let authorities = [issue_ca("plant", None), issue_ca("plant", None)];
    let serial = || rcgen::SerialNumber::from(2_u64);
    let devices = authorities.each_ref().map(|authority| {
        let mut params = CertificateParams::default();
        params.serial_number = Some(serial());
        params.signed_by(&KeyPair::generate().unwrap(), &authority.issuer).unwrap()
    });
    let list = |authority: &TestCertificate, count| {
        let time = rcgen::date_time_ymd(2020, 1, 1);
        let entry = |_| rcgen::RevokedCertParams {
            serial_number: serial(),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        };
        let params = rcgen::CertificateRevocationListParams {
            this_update: time,
            next_update: rcgen::date_time_ymd(2100, 1, 1),
            crl_number: serial(),
            issuing_distribution_point: None,
            revoked_certs: (0..count).map(entry).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        params.signed_by(&authority.issuer).unwrap().pem().unwrap()
    };
    let trusted = authorities.each_ref().map(|authority| authority.der.clone());
    let accepted = |lists: &str| {
        let revoked = RevocationLists::parse(lists, &trusted).unwrap();
        let verifier = ChainVerifier { revoked, ..ChainVerifier::new(TrustedCertificates::parse(&trusted).unwrap()) };
        devices.each_ref().map(|device| verifier.verify_client(device.der(), &[], UnixTime::now()).path.is_ok())
    };
    assert_eq!(accepted(&(list(&authorities[0], 1) + &list(&authorities[1], 0))), [false, true]);
    assert_eq!(accepted(&list(&authorities[0], 1)), [false, false], "the only list is for both keys");
}

#[test]
fn ocsp_issuer_must_have_signed_the_certificate() {
    let authority = issue_ca("plant", None);
    let impostor = issue_ca("plant", None);
    let device = issue("pump", IsCa::NoCa, Some(&authority));
    let ocsp_issuer = |sent: &[CertificateDer<'_>]| {
        PeerCertificate::from_chain(&device.der, sent).unwrap().responder.expect("the device names a responder").issuer
    };
    assert_eq!(ocsp_issuer(std::slice::from_ref(&impostor.der)), None);
    assert_eq!(ocsp_issuer(&[impostor.der.clone(), authority.der.clone()]), Some(authority.der.to_vec()));
}

#[test]
fn subject_field_with_two_values_is_ambiguous() {
    let mut params = CertificateParams::default();
    // rcgen keeps one value for each type, so the second one is given by its object identifier.
    for (field, value) in [
        (DnType::OrganizationalUnitName, "devices"),
        (DnType::CustomDnType(vec![2, 5, 4, 11]), "acme"),
        (DnType::OrganizationName, "acme"),
        (DnType::CustomDnType(vec![2, 5, 4, 10]), "acme"),
    ] {
        params.distinguished_name.push(field, value);
    }
    let signed = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let certificate = PeerCertificate::from_chain(signed.der(), &[]).unwrap();
    assert!(certificate.is_ambiguous("Certificate.Subject.OU"));
    assert!(!certificate.is_ambiguous("Certificate.Subject.O"));
    assert_eq!(certificate.attributes["Certificate.Subject.OU"], "devices");
}
