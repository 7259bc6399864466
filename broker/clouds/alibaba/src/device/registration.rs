//! How a device that only has the secret of its product gets its own.

use std::sync::{Arc, LazyLock};

use rand::Rng as _;
use rand::distr::Alphanumeric;
use rollcall_access::client::ClientState;
use rollcall_access::{Action, Policy, Proof, Refusal};
use rollcall_cluster::Cluster;
use rollcall_util::clock::wall_ms;
use serde_json::json;

use super::{Device, DeviceId, Parameters, Registration, ShownDevice, SignMethod};
use crate::device::{DEVICES, Devices};

/// Why a device gets no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRegistered {
    #[error("the signature is not that of the product")]
    Signature,
    #[error("the product's devices get no secret in this way")]
    Off,
    #[error("there is no such device")]
    Unknown,
    #[error("the device has connected before: it has its secret")]
    Activated,
    #[error("the cluster cannot decide now")]
    Unavailable,
}

/// A device that connects to get its secret may do nothing else.
static CONNECTING: LazyLock<Arc<[Policy]>> =
    LazyLock::new(|| [Policy::allowing(&[Action::Connect], Vec::new())].into());

/// 32 letters and digits, as on Alibaba Cloud's platform.
pub fn new_secret() -> String {
    rand::rng().sample_iter(Alphanumeric).take(32).map(char::from).collect()
}

impl Device {
    pub fn new(device_secret: String) -> Self {
        Device { device_secret, state: ClientState::Enabled, created_at: wall_ms(), activated_at: None }
    }

    /// Writes the device's entry if the present one is still `before`. The answer: whether there was one.
    ///
    /// # Errors
    /// As [`Cluster::register`].
    pub async fn enter(
        &self,
        cluster: &Cluster,
        id: &DeviceId,
        before: Option<bytes::Bytes>,
    ) -> Result<bool, rollcall_cluster::Refused> {
        // Strings and numbers: it cannot fail.
        let value = serde_json::to_vec(self).ok().map(Into::into);
        cluster.exchange(DEVICES, &id.to_string(), before, value).await
    }
}

impl Devices {
    /// Gives a device its secret. It has signed its name and something random with the secret of its product.
    ///
    /// # Errors
    /// [`NotRegistered`]
    pub async fn register_device(
        &self,
        id: &DeviceId,
        method: SignMethod,
        random: &str,
        sign: &str,
    ) -> Result<String, NotRegistered> {
        let cluster = self.directory.cluster().ok_or(NotRegistered::Unavailable)?;
        let product = self.product(&id.product_key);
        let secret = product.as_ref().and_then(|product| product.product_secret.as_deref());
        let content = format!("deviceName{}productKey{}random{random}", id.device_name, id.product_key);
        let is_signed = method.is_signed(secret.unwrap_or_default(), &content, sign);
        let has_secret = secret.is_some();
        let product = product.filter(|_| has_secret && is_signed).ok_or(NotRegistered::Signature)?;
        match (self.device_of(id), product.registration) {
            (_, Registration::Off) => Err(NotRegistered::Off),
            (Some(device), _) if device.activated_at.is_some() => Err(NotRegistered::Activated),
            (Some(device), _) if device.state == ClientState::Disabled => Err(NotRegistered::Unknown),
            (Some(device), _) => Ok(device.device_secret),
            (None, Registration::Listed) => Err(NotRegistered::Unknown),
            (None, Registration::Open) => {
                let device = Device::new(new_secret());
                let entered = device.enter(cluster, id, None).await;
                entered.map(|_| device.device_secret).map_err(|_| NotRegistered::Unavailable)
            }
        }
    }

    /// Activates, in the background, those of the devices that have connected for the first time.
    pub fn activate_new<'a>(&self, connected: impl IntoIterator<Item = &'a ShownDevice>) {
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
        let before = cluster.roster().entry(DEVICES, &id.to_string()).cloned();
        let Some(device) = before.as_ref().and_then(|value| serde_json::from_slice::<Device>(value).ok()) else {
            return;
        };
        let activated = Device { activated_at: Some(wall_ms()), ..device };
        if let Err(error) = activated.enter(cluster, id, before).await {
            // The next connection tries again.
            tracing::debug!(%id, %error, "the registry does not know yet that a device has connected");
        }
    }
}

/// Over MQTT: the client may connect, finds its secret in the first message, and is expected to reconnect with it.
pub(super) async fn by_connect(
    devices: &Devices,
    id: DeviceId,
    parameters: &Parameters<'_>,
    sign: &str,
    is_private: bool,
) -> Result<Proof, Refusal> {
    if !is_private {
        return Err(Refusal::NotPrivate);
    }
    let method = SignMethod::parse(parameters.get("signmethod")).ok_or(Refusal::Malformed)?;
    let random = parameters.get("random").ok_or(Refusal::Malformed)?;
    let secret = devices.register_device(&id, method, random, sign).await.map_err(|error| match error {
        NotRegistered::Unavailable => Refusal::Busy,
        NotRegistered::Signature | NotRegistered::Off | NotRegistered::Unknown | NotRegistered::Activated => {
            Refusal::Device
        }
    })?;
    let pk = &*id.product_key;
    let dn = &*id.device_name;
    let first_word = if parameters.get("authType") == Some("regnwl") {
        let client_id = format!("{dn}.{pk}");
        ("/ext/regnwl", json!({ "productKey": pk, "deviceName": dn, "clientId": client_id, "deviceToken": secret }))
    } else {
        ("/ext/register", json!({ "productKey": pk, "deviceName": dn, "deviceSecret": secret }))
    };
    let first_word = Some((first_word.0, first_word.1.to_string().into()));
    Ok(Proof { username: Some(id.username()), policies: CONNECTING.clone(), first_word, ..Proof::of_bearer() })
}
