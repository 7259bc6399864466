//! Sinks, sources and bridges against Kafka, PostgreSQL and Mosquitto.

mod kafka;

pub use self::kafka::Kafka;
use super::Suite;
use crate::cargo::Target;
use crate::context::{Context, User};
use crate::error::Result;
use crate::install::Requirement;
use crate::step::{Form, Load, Step};

pub const SUITE: Suite = Suite {
    name: "forwarding",
    about: "Kafka, PostgreSQL and bridges to other brokers",
    about_long: "1,000,000 messages to Tansu (or KAFKA=HOST:PORT), and a PostgreSQL outage of 5 minutes",
    steps,
};

fn steps(form: Form) -> Vec<Step> {
    let mut steps = vec![Step::new("tests", Load::Heavy, all_tests)];
    if form == Form::Long {
        steps.push(Step::new("kafka", Load::Heavy, kafka_with_kills).installs(&Kafka::requirements()));
        steps.push(Step::new("postgres", Load::Heavy, postgres_outage));
    }
    let packages = Requirement::Debian(&["kcat", "mosquitto", "postgresql"]);
    let targets = [Target::Broker(form.profile()), Target::Test("forwarding")];
    steps.into_iter().map(|step| step.installs(&[packages]).builds(&targets)).collect()
}

fn all_tests(context: &Context<'_>) -> Result {
    context.run_main(context.integration_test(User::Current, "forwarding", &[])?.arg("--test-threads=2"))
}

fn kafka_with_kills(context: &Context<'_>) -> Result {
    let kafka = Kafka::start(context)?;
    let mut test = context.integration_test(User::Current, "forwarding", &["kafka::"])?;
    test.envs(kafka.environment()).envs([("MESSAGES", "1000000"), ("KILLS", "9"), ("KILL_SECONDS", "20")]);
    context.run_main(test.args(["--nocapture", "--test-threads=1"]))
}

fn postgres_outage(context: &Context<'_>) -> Result {
    let mut test = context.integration_test(User::Current, "forwarding", &["after_an_outage"])?;
    context.run_main(test.env("OUTAGE_SECONDS", "300").arg("--nocapture"))
}
