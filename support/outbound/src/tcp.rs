//! The TCP layer of HTTP clients. ureq's own spends most of a request's timeout on a silent first address.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport,
};

use crate::dial::connect_blocking;

/// The time limit for connecting, if the request has none.
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// Opens a connection with the shared dialer, unless a proxy has provided one.
#[derive(Debug)]
pub struct DialingConnector;

impl<In: Transport> Connector<In> for DialingConnector {
    type Out = Either<In, TcpTransport>;

    fn connect(&self, details: &ConnectionDetails<'_>, chained: Option<In>) -> Result<Option<Self::Out>, Error> {
        if let Some(tunnel) = chained {
            return Ok(Some(Either::A(tunnel)));
        }
        let limit = time_left(details.timeout, Duration::ZERO)?.unwrap_or(DEFAULT_CONNECT_TIMEOUT);
        let (stream, _) =
            connect_blocking(&details.addrs, limit).map_err(|error| convert_error(error, details.timeout))?;
        let buffers = LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(Some(Either::B(TcpTransport { stream, buffers })))
    }
}

/// An established TCP connection.
pub struct TcpTransport {
    stream: TcpStream,
    buffers: LazyBuffers,
}

impl std::fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The buffers may hold secrets.
        write!(f, "{:?}", self.stream)
    }
}

impl Transport for TcpTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let timeout = timeout.for_write();
        self.stream.set_write_timeout(time_left(timeout, Duration::ZERO)?)?;
        self.stream.write_all(&self.buffers.output()[..amount]).map_err(|error| convert_error(error, timeout))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        let timeout = timeout.for_read();
        let started_at = Instant::now();
        loop {
            // macOS refuses this once the server has closed the connection, but the response is still readable.
            let _ = self.stream.set_read_timeout(time_left(timeout, started_at.elapsed())?);
            match self.stream.read(self.buffers.input_append_buf()) {
                Ok(count) => {
                    self.buffers.input_appended(count);
                    return Ok(count > 0);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(convert_error(error, timeout)),
            }
        }
    }

    fn is_open(&mut self) -> bool {
        // An idle connection has nothing to read.
        let peeked = self.stream.set_nonblocking(true).and_then(|()| self.stream.peek(&mut [0]));
        peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock) && self.stream.set_nonblocking(false).is_ok()
    }
}

/// Returns what is left of `timeout` after `elapsed`, or `None` if there is no limit. Fails if nothing is left.
fn time_left(timeout: NextTimeout, elapsed: Duration) -> Result<Option<Duration>, Error> {
    let limit: Duration = *timeout.after;
    if limit <= elapsed {
        return Err(Error::Timeout(timeout.reason));
    }
    Ok(timeout.not_zero().map(|_| limit - elapsed))
}

fn convert_error(error: io::Error, timeout: NextTimeout) -> Error {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => Error::Timeout(timeout.reason),
        _ => Error::Io(error),
    }
}
