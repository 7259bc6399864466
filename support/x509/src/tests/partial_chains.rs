//! Tests with OpenSSL's own TLS client, which is what librdkafka uses.

use std::os::unix::net::UnixStream;
use std::thread;

use openssl::ssl::{Ssl, SslContext, SslMethod, SslVerifyMode};
use openssl::x509::X509;

use super::builder::TestCertificate;
use super::{authority, device};
use crate::with_partial_chains;

fn client_trusting(listed: &TestCertificate) -> SslContext {
    let mut client = SslContext::builder(SslMethod::tls_client()).unwrap();
    client.set_verify(SslVerifyMode::PEER);
    client.cert_store_mut().add_cert(X509::from_der(&listed.der).unwrap()).unwrap();
    client.build()
}

fn accepts(client: &SslContext, certificate: &TestCertificate) -> bool {
    let mut server = SslContext::builder(SslMethod::tls_server()).unwrap();
    server.set_certificate(&X509::from_der(&certificate.der).unwrap()).unwrap();
    server.set_private_key(&certificate.key).unwrap();
    let server = Ssl::new(&server.build()).unwrap();
    let (client_socket, server_socket) = UnixStream::pair().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| server.accept(server_socket).is_ok());
        Ssl::new(client).unwrap().connect(client_socket).is_ok()
    })
}

#[test]
fn chain_may_end_at_a_listed_intermediate_or_server() {
    let root = authority("root", None);
    let issuing = authority("issuing", Some(&root));
    let sibling = authority("sibling", Some(&root));
    let server = device(&issuing, &[]);
    assert!(accepts(&with_partial_chains(|| client_trusting(&issuing)), &server));
    assert!(accepts(&with_partial_chains(|| client_trusting(&server)), &server));
    assert!(!accepts(&with_partial_chains(|| client_trusting(&sibling)), &server));
}

#[test]
fn other_clients_of_the_process_still_need_a_root() {
    let issuing = authority("issuing", Some(&authority("root", None)));
    let earlier = client_trusting(&issuing);
    let concurrent =
        with_partial_chains(|| thread::scope(|scope| scope.spawn(|| client_trusting(&issuing)).join().unwrap()));
    let later = client_trusting(&issuing);
    for client in [earlier, concurrent, later] {
        assert!(!accepts(&client, &device(&issuing, &[])));
    }
}
