//! Compares the verification of client certificates with `openssl verify -purpose sslclient`, on generated chains.

mod der;
mod generate;
mod signing;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use rollcall_x509::{
    CertificateProfile, ChainError, ChainVerifier, RevocationError, RevocationLists, TrustedCertificates,
};
use rustls::pki_types::{CertificateDer, UnixTime};

use generate::{GeneratedChain, TrustedPart, generate};
use signing::{run_openssl, to_pem};

const CHAIN_COUNT: u64 = 500;

#[derive(Debug)]
enum Refusal {
    Chain(ChainError),
    /// The listener would not start.
    Lists(RevocationError),
}

fn join_pem(label: &str, all: &[Vec<u8>]) -> String {
    all.iter().map(|der| to_pem(label, der)).collect()
}

/// Verifies a chain as a listener with `legacy_certificates` does.
fn verify_with_rollcall(chain: &GeneratedChain) -> Result<(), Refusal> {
    let to_der = |all: &[Vec<u8>]| all.iter().cloned().map(CertificateDer::from).collect::<Vec<_>>();
    let trusted = to_der(&chain.trusted);
    let revoked = match &chain.revocation_lists[..] {
        [] => RevocationLists::default(),
        lists => RevocationLists::parse(&join_pem("X509 CRL", lists), &trusted).map_err(Refusal::Lists)?,
    };
    let trusted = TrustedCertificates::parse(&trusted).map_err(Refusal::Chain)?.into();
    let verifier = ChainVerifier { trusted, revoked, profile: CertificateProfile::Legacy };
    verifier.verify_client(&chain.device, &to_der(&chain.sent), UnixTime::now()).path.map(drop).map_err(Refusal::Chain)
}

/// Returns OpenSSL's error message, or `None` if it accepts the chain.
///
/// A listener trusts what is listed even without its root, which OpenSSL does only with `-partial_chain`.
fn openssl_error(chain: &GeneratedChain, dir: &Path) -> Option<String> {
    let device = to_pem("CERTIFICATE", &chain.device);
    for (name, text) in [
        ("trusted.pem", join_pem("CERTIFICATE", &chain.trusted)),
        ("client.pem", device + &join_pem("CERTIFICATE", &chain.sent)),
        ("lists.pem", join_pem("X509 CRL", &chain.revocation_lists)),
    ] {
        fs::write(dir.join(name), text).expect("failed to write file");
    }
    let options = match chain.trusted_part {
        TrustedPart::Intermediate | TrustedPart::Device => " -partial_chain",
        _ if chain.revocation_lists.is_empty() => "",
        _ => " -crl_check_all -CRLfile lists.pem",
    };
    let line = format!(
        "verify -purpose sslclient -no-CApath -no-CAstore -CAfile trusted.pem{options} -untrusted client.pem client.pem"
    );
    let output = run_openssl(dir, &line);
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Returns whether `docs/guides/migration.md` lists the cause as one that OpenSSL accepts.
fn is_documented(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Chain(ChainError::WeakKey { .. } | ChainError::WeakSignature { .. }))
}

/// Returns the name of the error's variant.
fn kind_of(refusal: &Refusal) -> String {
    let text = match refusal {
        Refusal::Chain(error) => format!("{error:?}"),
        Refusal::Lists(error) => format!("list: {error:?}"),
    };
    text.split(" {").next().unwrap_or_default().to_owned()
}

#[test]
fn generated_chains_are_judged_as_by_openssl() {
    let dir = tempfile::tempdir().unwrap();
    let count = std::env::var("ROLLCALL_SEEDS").map_or(CHAIN_COUNT, |count| count.parse().unwrap());
    let mut outcomes = BTreeMap::<String, u64>::new();
    let mut differences = Vec::new();
    for seed in 0..count {
        let chain = generate(seed, dir.path());
        let outcome = match (verify_with_rollcall(&chain), openssl_error(&chain, dir.path())) {
            (Ok(()), None) => format!("both accept: {:?}", chain.trusted_part),
            (Err(refusal), Some(_)) => format!("both refuse: {}", kind_of(&refusal)),
            (Err(refusal), None) if is_documented(&refusal) => format!("only OpenSSL accepts: {}", kind_of(&refusal)),
            // OpenSSL also checks the issuers that such a client sends.
            (Ok(()), Some(_)) if chain.trusted_part == TrustedPart::Device && !chain.sent.is_empty() => {
                "only Rollcall accepts: a listed certificate itself".to_owned()
            }
            (ours, theirs) => {
                differences
                    .push(format!("seed {seed}, {:?}: {ours:?}, but OpenSSL says {theirs:?}", chain.trusted_part));
                continue;
            }
        };
        *outcomes.entry(outcome).or_default() += 1;
    }
    println!("{outcomes:#?}");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let accepted = ["Root", "AllAuthorities", "Intermediate", "Device"].map(|part| format!("both accept: {part}"));
    let refused = "UnknownIssuer BadSignature Expired NotValidYet AuthorityExpired AuthorityNotValidYet Revoked AuthorityRevoked \
        NotAnAuthority OtherAuthorityCertificate PathTooLong UsageNotAllowed NameNotPermitted BadExtension";
    for outcome in accepted.into_iter().chain(refused.split(' ').map(|kind| format!("both refuse: {kind}"))) {
        assert!(outcomes.contains_key(&outcome), "no chain has the outcome {outcome}");
    }
}
