//! Callbacks that make OpenSSL check a path whose signatures are already verified. The `openssl` crate has no wrappers for them.
//!
//! OpenSSL finds issuers by names and key identifiers, and never tries another one if the signature is wrong. So it cannot
//! follow an authority's change of key unless all certificates have identifiers.
#![expect(unsafe_code, reason = "calls into C")]

use std::ffi::c_int;

use foreign_types::ForeignTypeRef as _;
use openssl::x509::store::X509StoreBuilderRef;
use openssl::x509::{X509Ref, X509StoreContextRef};
use openssl_sys::{X509, X509_STORE, X509_STORE_CTX, X509_V_ERR_CERT_SIGNATURE_FAILURE};

type VerifyCallback = extern "C" fn(c_int, *mut X509_STORE_CTX) -> c_int;
type CheckIssuedCallback = extern "C" fn(*mut X509_STORE_CTX, *mut X509, *mut X509) -> c_int;

unsafe extern "C" {
    fn X509_STORE_set_verify_cb(store: *mut X509_STORE, callback: VerifyCallback);
    fn X509_STORE_set_check_issued(store: *mut X509_STORE, callback: CheckIssuedCallback);
}

/// Makes verifications with `store` link certificates by their names alone, and accept any signature. All other checks remain.
pub(crate) fn link_by_names(store: &mut X509StoreBuilderRef) {
    // SAFETY: the store is valid and not shared, and the callbacks have the signatures that OpenSSL declares.
    unsafe {
        X509_STORE_set_verify_cb(store.as_ptr(), ignore_signature_failure);
        X509_STORE_set_check_issued(store.as_ptr(), has_name_of_issuer);
    }
}

extern "C" fn ignore_signature_failure(is_ok: c_int, context: *mut X509_STORE_CTX) -> c_int {
    // SAFETY: OpenSSL passes the context of the running verification.
    let context = unsafe { X509StoreContextRef::from_ptr(context) };
    (is_ok != 0 || context.error().as_raw() == X509_V_ERR_CERT_SIGNATURE_FAILURE).into()
}

extern "C" fn has_name_of_issuer(_: *mut X509_STORE_CTX, issued: *mut X509, issuer: *mut X509) -> c_int {
    // SAFETY: OpenSSL passes two certificates that it holds during the call.
    let [issued, issuer] = [issued, issuer].map(|certificate| unsafe { X509Ref::from_ptr(certificate) });
    issued.issuer_name().try_cmp(issuer.subject_name()).is_ok_and(|order| order.is_eq()).into()
}
