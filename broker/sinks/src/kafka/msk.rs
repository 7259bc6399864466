//! Signed requests for IAM access to Amazon MSK.

use std::time::Duration;

use chrono::{DateTime, Utc};
use ring::hmac;
use rollcall_outbound::aws;
use rollcall_util::percent;
use sha2::{Digest as _, Sha256};

/// Extracts the AWS region from a host name such as `b-1.fleet.c2.kafka.eu-central-1.amazonaws.com`.
pub fn region_in(broker: &str) -> Option<String> {
    let (before, _) = broker.split_once(".amazonaws.com")?;
    before.rsplit('.').next().map(str::to_owned)
}

/// Builds the URL for the action `kafka-cluster:Connect`, presigned with AWS Signature Version 4. The broker forwards
/// it to IAM.
pub fn presigned_msk_url(
    credentials: &aws::AwsCredentials,
    region: &str,
    now: DateTime<Utc>,
    lifetime: Duration,
) -> String {
    const ALGORITHM: &str = "AWS4-HMAC-SHA256";
    let host = format!("kafka.{region}.amazonaws.com");
    let time = now.format("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/{region}/kafka-cluster/aws4_request", now.format("%Y%m%d"));
    // Sorted by name, as the signature requires.
    let parameters = [
        ("Action", Some("kafka-cluster:Connect".to_owned())),
        ("X-Amz-Algorithm", Some(ALGORITHM.to_owned())),
        ("X-Amz-Credential", Some(format!("{}/{scope}", credentials.access_key_id))),
        ("X-Amz-Date", Some(time.clone())),
        ("X-Amz-Expires", Some(lifetime.as_secs().to_string())),
        ("X-Amz-Security-Token", credentials.session_token.clone()),
        ("X-Amz-SignedHeaders", Some("host".to_owned())),
    ];
    let query = parameters.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", percent::encode(&value?))));
    let query = query.collect::<Vec<_>>().join("&");
    let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", hex::encode(Sha256::digest("")));
    let to_sign = format!("{ALGORITHM}\n{time}\n{scope}\n{}", hex::encode(Sha256::digest(request)));
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let key = scope.split('/').fold(format!("AWS4{}", credentials.secret_access_key).into_bytes(), sign);
    format!("https://{host}/?{query}&X-Amz-Signature={}", hex::encode(sign(key, &to_sign)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares with the signature that aws-msk-iam-sasl-signer-python computes for the same credentials and time.
    #[test]
    fn msk_signature_matches_the_aws_signer() {
        let credentials = aws::AwsCredentials {
            access_key_id: "AKIDEXAMPLE".into(),
            secret_access_key: "secret/key+1".into(),
            session_token: Some("session/token+1==".into()),
            expiration: None,
        };
        let region = region_in("b-1.fleet.abc123.c2.kafka.eu-central-1.amazonaws.com:9098")
            .expect("host should contain a region");
        let url = presigned_msk_url(
            &credentials,
            &region,
            "2026-12-26T07:15:35Z".parse().expect("invalid time"),
            Duration::from_secs(900),
        );
        assert!(url.starts_with("https://kafka.eu-central-1.amazonaws.com/?Action=kafka-cluster%3AConnect&"), "{url}");
        assert!(
            url.ends_with("X-Amz-Signature=b52faede899879e7d90893e7af9996347810f7b019569c4814ec6b1ab9849d64"),
            "{url}"
        );
    }
}
