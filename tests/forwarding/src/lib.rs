//! Kafka and PostgreSQL servers for tests. This is a package of its own, because it links librdkafka and OpenSSL.

mod kafka;
mod postgres;

pub use kafka::TestKafka;
pub use postgres::TestPostgres;
