//! Derives the keys that sign webhook requests from a sink's secret. Following Standard Webhooks, the secret is base64,
//! with or without the prefix `whsec_`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;

const SECRET_PREFIX: &str = "whsec_";
/// The allowed key lengths [Standard Webhooks, signature scheme]. Base64 of any other length is treated as plain text.
const KEY_BYTES_RANGE: std::ops::RangeInclusive<usize> = 24..=64;

/// Returns the keys that sign each request.
///
/// A secret without the prefix that is valid base64 yields two keys, because it may also be meant as plain text.
/// Receivers accept a request if any signature matches. The plain text comes first, for receivers that only check the
/// first signature.
pub(super) fn signing_keys(secret: &str) -> Vec<hmac::Key> {
    let decoded = |text: &str| BASE64_STANDARD.decode(text).ok();
    let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
    if let Some(bytes) = secret.strip_prefix(SECRET_PREFIX).and_then(decoded) {
        return vec![key(&bytes)];
    }
    let encoded = decoded(secret).filter(|bytes| KEY_BYTES_RANGE.contains(&bytes.len()));
    [key(secret.as_bytes())].into_iter().chain(encoded.map(|bytes| key(&bytes))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_signs_the_same_with_and_without_prefix() {
        let signatures = |secret: &str| {
            let signed = signing_keys(secret).into_iter().map(|key| hmac::sign(&key, b"text").as_ref().to_vec());
            signed.collect::<Vec<_>>()
        };
        let sign_with = |key: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), b"text").as_ref().to_vec();
        // The secret of the specification's example.
        let with_prefix = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
        let without_prefix = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
        let decoded = sign_with(&BASE64_STANDARD.decode(without_prefix).expect("invalid base64"));
        assert_eq!(signatures(without_prefix), [sign_with(without_prefix.as_bytes()), decoded.clone()]);
        assert_eq!(signatures(with_prefix), [decoded]);
        for plain in ["password", "no base64!", "whsec_no base64!"] {
            assert_eq!(signatures(plain), [sign_with(plain.as_bytes())], "{plain}");
        }
    }
}
