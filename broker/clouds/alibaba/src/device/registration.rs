//! How a device that only has the secret of its product gets its own.

use std::sync::{Arc, LazyLock};

use rand::Rng as _;
use rand::distr::Alphanumeric;
use rollcall_access::client::ClientState;
use rollcall_access::{PolicyAction, Policy, Proof, Refusal};
use rollcall_cluster::Cluster;
use rollcall_util::clock::wall_ms;
use serde_json::json;

use super::{DeviceEntry, DeviceId, ClientIdParameters, RegistrationMode, VerifiedDevice, SignMethod};
use crate::device::{DEVICES_SECTION, DeviceDirectory};

/// Why a device gets no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    #[error("the signature is not that of the product")]
    BadSignature,
    #[error("the product's devices get no secret in this way")]
    Disabled,
    #[error("there is no such device")]
    UnknownDevice,
    #[error("the device has connected before: it has its secret")]
    AlreadyActivated,
    #[error("the cluster cannot decide now")]
    Unavailable,
}

/// A device that connects to get its secret may do nothing else.
static CONNECT_ONLY_POLICIES: LazyLock<Arc<[Policy]>> =
    LazyLock::new(|| [Policy::allowing(&[PolicyAction::Connect], Vec::new())].into());

/// 32 letters and digits, as on Alibaba Cloud's platform.
pub fn generate_secret() -> String {
    rand::rng().sample_iter(Alphanumeric).take(32).map(char::from).collect()
}

impl DeviceEntry {
    pub fn new(device_secret: String) -> Self {
        DeviceEntry { device_secret, state: ClientState::Enabled, created_at: wall_ms(), activated_at: None }
    }

    /// Writes the device's entry if the present one is still `before`. The answer: whether there was one.
    ///
    /// # Errors
    /// As [`Cluster::register`].
    pub async fn compare_and_store(
        &self,
        cluster: &Cluster,
        id: &DeviceId,
        before: Option<bytes::Bytes>,
    ) -> Result<bool, rollcall_cluster::OperationError> {
        // Strings and numbers: it cannot fail.
        let value = serde_json::to_vec(self).ok().map(Into::into);
        cluster.compare_and_swap(DEVICES_SECTION, &id.to_string(), before, value).await
    }
}

impl DeviceDirectory {
    /// Gives a device its secret. It has signed its name and something random with the secret of its product.
    ///
    /// # Errors
    /// [`RegistrationError`]
    pub async fn register_device(
        &self,
        id: &DeviceId,
        method: SignMethod,
        random: &str,
        sign: &str,
    ) -> Result<String, RegistrationError> {
        let cluster = self.directory.cluster().ok_or(RegistrationError::Unavailable)?;
        let product = self.product(&id.product_key);
        let secret = product.as_ref().and_then(|product| product.product_secret.as_deref());
        let content = format!("deviceName{}productKey{}random{random}", id.device_name, id.product_key);
        let is_signed = method.verify_signature(secret.unwrap_or_default(), &content, sign);
        let has_secret = secret.is_some();
        let product = product.filter(|_| has_secret && is_signed).ok_or(RegistrationError::BadSignature)?;
        match (self.device(id), product.registration) {
            (_, RegistrationMode::Off) => Err(RegistrationError::Disabled),
            (Some(device), _) if device.activated_at.is_some() => Err(RegistrationError::AlreadyActivated),
            (Some(device), _) if device.state == ClientState::Disabled => Err(RegistrationError::UnknownDevice),
            (Some(device), _) => Ok(device.device_secret),
            (None, RegistrationMode::Listed) => Err(RegistrationError::UnknownDevice),
            (None, RegistrationMode::Open) => {
                let device = DeviceEntry::new(generate_secret());
                let stored = device.compare_and_store(cluster, id, None).await;
                stored.map(|_| device.device_secret).map_err(|_| RegistrationError::Unavailable)
            }
        }
    }

    /// Activates, in the background, those of the devices that have connected for the first time.
    pub fn activate_new<'a>(&self, connected: impl IntoIterator<Item = &'a VerifiedDevice>) {
        let new = connected.into_iter().filter(|device| device.is_new);
        let ids: Vec<DeviceId> = new.map(|device| device.id.clone()).collect();
        if ids.is_empty() {
            return;
        }
        let devices = self.clone();
        tokio::spawn(async move {
            for id in ids {
                devices.activate(&id).await;
            }
        });
    }

    /// A device has connected for the first time: from now on its secret is no longer given out.
    async fn activate(&self, id: &DeviceId) {
        let Some(cluster) = self.directory.cluster() else { return };
        let before = cluster.roster().registry_entry(DEVICES_SECTION, &id.to_string()).cloned();
        let Some(device) = before.as_ref().and_then(|value| serde_json::from_slice::<DeviceEntry>(value).ok()) else {
            return;
        };
        let activated = DeviceEntry { activated_at: Some(wall_ms()), ..device };
        if let Err(error) = activated.compare_and_store(cluster, id, before).await {
            // The next connection tries again.
            tracing::debug!(%id, %error, "the registry does not know yet that a device has connected");
        }
    }
}

/// Over MQTT: the client may connect, finds its secret in the first message, and is expected to reconnect with it.
pub(super) async fn register_via_connect(
    devices: &DeviceDirectory,
    id: DeviceId,
    parameters: &ClientIdParameters<'_>,
    sign: &str,
    is_private: bool,
) -> Result<Proof, Refusal> {
    if !is_private {
        return Err(Refusal::NotPrivate);
    }
    let method = SignMethod::parse(parameters.get("signmethod")).ok_or(Refusal::Malformed)?;
    let random = parameters.get("random").ok_or(Refusal::Malformed)?;
    let secret = devices.register_device(&id, method, random, sign).await.map_err(|error| match error {
        RegistrationError::Unavailable => Refusal::Busy,
        RegistrationError::BadSignature | RegistrationError::Disabled | RegistrationError::UnknownDevice | RegistrationError::AlreadyActivated => {
            Refusal::Device
        }
    })?;
    let pk = &*id.product_key;
    let dn = &*id.device_name;
    let initial_message = if parameters.get("authType") == Some("regnwl") {
        let client_id = format!("{dn}.{pk}");
        ("/ext/regnwl", json!({ "productKey": pk, "deviceName": dn, "clientId": client_id, "deviceToken": secret }))
    } else {
        ("/ext/register", json!({ "productKey": pk, "deviceName": dn, "deviceSecret": secret }))
    };
    let initial_message = Some((initial_message.0, initial_message.1.to_string().into()));
    Ok(Proof { username: Some(id.username()), policies: CONNECT_ONLY_POLICIES.clone(), first_word: initial_message, ..Proof::of_bearer() })
}
