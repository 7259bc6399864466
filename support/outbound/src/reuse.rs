//! Detects that a server has given up a kept HTTP connection, which is no failure of that server [RFC 9112 §9.3.1].

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ureq::Error;
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, NextTimeout, Transport};

/// How the response begins with which some servers close an idle connection.
const IDLE_TIMEOUT_RESPONSES: [&[u8]; 2] = [b"HTTP/1.1 408", b"HTTP/1.0 408"];

#[derive(Debug, thiserror::Error)]
#[error("the server has closed the connection")]
struct StaleConnection;

/// Returns whether a kept connection has ended before the first byte of the response.
pub fn is_stale_connection(error: &Error) -> bool {
    matches!(error, Error::Io(error) if error.get_ref().is_some_and(|cause| cause.is::<StaleConnection>()))
}

/// The outermost layer of an HTTP client's connections, which marks the errors for [`is_stale_connection`].
#[derive(Debug, Default)]
pub struct ReuseConnector {
    /// How many requests on kept connections have timed out.
    timeouts: Arc<AtomicU64>,
}

impl<In: Transport> Connector<In> for ReuseConnector {
    type Out = ReusableTransport<In>;

    fn connect(&self, _: &ConnectionDetails<'_>, chained: Option<In>) -> Result<Option<Self::Out>, Error> {
        Ok(chained.map(|inner| ReusableTransport {
            inner,
            may_be_stale: false,
            timeouts: self.timeouts.clone(),
            timeouts_at_last_input: self.timeouts.load(Ordering::Relaxed),
        }))
    }
}

/// A connection that knows whether it has been kept.
#[derive(Debug)]
pub struct ReusableTransport<T> {
    inner: T,
    /// Whether it has been in the pool since its last input.
    may_be_stale: bool,
    timeouts: Arc<AtomicU64>,
    timeouts_at_last_input: u64,
}

impl<T: Transport> ReusableTransport<T> {
    fn on_error(&self, error: Error) -> Error {
        match error {
            Error::Io(cause) if self.may_be_stale => Error::Io(io::Error::new(cause.kind(), StaleConnection)),
            Error::Timeout(reason) if self.may_be_stale => {
                // A firewall that has dropped this connection has probably dropped the other idle ones too.
                self.timeouts.fetch_add(1, Ordering::Relaxed);
                Error::Timeout(reason)
            }
            other => other,
        }
    }
}

impl<T: Transport> Transport for ReusableTransport<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.inner.transmit_output(amount, timeout).map_err(|error| self.on_error(error))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        let has_input = self.inner.await_input(timeout).map_err(|error| self.on_error(error))?;
        let input = self.inner.buffers().input();
        let has_ended = !has_input || IDLE_TIMEOUT_RESPONSES.iter().any(|start| input.starts_with(start));
        if self.may_be_stale && has_ended {
            return Err(self.on_error(Error::Io(ErrorKind::UnexpectedEof.into())));
        }
        self.may_be_stale = false;
        self.timeouts_at_last_input = self.timeouts.load(Ordering::Relaxed);
        Ok(has_input)
    }

    fn is_open(&mut self) -> bool {
        // Only the pool calls this.
        self.may_be_stale = true;
        self.timeouts_at_last_input == self.timeouts.load(Ordering::Relaxed) && self.inner.is_open()
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }
}
