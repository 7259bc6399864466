//! Resolves the host names of HTTP requests. ureq's own resolver would leave a thread behind for each request that times out.

use std::io::ErrorKind;

use rollcall_util::dns::resolve_blocking;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

/// The capacity of [`ResolvedSocketAddrs`].
const MAX_ADDRESSES: usize = 16;

/// A resolver with at most one lookup per name.
#[derive(Debug)]
pub(crate) struct SharedResolver;

impl Resolver for SharedResolver {
    fn resolve(&self, uri: &Uri, _: &Config, timeout: NextTimeout) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let parts = uri.scheme().zip(uri.authority());
        let name = parts.and_then(|(scheme, authority)| DefaultResolver::host_and_port(scheme, authority));
        let name = name.ok_or_else(|| ureq::Error::BadUri("the URL has no host or port".into()))?;
        let found = match resolve_blocking(&name, *timeout.after) {
            Err(error) if error.kind() == ErrorKind::TimedOut => return Err(ureq::Error::Timeout(timeout.reason)),
            found => found?,
        };
        let mut addresses = self.empty();
        found.into_iter().take(MAX_ADDRESSES).for_each(|address| addresses.push(address));
        if addresses.is_empty() { Err(ureq::Error::HostNotFound) } else { Ok(addresses) }
    }
}
