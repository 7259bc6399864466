//! A slow authenticator and a slow authorizer. They stand for the queue of password hashes and for `access.http`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rollcall_access::{
    AccessPlugins, AccessRequest, Authenticator, Authorizer, ClientAuthorizer, Login, Principal, Proof, Refusal,
};
use rollcall_chaos::load::held::HELD_TOPIC_PREFIX;
use rollcall_chaos::load::impatient::SLOW_USERNAME;
use tokio::time::sleep;

/// How long the authorizer holds a publish: longer than any client waits.
const AUTHORIZATION_DELAY: Duration = Duration::from_secs(30);

/// Returns the plugins of a node. An authorizer changes the path of every client's packets, so not all seeds have one.
pub fn plugins(has_authorizer: bool) -> AccessPlugins {
    let authorizer = has_authorizer.then(|| Arc::new(SlowAuthorizer) as Arc<dyn Authorizer>);
    AccessPlugins { authenticators: vec![Arc::new(SlowAuthenticator)], authorizer, policies_only: false }
}

struct SlowAuthenticator;

impl Authenticator for SlowAuthenticator {
    fn authenticate<'a>(&'a self, login: Login<'a>) -> BoxFuture<'a, Result<Option<Proof>, Refusal>> {
        Box::pin(async move {
            if login.request.username.as_deref() != Some(SLOW_USERNAME) {
                return Ok(None);
            }
            let password = String::from_utf8_lossy(login.request.password.as_deref().unwrap());
            sleep(Duration::from_millis(password.parse().unwrap())).await;
            Ok(Some(Proof::of_user(SLOW_USERNAME)))
        })
    }
}

struct SlowAuthorizer;

impl Authorizer for SlowAuthorizer {
    fn for_client(self: Arc<Self>, _: Principal<'_>, allows_by_default: bool) -> Arc<dyn ClientAuthorizer> {
        Arc::new(SlowClientAuthorizer { allows_by_default })
    }
}

struct SlowClientAuthorizer {
    allows_by_default: bool,
}

impl ClientAuthorizer for SlowClientAuthorizer {
    fn cached(&self, request: AccessRequest<'_>) -> Option<bool> {
        let is_held = matches!(request, AccessRequest::Publish { topic, .. } if topic.starts_with(HELD_TOPIC_PREFIX));
        (!is_held).then_some(self.allows_by_default)
    }

    fn authorize<'a>(&'a self, _: AccessRequest<'a>) -> BoxFuture<'a, Result<bool, Refusal>> {
        Box::pin(async move {
            sleep(AUTHORIZATION_DELAY).await;
            Ok(self.allows_by_default)
        })
    }
}
