//! The TLS layer of HTTP clients. ureq's own cannot be given another certificate verifier.

use std::fmt;
use std::io::{Read as _, Write as _};
use std::sync::Arc;

use rollcall_x509::{ChainVerifier, ServerVerifier, TrustedCertificates};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, DEFAULT_VERSIONS, StreamOwned};
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

/// Adds TLS to the connections for `https` URLs.
#[derive(Debug)]
pub struct HttpsConnector(Result<Arc<ClientConfig>, rustls::Error>);

impl HttpsConnector {
    pub fn new(trusted: Arc<TrustedCertificates>) -> Self {
        let builder = ServerVerifier::new(ChainVerifier::new(trusted)).into_client_config(DEFAULT_VERSIONS);
        HttpsConnector(builder.map(|builder| Arc::new(builder.with_no_client_auth())))
    }

    fn handshake(&self, details: &ConnectionDetails<'_>, plain: Box<dyn Transport>) -> Result<HttpsTransport, Error> {
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|_| Error::Tls("invalid host name"))?;
        let mut connection = ClientConnection::new(self.0.clone()?, name)?;
        let mut socket = TransportAdapter::new(plain, details.current_time.clone());
        socket.set_timeout(details.timeout);
        connection.complete_io(&mut socket)?;
        Ok(HttpsTransport {
            stream: StreamOwned::new(connection, socket),
            buffers: LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size()),
        })
    }
}

impl<In: Transport> Connector<In> for HttpsConnector {
    type Out = Either<In, HttpsTransport>;

    fn connect(&self, details: &ConnectionDetails<'_>, chained: Option<In>) -> Result<Option<Self::Out>, Error> {
        match chained {
            Some(plain) if details.needs_tls() && !plain.is_tls() => {
                Ok(Some(Either::B(self.handshake(details, Box::new(plain))?)))
            }
            unchanged => Ok(unchanged.map(Either::A)),
        }
    }
}

/// An established TLS connection.
pub struct HttpsTransport {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl fmt::Debug for HttpsTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TLS over {:?}", self.stream.sock.get_ref())
    }
}

impl Transport for HttpsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.sock.set_timeout(timeout);
        Ok(self.stream.write_all(&self.buffers.output()[..amount])?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.sock.set_timeout(timeout);
        let count = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
