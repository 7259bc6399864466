//! The error responses that many routes have in common, for the `responses(...)` list of `#[utoipa::path]`.
//!
//! A route lists these by name, and an error of its own as `(status = 409, description = "...")`. Neither states a
//! body: every error is a [`Problem`](crate::Problem), which is added when the OpenAPI document is built.

use std::collections::BTreeMap;

use utoipa::IntoResponses;
use utoipa::openapi::{RefOr, Response};

/// Defines a marker type for each `Name = (status, description)`, which documents that error response in OpenAPI.
macro_rules! error_responses {
    ($($name:ident = ($status:literal, $description:literal);)*) => {$(
        #[doc = concat!($status, ": ", $description, ".")]
        pub struct $name;

        impl IntoResponses for $name {
            fn responses() -> BTreeMap<String, RefOr<Response>> {
                BTreeMap::from([($status.to_string(), RefOr::T(Response::new($description)))])
            }
        }
    )*};
}

error_responses! {
    BadRequest = (400, "The request is malformed, or a parameter is missing, unknown or invalid");
    CrossSiteRequest = (403, "The request comes from a page of another site");
    NotFound = (404, "The resource that the path names does not exist");
    ConcurrentChange = (409, "The entry was changed concurrently; try again");
    StateConflict = (409, "The cluster rejects the change in its current state");
    HistoryGone = (410, "The time is before the oldest one in the presence history");
    BodyTooLarge = (413, "The request body is too large");
    BodyNotJson = (415, "The request body was not sent as application/json");
    InvalidBody = (422, "A field in the request body is missing, unknown or invalid");
    InternalError = (500, "An unexpected failure, such as stored data that cannot be read");
    NodeStarting = (503, "The node is still starting");
    HistoryUnavailable = (503, "The node is not up to date, is loading its presence history, or has too many queries");
    ClusterUnavailable = (503, "The node is still starting, or the cluster did not complete the request in time");
}
