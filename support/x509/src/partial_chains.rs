//! Lets a C library accept chains that end at any trusted certificate, although it has no setting for that.
//!
//! OpenSSL's default parameters must stay as they are: other threads read them without a lock, and they also apply to the TLS
//! connections of a program that embeds the broker. So the flag is set on each certificate store that the library creates.
#![expect(unsafe_code, reason = "calls into C")]

use std::cell::Cell;
use std::ffi::{c_int, c_long, c_void};
use std::ptr;
use std::sync::Once;

use openssl_sys::{CRYPTO_EX_DATA, X509_STORE, X509_V_FLAG_PARTIAL_CHAIN, X509_VERIFY_PARAM};

/// The class of certificate stores, from OpenSSL's `crypto.h`.
const CRYPTO_EX_INDEX_X509_STORE: c_int = 4;

unsafe extern "C" {
    fn X509_STORE_get0_param(store: *const X509_STORE) -> *mut X509_VERIFY_PARAM;
}

thread_local! {
    static ALLOWS_PARTIAL_CHAINS: Cell<bool> = const { Cell::new(false) };
}

/// Runs `create`. The TLS contexts that it creates on this thread trust each of their listed certificates, not only the roots.
pub fn with_partial_chains<T>(create: impl FnOnce() -> T) -> T {
    /// Restores the thread's previous setting, also after a panic.
    struct RestoreGuard(bool);
    impl Drop for RestoreGuard {
        fn drop(&mut self) {
            ALLOWS_PARTIAL_CHAINS.set(self.0);
        }
    }

    static REGISTRATION: Once = Once::new();
    REGISTRATION.call_once(register_store_callback);
    let _guard = RestoreGuard(ALLOWS_PARTIAL_CHAINS.replace(true));
    create()
}

fn register_store_callback() {
    openssl::init();
    // SAFETY: the call takes OpenSSL's lock, and the callback has the signature that OpenSSL declares.
    let index = unsafe {
        openssl_sys::CRYPTO_get_ex_new_index(
            CRYPTO_EX_INDEX_X509_STORE,
            0,
            ptr::null_mut(),
            Some(on_new_store),
            None,
            None,
        )
    };
    if index < 0 {
        tracing::warn!("failed to configure OpenSSL, so the ca of a Kafka sink must be a root certificate");
    }
}

unsafe extern "C" fn on_new_store(
    store: *mut c_void,
    _: *mut c_void,
    _: *mut CRYPTO_EX_DATA,
    _: c_int,
    _: c_long,
    _: *mut c_void,
) {
    if !ALLOWS_PARTIAL_CHAINS.get() {
        return;
    }
    // SAFETY: OpenSSL passes a store that no other thread knows yet. Its parameters are null or valid.
    unsafe {
        let parameters = X509_STORE_get0_param(store.cast());
        if !parameters.is_null() {
            openssl_sys::X509_VERIFY_PARAM_set_flags(parameters, X509_V_FLAG_PARTIAL_CHAIN);
        }
    }
}
