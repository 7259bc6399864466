//! Tests that a client cannot choose the authority against which its certificate is checked for revocation.

use rcgen::{BasicConstraints, CertificateParams, CustomExtension, DnType, IsCa, Issuer, KeyPair};

use super::trust::{TrustStore, TrustedAuthority};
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
    let mut store = TrustStore::default();
    for (name, authority) in trusted {
        let certificate = authority.der.to_vec();
        let authority = TrustedAuthority { certificate, automatic_activation: true, revoked_serials: HashSet::new() };
        store.by_sn.insert((*name).to_owned(), authority);
    }
    let sent: Vec<_> = sent.iter().map(|certificate| certificate.der.clone()).collect();
    store.issuer_of(&device.der, &sent).map(|(name, _)| name.clone())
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
