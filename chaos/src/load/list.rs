//! Pages through the online sessions on random nodes, for P6.

use rand::rngs::SmallRng;
use serde_json::Value;

use crate::history::{SessionListing, SessionPage};
use crate::load::LoadContext;

/// The number of sessions per page. It is small, so that many sessions change between the first page and the last.
const PAGE_SIZE: usize = 10;

/// Records complete listings until the workload stops.
pub async fn run(context: LoadContext, mut rng: SmallRng) {
    while context.is_running() {
        let node = context.random_node(&mut rng);
        // A listing that a fault interrupted proves nothing.
        if let Some(listing) = list_online_sessions(&context, node).await {
            context.recorder.update(|history| history.listings.push(listing));
        }
        context.sleep_random(&mut rng, 500..1_500).await;
    }
}

async fn list_online_sessions(context: &LoadContext, node: usize) -> Option<SessionListing> {
    let mut listing = SessionListing::new();
    let mut cursor_query = String::new();
    loop {
        let limit = PAGE_SIZE.div_ceil(context.load_divisor);
        let page = context.api.get(node, &format!("sessions?online=true&limit={limit}{cursor_query}")).await.ok()?;
        let item = |item: &Value| Some((item["clientid"].as_str()?.to_owned(), item["epoch"].as_u64()?));
        let items = page["items"].as_array()?.iter().map(item).collect::<Option<Vec<_>>>()?;
        listing.push(SessionPage { seq: page["seq"].as_u64()?, items });
        match page["next"].as_str() {
            None => return Some(listing),
            Some(next) => cursor_query = format!("&cursor={next}"),
        }
    }
}
