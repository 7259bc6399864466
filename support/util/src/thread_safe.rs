//! Explicit `Send` and `Sync` implementations, which shorten the build.

/// Implements `Send` and `Sync` for a struct, after checking at compile time that each of its fields has both.
///
/// The compiler would derive the same. But it repeats that proof through all nested types for every future that holds
/// the struct, and for a handle to a whole node, this took most of the time of compiling the HTTP handlers. An explicit
/// implementation ends the proof at the struct.
///
/// The list must name every field: the pattern does not compile otherwise.
#[macro_export]
macro_rules! impl_send_and_sync {
    ($name:ident: $($field:ident),+ $(,)?) => {
        const _: fn(&$name) = |$name { $($field),+ }| {
            fn require_send_and_sync<T: Send + Sync>(_: &T) {}
            $(require_send_and_sync($field);)+
        };
        // SAFETY: every field is `Send` and `Sync`, which is the compiler's own rule for these traits.
        #[allow(unsafe_code)]
        unsafe impl Send for $name {}
        // SAFETY: as above.
        #[allow(unsafe_code)]
        unsafe impl Sync for $name {}
    };
}
