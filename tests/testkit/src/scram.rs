//! The client side of SCRAM-SHA-256 (RFC 5802, RFC 7677), without channel binding.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};

/// The MQTT Authentication Method.
pub const AUTH_METHOD: &str = "SCRAM-SHA-256";

/// The client's state in one SCRAM exchange, which starts with [`ScramClient::client_first`].
pub struct ScramClient {
    /// `n,,`, or `y,,` for a client that supports channel binding and believes that the server does not.
    pub header: &'static str,
    client_first_bare: String,
    password: String,
}

/// The client-final message, and the server-final message that must follow it.
pub struct ClientFinal {
    pub proof: Bytes,
    pub expected_server_final: Bytes,
}

fn sign(key: &[u8], text: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(HMAC_SHA256, key), text).as_ref().to_vec()
}

impl ScramClient {
    pub fn new(username: &str, password: &str) -> Self {
        Self::with_nonce(username, password, &format!("{:032x}", rand::random::<u128>()))
    }

    fn with_nonce(username: &str, password: &str, nonce: &str) -> Self {
        Self { header: "n,,", client_first_bare: format!("n={username},r={nonce}"), password: password.to_owned() }
    }

    /// Returns the client-first message.
    pub fn client_first(&self) -> Bytes {
        format!("{}{}", self.header, self.client_first_bare).into()
    }

    /// Computes the response to the server-first message `challenge`.
    pub fn client_final(&self, challenge: &[u8]) -> ClientFinal {
        let challenge = std::str::from_utf8(challenge).expect("the challenge is not UTF-8");
        let part = |name: &str| {
            challenge.split(',').find_map(|part| part.strip_prefix(name)).expect("the challenge lacks an attribute")
        };
        let salt = BASE64_STANDARD.decode(part("s=")).expect("the salt is not base64");
        let iterations = part("i=").parse().expect("invalid iteration count");
        let mut salted = [0; 32];
        pbkdf2::derive(PBKDF2_HMAC_SHA256, iterations, &salt, self.password.as_bytes(), &mut salted);
        let client_key = sign(&salted, b"Client Key");
        let without_proof = format!("c={},r={}", BASE64_STANDARD.encode(self.header), part("r="));
        let signed = format!("{},{challenge},{without_proof}", self.client_first_bare);
        let signature = sign(digest(&SHA256, &client_key).as_ref(), signed.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(&signature).map(|(one, other)| one ^ other).collect();
        let expected_server_final = BASE64_STANDARD.encode(sign(&sign(&salted, b"Server Key"), signed.as_bytes()));
        let proof = format!("{without_proof},p={}", BASE64_STANDARD.encode(proof));
        ClientFinal { proof: proof.into(), expected_server_final: format!("v={expected_server_final}").into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The client reproduces the example exchange of RFC 7677 §3.
    #[test]
    fn exchange_matches_the_rfc_7677_example() {
        let client = ScramClient::with_nonce("user", "pencil", "rOprNGfwEbeRWgbNEkqO");
        assert_eq!(client.client_first(), "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let client_final = client.client_final(format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096").as_bytes());
        let proof = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(client_final.proof, format!("c=biws,r={nonce},p={proof}"));
        assert_eq!(client_final.expected_server_final, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }
}
