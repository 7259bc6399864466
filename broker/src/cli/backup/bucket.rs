//! A minimal client for S3-compatible object storage, which stores backups.

use std::cell::RefCell;
use std::env::var;
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use rollcall_outbound::{aws, web};
use rollcall_util::retry::{Backoff, retry_blocking};
use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{Credentials, S3Action, UrlStyle};
use ureq::http::{Request, Response, header::ETAG};
use ureq::{Agent, Body};

/// Size of one part of a multipart upload, which is buffered in memory. S3 allows 10,000 parts per object.
const PART_BYTES: usize = 16 << 20;
/// How long a presigned request is valid, which is also the tolerated clock skew.
const SIGNATURE_VALIDITY: Duration = Duration::from_secs(900);
/// Timeout for connecting, for sending a part, and for each response. A node waits no longer than this for the reader
/// of its backup.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Attempts per request, after network errors and 5xx responses.
const MAX_ATTEMPTS: u32 = 4;
/// Delay before the first retry. It doubles with each further one.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often credentials are fetched again, because temporary ones may expire during a long upload.
const CREDENTIALS_REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// An S3 bucket, with the endpoint, region and credentials from the standard AWS settings.
pub struct Bucket {
    agent: Agent,
    bucket: rusty_s3::Bucket,
    /// The current credentials, and when they were fetched.
    credentials: RefCell<(Credentials, Instant)>,
}

impl Bucket {
    /// Fetches credentials and creates a client for the bucket `name`.
    pub fn open(name: &str) -> io::Result<Self> {
        let invalid_input = |message: String| io::Error::new(io::ErrorKind::InvalidInput, message);
        let non_empty_var = |key| var(key).ok().filter(|value| !value.is_empty());
        let credentials = RefCell::new((fetch_credentials()?, Instant::now()));
        let region = aws::region().unwrap_or_else(|| "us-east-1".into());
        let endpoint = non_empty_var("AWS_ENDPOINT_URL_S3").or_else(|| non_empty_var("AWS_ENDPOINT_URL"));
        // Self-hosted servers seldom have a host name per bucket, while some clouds accept nothing else.
        let is_virtual_hosted =
            endpoint.is_none() || non_empty_var("AWS_VIRTUAL_HOSTED_STYLE_REQUEST").as_deref() == Some("true");
        let style = if is_virtual_hosted { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let url = endpoint.parse().map_err(|cause| invalid_input(format!("AWS_ENDPOINT_URL is not a URL: {cause}")))?;
        let bucket = rusty_s3::Bucket::new(url, style, name.to_owned(), region)
            .map_err(|cause| invalid_input(format!("invalid bucket name or endpoint {endpoint}: {cause}")))?;
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(REQUEST_TIMEOUT))
            .timeout_send_body(Some(REQUEST_TIMEOUT))
            .timeout_recv_response(Some(REQUEST_TIMEOUT))
            .timeout_per_read(Some(REQUEST_TIMEOUT));
        let agent = web::agent_with_trust(config.build(), aws::trusted_certificates().map_err(io::Error::other)?);
        Ok(Self { agent, bucket, credentials })
    }

    /// Returns the credentials, after fetching them again if [`CREDENTIALS_REFRESH_INTERVAL`] has passed.
    fn credentials(&self) -> Credentials {
        let (credentials, fetched_at) = &mut *self.credentials.borrow_mut();
        // If the refresh fails, the old credentials may still be valid.
        if fetched_at.elapsed() > CREDENTIALS_REFRESH_INTERVAL
            && let Ok(fresh) = fetch_credentials()
        {
            *credentials = fresh;
            *fetched_at = Instant::now();
        }
        credentials.clone()
    }

    /// Signs and sends a request, and retries after network errors and 5xx responses. Errors omit the URL, because it
    /// contains the signature.
    fn send<'a>(&self, action: &impl S3Action<'a>, body: &[u8]) -> io::Result<Response<Body>> {
        let attempt = || {
            let response = self.try_send(action, body)?;
            // Other error statuses are permanent, so they only become errors after the retries.
            if response.status().is_server_error() { check_status(response) } else { Ok(response) }
        };
        let backoff = Backoff::new(INITIAL_RETRY_DELAY, Duration::MAX);
        retry_blocking(MAX_ATTEMPTS, backoff, |_| true, attempt).and_then(check_status)
    }

    fn try_send<'a, A: S3Action<'a>>(&self, action: &A, body: &[u8]) -> io::Result<Response<Body>> {
        let url = action.sign(SIGNATURE_VALIDITY);
        let mut request = Request::builder().method(A::METHOD.to_str()).uri(url.as_str());
        if !body.is_empty() {
            // A bucket with Object Lock accepts no upload without a checksum.
            request = request.header("content-md5", BASE64_STANDARD.encode(Md5::digest(body)));
        }
        let response = web::send(&self.agent, request, body);
        let server = self.bucket.base_url().host_str().unwrap_or_default();
        response.map_err(|cause| io::Error::other(format!("no answer from {server}: {cause}")))
    }

    /// Opens an object for reading, and returns its length if the server reports one.
    pub fn read(&self, key: &str) -> io::Result<(Box<dyn Read>, Option<u64>)> {
        let body = self.send(&self.bucket.get_object(Some(&self.credentials()), key), &[])?.into_body();
        let length = body.content_length();
        Ok((Box::new(body.into_reader()), length))
    }

    /// Lists the objects directly below `prefix`, by their names without it.
    pub fn list(&self, prefix: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        let mut continuation_token = None;
        loop {
            let credentials = self.credentials();
            let mut page = self.bucket.list_objects_v2(Some(&credentials));
            page.with_prefix(prefix);
            page.with_delimiter("/");
            if let Some(token) = continuation_token {
                page.with_continuation_token(token);
            }
            let response =
                ListObjectsV2::parse_response(&body_text(self.send(&page, &[])?)?).map_err(io::Error::other)?;
            names.extend(
                response.contents.iter().filter_map(|object| object.key.strip_prefix(prefix)).map(str::to_owned),
            );
            continuation_token = response.next_continuation_token;
            if continuation_token.is_none() {
                return Ok(names);
            }
        }
    }

    pub fn remove(&self, key: &str) -> io::Result<()> {
        self.send(&self.bucket.delete_object(Some(&self.credentials()), key), &[]).map(drop)
    }
}

/// A multipart upload in progress. The object only exists after `finish`.
pub struct Upload {
    bucket: Bucket,
    key: String,
    id: String,
    /// The ETag of each uploaded part, in order.
    etags: Vec<String>,
    /// The bytes of the next part.
    buffer: Vec<u8>,
}

impl Upload {
    /// Starts a multipart upload of the object `key`.
    pub fn begin(bucket: &str, key: &str) -> io::Result<Self> {
        let bucket = Bucket::open(bucket)?;
        let response =
            body_text(bucket.send(&bucket.bucket.create_multipart_upload(Some(&bucket.credentials()), key), &[])?)?;
        let id = CreateMultipartUpload::parse_response(&response).map_err(io::Error::other)?.upload_id().to_owned();
        Ok(Self { bucket, key: key.into(), id, etags: vec![], buffer: Vec::with_capacity(PART_BYTES) })
    }

    fn send_part(&mut self) -> io::Result<()> {
        let bucket = &self.bucket.bucket;
        let credentials = &self.bucket.credentials();
        let number = u16::try_from(self.etags.len() + 1).map_err(io::Error::other)?;
        let part = bucket.upload_part(Some(credentials), &self.key, number, &self.id);
        let response = self.bucket.send(&part, &self.buffer)?;
        let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok());
        self.etags.push(etag.ok_or_else(|| io::Error::other("the response to a part upload has no ETag"))?.to_owned());
        self.buffer.clear();
        Ok(())
    }

    /// Uploads the last part and completes the object.
    pub fn finish(&mut self) -> io::Result<()> {
        self.send_part()?;
        let bucket = &self.bucket.bucket;
        let credentials = &self.bucket.credentials();
        let parts = self.etags.iter().map(String::as_str);
        let action = bucket.complete_multipart_upload(Some(credentials), &self.key, &self.id, parts);
        let response = body_text(self.bucket.send(&action, action.clone().body().as_bytes())?)?;
        // S3 sends status 200 before it knows the result, and reports a failure in the body.
        if response.contains("<Error>") { Err(status_error(200, &response)) } else { Ok(()) }
    }

    /// Cancels the upload, so that the server deletes its parts.
    pub fn abort(&self) -> io::Result<()> {
        let bucket = &self.bucket.bucket;
        let credentials = &self.bucket.credentials();
        self.bucket.send(&bucket.abort_multipart_upload(Some(credentials), &self.key, &self.id), &[]).map(drop)
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == PART_BYTES {
            self.send_part()?;
        }
        let taken = bytes.len().min(PART_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn fetch_credentials() -> io::Result<Credentials> {
    let credentials = aws::load_credentials().map_err(io::Error::other)?;
    Ok(match credentials.session_token {
        Some(token) => Credentials::new_with_token(credentials.access_key_id, credentials.secret_access_key, token),
        None => Credentials::new(credentials.access_key_id, credentials.secret_access_key),
    })
}

fn body_text(response: Response<Body>) -> io::Result<String> {
    response.into_body().read_to_string().map_err(io::Error::other)
}

/// Turns a response with a status other than 2xx into an error.
fn check_status(response: Response<Body>) -> io::Result<Response<Body>> {
    let status = response.status();
    if status.is_success() { Ok(response) } else { Err(status_error(status.as_u16(), &body_text(response)?)) }
}

/// Builds an error from the code and message in an S3 error response.
fn status_error(status: u16, response: &str) -> io::Error {
    let field = |name| aws::xml_field(response, name);
    let code = field("Code").unwrap_or("no reason");
    io::Error::other(format!("the storage answers {status}, {code}: {}", field("Message").unwrap_or_default()))
}
