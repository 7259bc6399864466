//! Who is at the other end of a connection.

/// Its texts lie in one piece of memory: there are millions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Username, peername, sockname.
    text: Box<str>,
    /// Where the username ends; `None` if there is none.
    username: Option<u32>,
    /// Where the peername ends.
    peername: u32,
}

impl Peer {
    pub fn new(username: Option<&str>, peername: &str, sockname: &str) -> Self {
        let text = [username.unwrap_or_default(), peername, sockname].concat();
        let end = username.unwrap_or_default().len() as u32;
        Peer { text: text.into(), username: username.map(|_| end), peername: end + peername.len() as u32 }
    }

    pub fn username(&self) -> Option<&str> {
        Some(&self.text[..self.username? as usize])
    }

    /// The client's address.
    pub fn peername(&self) -> &str {
        &self.text[self.username.unwrap_or_default() as usize..self.peername as usize]
    }

    /// The node's address that the client has connected to.
    pub fn sockname(&self) -> &str {
        &self.text[self.peername as usize..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_gives_back_what_it_was_given() {
        for username in [None, Some(""), Some("flotte-süd")] {
            let peer = Peer::new(username, "192.0.2.7:50000", "[2001:db8::1]:8883");
            assert_eq!((peer.username(), peer.peername()), (username, "192.0.2.7:50000"));
            assert_eq!(peer.sockname(), "[2001:db8::1]:8883");
        }
    }
}
