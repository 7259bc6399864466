use super::*;

fn future_size<F>(_: impl Fn(Box<NewConnection>) -> F) -> usize {
    size_of::<F>()
}

/// With what the runtime adds to it, a task has at most 1,536 bytes. Aligned as it is, the allocator takes as much for any above
/// 1,152.
#[test]
fn idle_connection_future_stays_small() {
    let bytes = future_size(Connection::serve);
    assert!(bytes <= 1_320, "{bytes}: what few connections need belongs into a box, or into a `LazyQueue`");
}
