//! Password hashes and superusers imported from other brokers.

use std::path::Path;

use reqwest::StatusCode;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, connack_reason, may_publish, put, user_options};
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient};
use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::wait::until;
use serde_json::json;

use crate::PROFILE;

/// Hashes of [`PASSWORD`], made with Python's `crypt` and `hashlib`.
const FOREIGN_HASHES: [(&str, &str); 4] = [
    ("bcrypt", BCRYPT_HASH),
    ("pbkdf2", "$pbkdf2-sha1$50$MDEyMzQ1Njc4OWFi$mvZVljbdoHSHDi+H9IwCBHUc3rcyRbvJExzU7Ebxc9o="),
    ("prefix", "$salted-sha256$prefix$MDEyMzQ1Njc4OWFi$RgCpPhX53yNZ+wGzcwg/Xmzyrysio9O9VHtNfCJTgis"),
    ("suffix", "$salted-md5$suffix$MDEyMzQ1Njc4OWFi$FT/cZfyhhlQ1ARSfeBSiRw=="),
];
const EMQX_USERS_CSV: &str = "user_id,password_hash,salt,is_superuser\n\
                    root,354419ffb41f54259c90c15b4f8201301a2c6ed9343133b3ec39ce52a4574a96,0123456789ab,true\n";

/// Writes a password file with `mosquitto_passwd`, alternating between `$7$` and `$6$` hashes.
pub async fn write_mosquitto_password_file(file: &Path, names: &[&str]) {
    std::fs::write(file, "").expect("failed to write file");
    for (name, hash) in names.iter().zip(["sha512-pbkdf2", "sha512"].into_iter().cycle()) {
        run_successfully(command("mosquitto_passwd", &["-H", hash, "-b", &file.display().to_string(), name, PASSWORD]))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_hashes_stay_valid_and_are_rehashed_without_disconnecting() {
    let cluster = PROFILE.start_with(1, &["access.anonymous=false", "access.rehash_passwords=true"]).await;
    let file = cluster.scratch_path("passwd");
    write_mosquitto_password_file(&file, &["seven", "six"]).await;
    let import_users = async || {
        for (name, hash) in FOREIGN_HASHES {
            assert!(put(&cluster, &format!("users/{name}"), json!({ "password_hash": hash })).await.is_success());
        }
        assert!(cluster.ctl(0, &["users", "import", &file.display().to_string()], "").await.status.success());
        assert!(
            cluster
                .ctl(0, &["users", "import", "-", "--hash=sha256", "--salt=suffix"], EMQX_USERS_CSV)
                .await
                .status
                .success()
        );
    };
    import_users().await;
    let too_costly = json!({ "password_hash": BCRYPT_HASH.replace("$04$", "$31$") });
    assert_eq!(put(&cluster, "users/dear", too_costly).await, StatusCode::UNPROCESSABLE_ENTITY);
    let is_replaced = async |name: &str| {
        let details = cluster.nodes[0].api().get(&format!("users/{name}")).await?;
        if details["hash"] == "argon2id" { Ok(()) } else { Err(details.to_string()) }
    };
    let mut clients = Vec::new();
    for name in ["bcrypt", "pbkdf2", "prefix", "suffix", "seven", "six", "root"] {
        assert_eq!(
            connack_reason(&cluster, 0, &user_options(name).credentials(name, "Secret")).await,
            ReasonCode::BadUserNameOrPassword
        );
        assert!(is_replaced(name).await.is_err());
        clients.push((name, RawClient::connect(cluster.nodes[0].mqtt(), &user_options(name)).await));
        until("the hash is replaced", HANG_TIMEOUT, || is_replaced(name)).await;
    }
    import_users().await;
    put(&cluster, "policies/silence", json!({ "effect": "deny", "actions": ["pub"] })).await;
    put(&cluster, "users/pbkdf2", json!({ "password_hash": FOREIGN_HASHES[1].1, "superuser": true })).await;
    put(&cluster, "users/bcrypt", json!({ "password": "another" })).await;
    clients.remove(0).1.wait_for_close(PROFILE.revocation_deadline()).await;
    for (name, mut client) in clients {
        client.ping().await;
        assert_eq!(may_publish(&mut client, "t").await, ["root", "pbkdf2"].contains(&name), "{name}");
        assert_eq!(is_replaced(name).await, Ok(()));
        assert_eq!(connack_reason(&cluster, 0, &user_options(name)).await, ReasonCode::Success);
    }
}
