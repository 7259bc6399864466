//! The keys of the HTTP interfaces for operators and for devices.

use super::super::key::{KeySpec, count, key, live, ms};
use super::super::units::{DAY, MINUTE, SECOND};
use super::super::value_type::ValueType;

pub const KEYS: &[KeySpec] = &[
    key("http.bind", ValueType::Bind, "127.0.0.1:8080", "The address and port of this interface."),
    key(
        "http.url",
        ValueType::OptionalUrl,
        "",
        "The URL at which others reach this interface, for example `https://mqtt.example.org`. The links that webhooks get \
         when they are asked for permission begin with it. Not set: `http.bind`.",
    ),
    live(
        "http.token",
        ValueType::Secret,
        "",
        "The administrator's token. If any of the four tokens or `http.oidc.issuer` is set, all requests except `/healthz`, \
         `/readyz`, signing in and the links for webhooks need a token, as `Authorization: Bearer TOKEN`, or the cookie of \
         somebody who is signed in to the live page.",
    ),
    live(
        "http.operator_token",
        ValueType::Secret,
        "",
        "A token for people who keep the cluster running: they may see everything except the backup, disconnect clients, \
         publish and clear messages, and drain nodes, but not change who may do what.",
    ),
    live(
        "http.viewer_token",
        ValueType::Secret,
        "",
        "A token for people who may see everything except the backup, messages and logs \
         (`GET`), and change nothing.",
    ),
    live("http.metrics_token", ValueType::Secret, "", "A token that is only valid for `/metrics`."),
    live(
        "http.api_keys_file",
        ValueType::OptionalPath,
        "",
        "A file with the keys for `/api/v5`, EMQX's API: `NAME:SECRET:ROLE` on each line. It is read at the start and at \
         each reload, and needs `http.token`.",
    ),
    live(
        "http.session",
        ms(5 * MINUTE, 7 * DAY),
        "8h",
        "How long people stay signed in to the live page, and how long a token of `/api/v5/login` is valid.",
    ),
    live(
        "http.open",
        ValueType::Bool,
        "false",
        "Whether anybody who can reach `http.bind`, also from other machines, may do everything if no token is set.",
    ),
    key(
        "http.tls.cert",
        ValueType::OptionalPath,
        "",
        "PEM file: the certificate, followed by the certificates of its issuers.",
    ),
    key("http.tls.key", ValueType::OptionalPath, "", "PEM file: the private key of that certificate."),
    key(
        "http.tls.reload",
        ms(SECOND, DAY),
        "10s",
        "How often the node checks whether these files have changed. Changed files are used for new connections.",
    ),
    live(
        "http.oidc.issuer",
        ValueType::OptionalUrl,
        "",
        "The URL of the provider, exactly as it names itself, for example `https://login.example.org/realms/plant`. It begins \
         with `https://`, or with `http://` on this machine. Not set: people sign in with a token only.",
    ),
    live("http.oidc.client_id", ValueType::OptionalText, "", "The id under which the provider knows Rollcall."),
    live(
        "http.oidc.client_secret",
        ValueType::Secret,
        "",
        "The secret that belongs to that id. Not set: Rollcall is a public client, which is protected by PKCE alone.",
    ),
    live(
        "http.oidc.session_key",
        ValueType::Secret,
        "",
        "The key that signs the cookies of people who are signed in, so that every node accepts them. It needs at least 32 \
         characters, and must be the same on all nodes. `openssl rand -hex 32` makes one. With another key, everybody has to \
         sign in again.",
    ),
    live(
        "http.oidc.scopes",
        ValueType::OptionalText,
        "",
        "What Rollcall asks the provider for, separated by spaces. Not set: `openid profile email`, and `groups` if the provider \
         has it.",
    ),
    live(
        "http.oidc.claim",
        ValueType::OptionalText,
        "groups",
        "The claim of the ID token that decides about the role: a text or a list of texts. `a.b` is `b` in `a`, as in \
         `realm_access.roles`. `email` only counts if the provider has verified the address.",
    ),
    live(
        "http.oidc.admins",
        ValueType::Texts,
        "",
        "Who has one of these values in that claim may do everything, as with `http.token`.",
    ),
    live(
        "http.oidc.operators",
        ValueType::Texts,
        "",
        "Who has one of these values may do the same as with `http.operator_token`.",
    ),
    live(
        "http.oidc.viewers",
        ValueType::Texts,
        "",
        "Who has one of these values may do the same as with `http.viewer_token`. Whoever has no role is not let in.",
    ),
    live(
        "http.oidc.ca",
        ValueType::OptionalPath,
        "",
        "PEM file with the authorities that issued the provider's certificate. Not set: those that the system trusts.",
    ),
    key(
        "http.max_connections",
        count(1, 1_000_000),
        "10000",
        "How many connections this interface accepts at the same time. For a further one, the connection is closed \
         that has waited longest for a request or its body. If all are being answered, it waits.",
    ),
    key(
        "http.max_followers",
        count(1, 100_000),
        "256",
        "How many clients may follow the stream of events at the same time. Further ones get the status 503.",
    ),
    key(
        "http.history",
        ms(60 * SECOND, DAY),
        "1h",
        "How far back the charts on the live page go with a value for every 5 s, which needs 64 bytes of memory. For \
         longer times, the node keeps a value for each minute of a day and for each 10 minutes of 30 days: 400 KiB in \
         `node.data_dir`, and as much memory.",
    ),
    key(
        "http.grafana_url",
        ValueType::OptionalUrl,
        "",
        "The URL of your Grafana, for example `https://grafana.example.org`, if it has the dashboards of \
         `helm/rollcall/files/dashboards`. The live page has a link to them beside its charts.",
    ),
    key(
        "device_http.bind",
        ValueType::OptionalBind,
        "",
        "The address and port of this interface: `POST /auth/devicename`, `POST /auth/register/device`, and firmware. \
         Not set: the interface is off.",
    ),
    key(
        "device_http.tls.cert",
        ValueType::OptionalPath,
        "",
        "PEM file: the certificate, followed by the certificates of its issuers.",
    ),
    key("device_http.tls.key", ValueType::OptionalPath, "", "PEM file: the private key of that certificate."),
    key(
        "device_http.tls.reload",
        ms(SECOND, DAY),
        "10s",
        "How often the node checks whether these files have changed. Changed files are used for new connections.",
    ),
    key(
        "device_http.plaintext",
        ValueType::Bool,
        "false",
        "Whether other machines may reach this interface without TLS. Use it where a load balancer talks TLS to the \
         devices.",
    ),
    key(
        "device_http.url",
        ValueType::OptionalUrl,
        "",
        "The URL at which devices reach this interface, for example `https://devices.example.org`. The URLs of \
         firmware begin with it. Not set: `device_http.bind`.",
    ),
    key(
        "device_http.mqtt",
        ValueType::OptionalAddress,
        "",
        "The address at which devices are told to connect by MQTT. The host may have 64 characters. Not set: this \
         node's listener with the dialect `alibaba`.",
    ),
    key(
        "device_http.max_connections",
        count(1, 1_000_000),
        "10000",
        "How many connections this interface accepts at the same time. For a further one, the connection is closed \
         that has waited longest for a request or its body. If all are being answered, it waits.",
    ),
];
