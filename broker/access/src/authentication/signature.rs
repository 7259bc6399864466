//! Authentication with Azure's shared access signatures (SAS): an HMAC over a resource and an expiry time.
//!
//! Device keys are not stored. As in Azure's enrollment groups, each is derived from the configured group key and the
//! client id: `base64(HMAC-SHA256(key, name))`. Keys are written in base64, and their decoded bytes are used for
//! signing.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::percent_decode_str;
use ring::hmac::{self, HMAC_SHA256};
use rollcall_config as config;
use rollcall_util::clock::wall_ms;

use crate::{Proof, Refusal};

const SAS_PREFIX: &str = "SharedAccessSignature ";

/// Verifies shared access signatures against the configured group keys.
///
/// Two keys can be valid at once, so that they can be rotated. Each is tried both base64-decoded and as plain text: not
/// every key is base64, and some devices have keys that were derived from the text.
pub struct SasVerifier(Vec<hmac::Key>);

impl SasVerifier {
    /// Creates the verifier, or returns `None` if no key is configured.
    pub fn new(config: &config::SasSection) -> Option<Self> {
        let keys = [&config.key, &config.secondary_key].into_iter().flatten();
        let keys =
            keys.flat_map(|key| BASE64_STANDARD.decode(&**key).ok().into_iter().chain([key.as_bytes().to_vec()]));
        let keys: Vec<_> = keys.map(|key| hmac::Key::new(HMAC_SHA256, &key)).collect();
        (!keys.is_empty()).then_some(SasVerifier(keys))
    }

    /// Returns the signature in a CONNECT's password, if the password is one.
    pub fn extract_signature<'a>(&self, password: Option<&'a [u8]>) -> Option<&'a str> {
        std::str::from_utf8(password?).ok()?.strip_prefix(SAS_PREFIX)
    }

    /// Verifies a signature, whose resource must end with the client id.
    ///
    /// # Errors
    /// Returns [`Refusal::Expired`] or [`Refusal::NotAuthenticated`].
    pub fn verify(&self, signature: &str, client_id: &str) -> Result<Proof, Refusal> {
        let part = |name: &str| signature.split('&').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
        let resource = part("sr");
        let signed = part("sig");
        let expiry = part("se");
        let (Some(resource), Some(signed), Some(expiry)) = (resource, signed, expiry) else {
            return Err(Refusal::NotAuthenticated);
        };
        let decoded = |text| percent_decode_str(text).decode_utf8().map_err(|_| Refusal::NotAuthenticated);
        let decoded_resource = decoded(resource)?;
        let signed = decoded(signed)?;
        let signed = BASE64_STANDARD.decode(signed.as_bytes()).map_err(|_| Refusal::NotAuthenticated)?;
        let expires_at = expiry.parse::<u64>().map_err(|_| Refusal::NotAuthenticated)?.saturating_mul(1000);
        let text = format!("{resource}\n{expiry}");
        let is_signed_with = |key: &hmac::Key| {
            let device_key = hmac::Key::new(HMAC_SHA256, hmac::sign(key, client_id.as_bytes()).as_ref());
            hmac::verify(&device_key, text.as_bytes(), &signed).is_ok()
        };
        if decoded_resource.rsplit('/').next() != Some(client_id) || !self.0.iter().any(is_signed_with) {
            return Err(Refusal::NotAuthenticated);
        }
        if expires_at <= wall_ms() {
            return Err(Refusal::Expired);
        }
        Ok(Proof { username: Some(client_id.to_owned()), expires_at_ms: Some(expires_at), ..Proof::of_bearer() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Signs a token the way a device does.
    fn sign_token(key: &str, device: &str, expiry: u64) -> String {
        let device_key = hmac::sign(&hmac::Key::new(HMAC_SHA256, key.as_bytes()), device.as_bytes());
        let resource = format!("hub.example%2Fdevices%2F{device}");
        let signed =
            hmac::sign(&hmac::Key::new(HMAC_SHA256, device_key.as_ref()), format!("{resource}\n{expiry}").as_bytes());
        let signed = BASE64_STANDARD.encode(signed).replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
        format!("{SAS_PREFIX}sr={resource}&sig={signed}&se={expiry}")
    }

    /// Checks signatures that `azure-iot-device` 2.14.0 generated for a hub and for a provisioning service. The group
    /// key, the registration id and the derived key are from Azure's documentation.
    #[test]
    fn azure_enrollment_group_signatures_are_accepted() {
        const GROUP_KEY: &str =
            "8isrFI1sGsIlvvFSSFRiMfCNzv21fjbE/+ah/lSh3lF8e2YG1Te7w1KpZhJFFXJrqYKi9yegxkqIChbqOS9Egw==";
        const DEVICE_ID: &str = "sn-007-888-abc-mac-a1-b2-c3-d4-e5-f6";
        let signatures = SasVerifier::new(&config::SasSection { key: Some(GROUP_KEY.into()), secondary_key: None })
            .expect("a key is configured");
        for (path, signed) in [
            ("hub.example.org%2Fdevices", "Zy%2FXRGvpHw663iVAEhheMUrQc563g7OwdZ66g9oSOlk%3D"),
            ("0ne00000000%2Fregistrations", "%2B3SFx%2Fv7pYFHK4paMCpw4h%2FLmOO0MCuVj%2BYXXq2wLzE%3D"),
        ] {
            let signature = format!("sr={path}%2F{DEVICE_ID}&sig={signed}&se=4000000000");
            assert!(signatures.verify(&signature, DEVICE_ID).is_ok(), "{path}");
        }
        // Device keys that were derived from the text of the group key remain valid.
        let earlier = sign_token(GROUP_KEY, DEVICE_ID, 4_000_000_000);
        assert!(
            signatures
                .verify(
                    signatures.extract_signature(Some(earlier.as_bytes())).expect("password should be a signature"),
                    DEVICE_ID
                )
                .is_ok()
        );
    }

    #[test]
    fn signature_must_use_the_key_derived_from_the_client_id() {
        let config = config::SasSection { key: Some("new".into()), secondary_key: Some("old".into()) };
        let signatures = SasVerifier::new(&config).expect("a key is configured");
        let verify = |token: &str, client: &str| {
            signatures.verify(
                signatures.extract_signature(Some(token.as_bytes())).expect("password should be a signature"),
                client,
            )
        };
        const FUTURE_EXPIRY_SECS: u64 = 4_000_000_000;
        for key in ["new", "old"] {
            let proof = verify(&sign_token(key, "pump", FUTURE_EXPIRY_SECS), "pump").expect("input should be valid");
            assert_eq!(
                (proof.username.as_deref(), proof.expires_at_ms),
                (Some("pump"), Some(FUTURE_EXPIRY_SECS * 1000))
            );
        }
        assert_eq!(
            verify(&sign_token("new", "pump", FUTURE_EXPIRY_SECS), "valve").err(),
            Some(Refusal::NotAuthenticated)
        );
        assert_eq!(
            verify(&sign_token("other", "pump", FUTURE_EXPIRY_SECS), "pump").err(),
            Some(Refusal::NotAuthenticated)
        );
        assert_eq!(verify(&sign_token("new", "pump", 1_000_000_000), "pump").err(), Some(Refusal::Expired));
        let longer = sign_token("new", "pump", 1_000_000_000).replace("se=1000000000", "se=4000000000");
        assert_eq!(verify(&longer, "pump").err(), Some(Refusal::NotAuthenticated), "the expiry is signed");
        assert!(
            signatures.extract_signature(Some(b"password")).is_none()
                && SasVerifier::new(&config::SasSection::default()).is_none()
        );
    }
}
