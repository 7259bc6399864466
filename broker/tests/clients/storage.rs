//! Backups in object storage, tested against a real S3-compatible server and a mock of AWS.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::Output;
use std::thread;

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use rollcall_harness::http_server::{HttpServer, Request};
use rollcall_proto::packet::QoS;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{RunningProgram, clients_dir, command, run_successfully};
use rollcall_testkit::ports;
use rollcall_testkit::wait::until;

const ACCESS_KEY_ID: &str = "somebody";
const SECRET_ACCESS_KEY: &str = "who-may-write";
/// The number of retained messages: enough for the upload to need more than two parts.
const MESSAGE_COUNT: usize = 20;
const PAYLOAD_BYTES: usize = 2_000_000;

/// A MinIO process with the bucket `backups`.
struct MinioServer {
    url: String,
    _server: RunningProgram,
}

impl MinioServer {
    async fn start(dir: &Path) -> Self {
        // MinIO treats each directory as a bucket.
        std::fs::create_dir_all(dir.join("backups")).expect("failed to create directory");
        let port = ports::reserve_consecutive(2);
        let console = "127.0.0.1:0";
        let address = format!("127.0.0.1:{port}");
        let program = clients_dir().join(".storage/bin/minio").display().to_string();
        let dir = dir.display().to_string();
        let mut server = command(&program, &["server", "--address", &address, "--console-address", console, &dir]);
        server.env("MINIO_ROOT_USER", ACCESS_KEY_ID).env("MINIO_ROOT_PASSWORD", SECRET_ACCESS_KEY);
        let server = RunningProgram::start(server);
        until("MinIO accepts connections", HANG_TIMEOUT, || async {
            tokio::net::TcpStream::connect(&address).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
        Self { url: format!("http://{address}"), _server: server }
    }

    /// Runs `rollcall` with this server as its S3 endpoint and `secret` as its secret access key.
    async fn run_rollcall(&self, secret: &str, arguments: &[&str]) -> Output {
        let mut command = command(&rollcall_binary().display().to_string(), arguments);
        command
            .env("AWS_ENDPOINT_URL", &self.url)
            .env("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID)
            .env("AWS_SECRET_ACCESS_KEY", secret);
        command.output().await.expect("failed to run process")
    }

    async fn run_rollcall_ok(&self, arguments: &[&str]) -> String {
        let output = self.run_rollcall(SECRET_ACCESS_KEY, arguments).await;
        assert!(output.status.success(), "{arguments:?}: {}", combined_output(&output));
        combined_output(&output)
    }

    async fn assert_rollcall_fails(&self, secret: &str, arguments: &[&str], expected_error: &str) {
        let output = self.run_rollcall(secret, arguments).await;
        let printed = combined_output(&output);
        assert!(!output.status.success() && printed.contains(expected_error), "{arguments:?}: {printed}");
        assert!(!printed.contains("Signature="), "the output leaks a signed URL: {printed}");
    }
}

fn combined_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Serves the first half of `backup` and then closes the connection, like a node that crashes. Returns the URL.
fn serve_half_of_backup(backup: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind");
    let url = format!("http://{}", listener.local_addr().expect("failed to get local address"));
    thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("failed to accept connection");
        let _ = socket.read(&mut [0; 4096]).expect("failed to read request head");
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", backup.len());
        socket
            .write_all(head.as_bytes())
            .and_then(|()| socket.write_all(&backup[..backup.len() / 2]))
            .expect("failed to send half of the backup");
    });
    url
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_backup_is_restored_and_interrupted_upload_leaves_no_object() {
    let mut cluster = TestCluster::start(1).await;
    let storage = MinioServer::start(&cluster.scratch_path("storage")).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("writer")).await;
    for number in 0..MESSAGE_COUNT {
        // The payloads differ, so that a misplaced part is detected.
        client
            .retain(
                &format!("kept/{number}"),
                number.to_string().repeat(PAYLOAD_BYTES).split_at(PAYLOAD_BYTES).0.as_bytes(),
            )
            .await;
    }
    let url = cluster.nodes[0].api().base().to_owned();
    let back_up = |out: &'static str| ["backup", "--url", &url, "--out", out].map(str::to_owned);
    for day in
        ["s3://backups/daily/rollcall-20260101T000000Z.backup", "s3://backups/daily/rollcall-20260102T000000Z.backup"]
    {
        storage.run_rollcall_ok(&back_up(day).each_ref().map(String::as_str)).await;
    }
    let latest = back_up("s3://backups/daily/");
    let output =
        storage.run_rollcall_ok(&[&latest.each_ref().map(String::as_str)[..], &["--keep", "2"]].concat()).await;
    assert!(output.starts_with("s3://backups/daily/rollcall-20"), "{output}");

    let file = cluster.scratch_path("file").display().to_string();
    storage.run_rollcall_ok(&["backup", "--url", &url, "--out", &file]).await;
    let url = serve_half_of_backup(std::fs::read(&file).expect("failed to read backup"));
    storage
        .assert_rollcall_fails(
            SECRET_ACCESS_KEY,
            &["backup", "--url", &url, "--out", "s3://backups/half"],
            "not complete",
        )
        .await;

    cluster.kill_all();
    std::fs::remove_dir_all(&cluster.nodes[0].spec.data_dir).expect("failed to remove data dir");
    let settings = cluster.nodes[0].spec.settings.clone();
    let restore = |from| {
        [&["restore", from], &settings.iter().flat_map(|setting| ["--set", setting]).collect::<Vec<_>>()[..]].concat()
    };
    storage.assert_rollcall_fails("wrong", &restore("s3://backups/daily/"), "SignatureDoesNotMatch").await;
    storage.assert_rollcall_fails(SECRET_ACCESS_KEY, &restore("s3://backups/half"), "NoSuchKey").await;
    storage
        .assert_rollcall_fails(
            SECRET_ACCESS_KEY,
            &restore("s3://backups/daily/rollcall-20260101T000000Z.backup"),
            "NoSuchKey",
        )
        .await;
    storage.run_rollcall_ok(&restore("s3://backups/daily/rollcall-20260102T000000Z.backup")).await;
    std::fs::remove_dir_all(&cluster.nodes[0].spec.data_dir).expect("failed to remove data dir");
    storage.run_rollcall_ok(&restore("s3://backups/daily/")).await;
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("reader")).await;
    client.subscribe("kept/#", QoS::AtLeastOnce).await;
    for _ in 0..MESSAGE_COUNT {
        let message = client.next_message(HANG_TIMEOUT).await;
        let number = message.topic.strip_prefix("kept/").expect("unexpected topic");
        assert!(message.payload == number.repeat(PAYLOAD_BYTES).split_at(PAYLOAD_BYTES).0, "{}", message.topic);
    }
}

/// Mocks STS, the container credentials agent and a bucket with Object Lock, following their documentation.
fn mock_aws_response(request: &Request) -> Response {
    let query = request.uri().query().unwrap_or_default();
    let body = String::from_utf8_lossy(request.body());
    let has =
        |name: &str, value: &str| request.headers().get(name).is_some_and(|given| value.is_empty() || given == value);
    match request.uri().path() {
        "/sts" if body.contains("WebIdentityToken=pod-token") && body.contains("RoleArn=arn%3Aaws") => {
            "<Credentials><AccessKeyId>id</AccessKeyId><SecretAccessKey>key</SecretAccessKey>\
             <SessionToken>temporary</SessionToken></Credentials>"
                .into_response()
        }
        "/agent" if has("authorization", "pod-token") => {
            r#"{"AccessKeyId":"id","SecretAccessKey":"key","Token":"temporary"}"#.into_response()
        }
        _ if !query.contains("X-Amz-Security-Token=temporary") => StatusCode::FORBIDDEN.into_response(),
        _ if query.contains("partNumber") && !has("content-md5", "") => StatusCode::BAD_REQUEST.into_response(),
        _ => (
            [("etag", "1")],
            "<InitiateMultipartUploadResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
             <UploadId>1</UploadId></InitiateMultipartUploadResult>",
        )
            .into_response(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_backup_uses_pod_role_and_sends_checksums() {
    let cluster = TestCluster::start(1).await;
    let aws = HttpServer::start(|request| std::future::ready(mock_aws_response(&request))).await;
    let url = format!("http://127.0.0.1:{}", aws.port());
    let token = cluster.scratch_path("token").display().to_string();
    std::fs::write(&token, "pod-token\n").expect("failed to write file");
    let web_identity = vec![
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.clone()),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/backup".to_owned()),
        ("AWS_ENDPOINT_URL_STS", format!("{url}/sts")),
    ];
    let pod_identity = vec![
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", format!("{url}/agent")),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
    ];
    for variables in [web_identity, pod_identity] {
        let mut backup = command(&rollcall_binary().display().to_string(), &["backup", "--out", "s3://locked/one"]);
        backup.args(["--url", cluster.nodes[0].api().base()]).env_clear().env("AWS_ENDPOINT_URL", &url).envs(variables);
        run_successfully(backup).await;
    }
}
