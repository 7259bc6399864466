//! Combinators for futures.

use std::pin::pin;

/// Awaits `required`, and polls `optional` meanwhile. Returns the output of `optional` only if it was ready first, so it never
/// adds a wait.
pub async fn join_optional<R, O>(
    required: impl Future<Output = R>,
    optional: impl Future<Output = O>,
) -> (R, Option<O>) {
    let mut required = pin!(required);
    tokio::select! {
        biased;
        output = &mut required => (output, None),
        early = optional => (required.await, Some(early)),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn optional_future_is_not_waited_for() {
        assert_eq!(join_optional(ready(1), pending::<u8>()).await, (1, None));
    }

    #[tokio::test]
    async fn earlier_output_is_kept_until_the_required_one_is_ready() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let joined = join_optional(receiver, async { sender.send(1) });
        assert_eq!(joined.await, (Ok(1), Some(Ok(()))));
    }
}
