//! How a device proves who it is in its CONNECT, and what every device may do.

use std::sync::{Arc, LazyLock};

use futures_util::future::BoxFuture;
use rollcall_access::{Action, Attributes, Authenticator, Login, Policy, Proof, Refusal, Shown};
use serde_json::json;

use super::{ConnectedDevice, DeviceId, Parameters, ShownDevice, SignMethod, registration, ticket};
use crate::device::{Devices, PRODUCTS};

/// The variables that stand for the device in policies.
const VARIABLES: [&str; 2] = ["Device.ProductKey", "Device.Name"];

/// Usernames of devices that have a certificate and do not know their own names.
const NAMELESS: [&str; 2] = ["", "&"];
/// The client id of such a device: the platform's SDKs join the names that they do not have.
const NAMELESS_ID: &str = ".";
/// Where such a device learns its names.
const IDENTITY: &str = "/ext/auth/identity/response";

/// What every device may do.
static GRANTS: LazyLock<Arc<[Policy]>> = LazyLock::new(|| {
    const BOTH: [Action; 2] = [Action::Publish, Action::Subscribe];
    let own = |topics: &[&str]| -> Vec<String> {
        let name = |topic: &&str| topic.replace("PK", "${Device.ProductKey}").replace("DN", "${Device.Name}");
        topics.iter().map(name).collect()
    };
    let allow = |actions: &[Action], topics: &[&str]| Policy::allowing(actions, own(topics));
    [
        allow(&[Action::Connect], &[]),
        allow(&BOTH, &["/PK/DN/user/#", "/sys/PK/DN/#", "/ext/session/PK/DN/#", "/ext/ntp/PK/DN/#"]),
        // Calls on custom topics need not name their device. `ConnectedDevice::is_foreign` keeps those of others away.
        allow(&BOTH, &["/ext/rrpc/#"]),
        allow(
            &[Action::Publish],
            &[
                "/PK/DN/update",
                "/PK/DN/update/error",
                "/shadow/update/PK/DN",
                "/ota/device/inform/PK/DN",
                "/ota/device/progress/PK/DN",
                "/ota/device/request/PK/DN",
            ],
        ),
        allow(
            &[Action::Subscribe],
            &[
                "/PK/DN/get",
                "/broadcast/PK/#",
                "/shadow/get/PK/DN",
                "/ota/device/upgrade/PK/DN",
                "/ext/error/PK/DN",
                IDENTITY,
                "/ext/register",
                "/ext/regnwl",
                "/ext/notify",
            ],
        ),
    ]
    .into()
});

/// What stands for a device in policies, and what every device may do.
pub(super) fn what_devices_may(id: &DeviceId) -> (Attributes, Arc<[Policy]>) {
    let named = VARIABLES.into_iter().zip([&id.product_key, &id.device_name]);
    (named.map(|(name, value)| (name.to_owned(), value.to_string())).collect(), GRANTS.clone())
}

impl Devices {
    /// Checks a device's signature over `content`.
    ///
    /// # Errors
    /// [`Refusal`]
    pub fn signed_device(
        &self,
        id: DeviceId,
        method: SignMethod,
        content: &str,
        sign: &str,
    ) -> Result<ShownDevice, Refusal> {
        let device = self.device_of(&id);
        // Also for a device that does not exist, so that the answer takes the same time.
        let secret = device.as_ref().map_or("", |device| &device.device_secret);
        let is_signed = method.is_signed(secret, content, sign);
        let device = device.filter(|_| is_signed).ok_or(Refusal::Device)?;
        ShownDevice::new(id, device)
    }

    /// Whether a connected device may stay, after its entry has changed.
    ///
    /// # Errors
    /// [`Refusal`]
    pub fn still_knows(&self, shown: &ShownDevice) -> Result<(), Refusal> {
        let device = self.device_of(&shown.id).ok_or(Refusal::Removed)?;
        if device.device_secret != *shown.secret {
            return Err(Refusal::Device);
        }
        ShownDevice::new(shown.id.clone(), device).map(drop)
    }

    /// Which device a CONNECT comes from.
    ///
    /// # Errors
    /// [`Refusal`]
    async fn judge_device(&self, login: Login<'_>, parameters: &str) -> Result<Proof, Refusal> {
        let Login { request, certificate, host, source, is_encrypted, .. } = login;
        let is_private = is_encrypted || source.is_loopback();
        let parameters = Parameters(parameters);
        if let Some(id) = certificate.and_then(|shown| self.device_with(shown, request.username.as_deref())) {
            self.check_host(host, &id.product_key)?;
            return self.by_certificate(id, &request.client_id, login);
        }
        let username = request.username.as_deref();
        let password = request.password.as_deref();
        let password = password.and_then(|password| std::str::from_utf8(password).ok());
        let (username, password) = username.zip(password).ok_or(Refusal::Malformed)?;
        let of_username = || DeviceId::of_username(username).ok_or(Refusal::Malformed);
        let shown = match (parameters.get("authType"), parameters.get("securemode")) {
            (Some("register" | "regnwl"), _) => {
                self.refuse_takeover(&request.client_id)?;
                return registration::by_connect(self, of_username()?, &parameters, password, is_private).await;
            }
            (Some("connwl"), _) => self.by_token(of_username()?, password)?,
            (_, Some("-1" | "0")) => self.by_ticket(username, password)?,
            (_, _) => self.by_signature(&request.client_id, of_username()?, &parameters, password)?,
        };
        self.check_host(host, &shown.id.product_key)?;
        Ok(self.proof_of(shown, login))
    }

    fn proof_of(&self, shown: ShownDevice, login: Login<'_>) -> Proof {
        let (attributes, policies) = what_devices_may(&shown.id);
        Proof {
            username: Some(shown.id.username()),
            attributes,
            policies,
            device: Some(Arc::new(ConnectedDevice::new(self.clone(), shown, login))),
            ..Proof::of_bearer()
        }
    }

    /// The device that has shown its certificate: the registry has a client of its name that must show this one.
    fn device_with(&self, shown: &Shown, username: Option<&str>) -> Option<DeviceId> {
        let said = username.filter(|name| !NAMELESS.contains(name)).map(str::to_owned);
        let name = said.or_else(|| self.directory.client_with_thumbprint(&shown.fingerprint));
        let entry = self.directory.client(name.as_deref(), Some(shown), false).ok().flatten()?;
        DeviceId::of_username(&entry.name)
    }

    /// The certificate is proof enough, whatever the password is. The device is told who it is.
    fn by_certificate(&self, id: DeviceId, client_id: &str, login: Login<'_>) -> Result<Proof, Refusal> {
        let device = self.device_of(&id).ok_or(Refusal::Device)?;
        let DeviceId { product_key, device_name } = &id;
        let identity = json!({ "productKey": &**product_key, "deviceName": &**device_name });
        // As the device calls itself once it knows.
        let client_id = (client_id == NAMELESS_ID).then(|| format!("{product_key}.{device_name}"));
        let first_word = Some((IDENTITY, identity.to_string().into()));
        Ok(Proof { client_id, first_word, ..self.proof_of(ShownDevice::new(id, device)?, login) })
    }

    /// All devices of a product know its secret: with that alone, none may take over a session that exists.
    fn refuse_takeover(&self, client_id: &str) -> Result<(), Refusal> {
        let cluster = self.directory.cluster().ok_or(Refusal::Busy)?;
        let is_taken = cluster.roster().session(client_id).is_some();
        if is_taken { Err(Refusal::Device) } else { Ok(()) }
    }

    fn by_signature(
        &self,
        client_id: &str,
        id: DeviceId,
        parameters: &Parameters<'_>,
        sign: &str,
    ) -> Result<ShownDevice, Refusal> {
        let method = SignMethod::parse(parameters.get("signmethod")).ok_or(Refusal::Malformed)?;
        let DeviceId { product_key, device_name } = &id;
        let mut content = format!("clientId{client_id}deviceName{device_name}productKey{product_key}");
        if let Some(timestamp) = parameters.get("timestamp") {
            content.push_str("timestamp");
            content.push_str(timestamp);
        }
        self.signed_device(id, method, &content, sign)
    }

    /// A device that was entered when it asked for its secret shows the secret itself.
    fn by_token(&self, id: DeviceId, token: &str) -> Result<ShownDevice, Refusal> {
        let device = self.device_of(&id).ok_or(Refusal::Device)?;
        let is_right = bool::from(subtle::ConstantTimeEq::ct_eq(device.device_secret.as_bytes(), token.as_bytes()));
        if is_right { ShownDevice::new(id, device) } else { Err(Refusal::Device) }
    }

    fn by_ticket(&self, iot_id: &str, iot_token: &str) -> Result<ShownDevice, Refusal> {
        let id = self.device_of_ticket(iot_id).ok_or(Refusal::Ticket)?;
        let device = self.device_of(&id).ok_or(Refusal::Ticket)?;
        let is_valid = ticket::is_valid(iot_token, iot_id, &device.device_secret);
        if is_valid { ShownDevice::new(id, device) } else { Err(Refusal::Ticket) }
    }

    /// A product may have a host name of its own, `PRODUCT.…`. Devices of other products must not use it.
    fn check_host(&self, host: Option<&str>, product_key: &str) -> Result<(), Refusal> {
        const OF_PRODUCTS: &str = "iot-as-mqtt";
        let Some(host) = host else { return Ok(()) };
        let mut labels = host.split('.');
        let first = labels.next().unwrap_or_default();
        let second = labels.next();
        if first.eq_ignore_ascii_case(product_key) {
            return Ok(());
        }
        let cluster = self.directory.cluster().ok_or(Refusal::Busy)?;
        let is_product = second == Some(OF_PRODUCTS)
            || cluster.roster().entries(PRODUCTS, None).any(|(key, _)| key.eq_ignore_ascii_case(first));
        // `public.…` is for all products.
        if is_product && first != "public" { Err(Refusal::OtherProduct) } else { Ok(()) }
    }
}

impl Authenticator for Devices {
    fn authenticate<'a>(&'a self, login: Login<'a>) -> BoxFuture<'a, Result<Option<Proof>, Refusal>> {
        Box::pin(async move {
            let Some(parameters) = &login.request.parameters else { return Ok(None) };
            self.judge_device(login, parameters).await.map(Some)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_every_device_may_do_is_good_policy() {
        GRANTS.iter().for_each(|policy| policy.check().expect("a good one"));
    }
}
