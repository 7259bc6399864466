//! Who is at the other end of a connection.

/// Its texts lie in one piece of memory: there are millions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// Username, peername, sockname.
    text: Box<str>,
    /// Where the username ends; `None` if there is none.
    username_end: Option<u32>,
    /// Where the peername ends.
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

    /// The client's address.
    pub fn peername(&self) -> &str {
        &self.text[self.username_end.unwrap_or_default() as usize..self.peername_end as usize]
    }

    /// The node's address that the client has connected to.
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
