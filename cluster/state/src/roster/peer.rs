//! Compact storage of a session's username and socket addresses.

/// The username and addresses of a session's latest connection. They share one allocation, because there are millions
/// of sessions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// The username, peername and sockname, concatenated.
    text: Box<str>,
    /// The byte offset in `text` at which the username ends. `None` if there is no username.
    username_end: Option<u32>,
    /// The byte offset in `text` at which the peername ends and the sockname begins.
    peername_end: u32,
}

impl PeerInfo {
    pub fn new(username: Option<&str>, peername: &str, sockname: &str) -> Self {
        let text = [username.unwrap_or_default(), peername, sockname].concat();
        let end = username.unwrap_or_default().len() as u32;
        PeerInfo { text: text.into(), username_end: username.map(|_| end), peername_end: end + peername.len() as u32 }
    }

    pub fn username(&self) -> Option<&str> {
        Some(&self.text[..self.username_end? as usize])
    }

    /// Returns the client's address.
    pub fn peername(&self) -> &str {
        &self.text[self.username_end.unwrap_or_default() as usize..self.peername_end as usize]
    }

    /// Returns the node's address that the client connected to.
    pub fn sockname(&self) -> &str {
        &self.text[self.peername_end as usize..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accessors_return_constructor_arguments() {
        for username in [None, Some(""), Some("flotte-süd")] {
            let peer = PeerInfo::new(username, "192.0.2.7:50000", "[2001:db8::1]:8883");
            assert_eq!((peer.username(), peer.peername()), (username, "192.0.2.7:50000"));
            assert_eq!(peer.sockname(), "[2001:db8::1]:8883");
        }
    }
}
