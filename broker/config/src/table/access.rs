//! The keys of who may connect, what they may do, and how fast.

use super::super::key::{KeySpec, count, key, live, ms};
use super::super::units::{KIB, MINUTE, SECOND};
use super::super::value_type::ValueType;

pub const KEYS: &[KeySpec] = &[
    live(
        "node.connect_rate",
        ValueType::Limit { min: 1 },
        "unlimited",
        "How many clients may connect to this node each second. The same number may connect at the same moment. \
         Further ones are refused (0x9F, or 3 for 3.x).",
    ),
    live(
        "node.publish_rate",
        ValueType::Limit { min: 1 },
        "unlimited",
        "How many messages all clients of this node together may publish each second. If there are more, whatever \
         their QoS, the node waits before it reads the next packet from the clients that publish.",
    ),
    live(
        "node.publish_bytes",
        ValueType::SizeLimit { min: KIB, max: 1 << 40 },
        "unlimited",
        "The same limit in bytes.",
    ),
    live(
        "listeners.NAME.connect_rate",
        ValueType::Limit { min: 1 },
        "unlimited",
        "The same as `node.connect_rate`, for this listener.",
    ),
    live(
        "listeners.NAME.publish_rate",
        ValueType::Limit { min: 1 },
        "unlimited",
        "The same as `node.publish_rate`, for all clients of this listener together.",
    ),
    live(
        "listeners.NAME.publish_bytes",
        ValueType::SizeLimit { min: KIB, max: 1 << 40 },
        "unlimited",
        "The same limit in bytes.",
    ),
    live(
        "listeners.NAME.client_publish_rate",
        ValueType::Limit { min: 1 },
        "unlimited",
        "The same as `node.publish_rate`, for each single client.",
    ),
    live(
        "listeners.NAME.client_publish_bytes",
        ValueType::SizeLimit { min: KIB, max: 1 << 40 },
        "unlimited",
        "The same limit in bytes.",
    ),
    live(
        "listeners.NAME.publish_excess",
        ValueType::Choice(&["wait", "disconnect"]),
        "wait",
        "What happens to a client that publishes more than `client_publish_rate` or `client_publish_bytes` allows: it \
         has to wait, or it is disconnected (0x97, `too_many_connection`).",
    ),
    live(
        "access.anonymous",
        ValueType::Bool,
        "true",
        "Whether clients may connect without credentials. A client that gives the name of a user in the registry \
         always needs the password of that user.",
    ),
    live(
        "access.default",
        ValueType::Choice(&["allow", "deny"]),
        "allow",
        "What clients may do if no policy fits. With `deny`, they may only do what a policy allows. This includes \
         connecting.",
    ),
    live(
        "access.forbidden",
        ValueType::Choice(&["disconnect", "drop"]),
        "disconnect",
        "What follows a publish that is not allowed, where MQTT cannot tell the client so (3.x, or QoS 0). With \
         `drop` the client stays connected, as in Mosquitto and EMQX, and a client whose will is not allowed \
         connects without it.",
    ),
    key(
        "access.users_file",
        ValueType::OptionalPath,
        "",
        "A file with users and the hashes of their passwords: Mosquitto's password file, or TOML. A change on one \
         node is in force on all nodes within a second.",
    ),
    key(
        "access.acl_file",
        ValueType::OptionalPath,
        "",
        "A file with permissions: Mosquitto's ACL file, or policies in TOML. It is watched in the same way.",
    ),
    key(
        "access.rehash",
        ValueType::Bool,
        "false",
        "Whether a password hash from another broker is replaced by argon2id when its user logs in. Users of \
         `access.users_file` keep their hashes.",
    ),
    key(
        "access.wrong_burst",
        count(1, 1_000_000),
        "20",
        "How many wrong passwords from one address are checked in a row. After that, clients from this address are \
         refused without a check, except those whose password is already known to be right.",
    ),
    key(
        "access.wrong_rate",
        count(1, 1_000_000),
        "2",
        "How many more wrong passwords from one address are checked each second.",
    ),
    key(
        "access.passwords_waiting",
        count(1, 1_000_000),
        "10000",
        "How many passwords may wait on one node until they are checked. Further clients are told that the node is \
         busy.",
    ),
    live(
        "access.sessions_per_client",
        count(0, 1_000_000),
        "1",
        "How many sessions a client in the registry (`/api/v1/clients`) may have, online and offline together. \
         Further ones are refused (`too_many_connection`). 0: any number.",
    ),
    key(
        "access.ocsp",
        ValueType::Choice(&["off", "asked", "required"]),
        "asked",
        "Whether the node asks if the certificate of a client was revoked. It asks the responder that is named in the \
         certificate (OCSP). If there is no answer, the client may connect with `asked`, but not with `required`.",
    ),
    key("access.ocsp_timeout", ms(100, MINUTE), "3s", "How long such a responder may take to answer."),
    key(
        "access.jwt.secret",
        ValueType::Secret,
        "",
        "The secret for tokens that are signed by HMAC (HS256, HS384, HS512).",
    ),
    key(
        "access.jwt.public_key",
        ValueType::OptionalPath,
        "",
        "PEM file: the public key for tokens that are signed by a private key (RSA, EC P-256 or P-384, Ed25519).",
    ),
    key(
        "access.jwt.jwks",
        ValueType::OptionalText,
        "",
        "A set of JSON Web Keys: a file, or a URL that begins with http:// or https://.",
    ),
    key(
        "access.jwt.refresh",
        ms(SECOND, 1_000 * SECOND),
        "5m",
        "How often the keys are read again. If that fails, the earlier keys stay in use.",
    ),
    key(
        "access.jwt.leeway",
        ms(0, 10 * MINUTE),
        "60s",
        "By how much the clock of the tokens' issuer may differ from this node's, in whole seconds. A token is valid \
         this long before its `nbf` and after its `exp`.",
    ),
    key(
        "access.jwt.from",
        ValueType::Choice(&["username", "password"]),
        "password",
        "Which field of the CONNECT contains the token. 5.0 clients can also use the authentication method \
         `OAUTH2-JWT`. Then they can renew the token while they stay connected.",
    ),
    key(
        "access.jwt.username",
        ValueType::OptionalText,
        "sub",
        "The claim that contains the username of the client. The username in the CONNECT does not count.",
    ),
    key(
        "access.jwt.client_id",
        ValueType::OptionalText,
        "",
        "A claim that must contain the client id. Not set: a token is valid for any client id.",
    ),
    key("access.jwt.issuer", ValueType::OptionalText, "", "The value that the claim `iss` must have."),
    key("access.jwt.audience", ValueType::OptionalText, "", "A value that the claim `aud` must contain."),
    key(
        "access.sas.key",
        ValueType::Secret,
        "",
        "The key from which the keys of all clients are derived: the key of an enrollment group in Azure, in base64. \
         Any other text is also a key. Text that could be base64 is tried both ways.",
    ),
    key(
        "access.sas.second_key",
        ValueType::Secret,
        "",
        "A second key that is also valid, so that clients can change from one to the other.",
    ),
    key("access.http.url", ValueType::OptionalUrl, "", "The URL of your server. Not set: no server is asked."),
    key("access.http.token", ValueType::Secret, "", "A token for your server. It is sent as `Authorization: Bearer`."),
    key(
        "access.http.timeout",
        ms(10, MINUTE),
        "2s",
        "How long your server may take to answer. After that, the client is told that the node is busy.",
    ),
    key(
        "access.http.at_once",
        count(1, 10_000),
        "64",
        "How many requests to your server may be open at the same time. Further ones wait.",
    ),
    key(
        "access.http.cache",
        ms(0, 60 * MINUTE),
        "10s",
        "How long an answer is used again for the same credentials. `0s`: not at all.",
    ),
    key(
        "access.http.pause",
        ms(0, 10 * MINUTE),
        "5s",
        "How long your server is not asked after five failures in a row. During this time, clients that it would have \
         to decide about are refused.",
    ),
    key(
        "access.http.format",
        ValueType::Choice(&["rollcall", "emqx", "go-auth"]),
        "rollcall",
        "The requests and answers that your server knows: our own, those of EMQX 5, or those of mosquitto-go-auth.",
    ),
    key(
        "access.http.method",
        ValueType::Choice(&["post", "get"]),
        "post",
        "For `emqx` and `go-auth`: the method of requests to `url`. With `get`, the body is sent as the query.",
    ),
    key(
        "access.http.headers",
        ValueType::Texts,
        "",
        "For `emqx` and `go-auth`: the headers of these requests, each as `name: value`. Values may contain \
         placeholders such as `${clientid}`. Put a secret into `token`, and write `${token}` here.",
    ),
    key(
        "access.http.body",
        ValueType::Texts,
        "",
        "For `emqx` and `go-auth`: the fields of these requests, each as `name=value`, with placeholders. Empty: \
         `username`, `password` and `clientid`.",
    ),
    key(
        "access.http.acl_url",
        ValueType::OptionalUrl,
        "",
        "Where your server is asked whether a client may publish or subscribe, if no policy fits.",
    ),
    key("access.http.acl_method", ValueType::Choice(&["post", "get"]), "post", "The same as `method`, for `acl_url`."),
    key("access.http.acl_headers", ValueType::Texts, "", "The same as `headers`, for `acl_url`."),
    key(
        "access.http.acl_body",
        ValueType::Texts,
        "",
        "The same as `body`, for `acl_url`. Empty: `username`, `clientid`, `topic`, and `action` or go-auth's \
         `acc`.",
    ),
    key(
        "access.http.acl_cache",
        ms(0, 60 * MINUTE),
        "1m",
        "How long a connection uses an answer from `acl_url` again. `0s`: not at all.",
    ),
    key(
        "access.http.superuser_url",
        ValueType::OptionalUrl,
        "",
        "For `go-auth`: where your server is asked whether a user is a superuser.",
    ),
    key(
        "access.http.response",
        ValueType::Choice(&["status", "json", "text"]),
        "status",
        "For `go-auth`: how your server says yes: by a status 2xx alone, by the JSON field `ok`, or by the text \
         `ok`.",
    ),
];
