//! Sinks, sources and bridges against Kafka, PostgreSQL and Mosquitto, and logins against databases.

mod kafka;

pub use self::kafka::KafkaBroker;
use crate::cargo::BuildTarget;
use crate::context::{RunAs, StepContext};
use crate::error::Result;
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "forwarding",
    about: "Kafka, PostgreSQL, bridges to other brokers, and database logins",
    about_long: "1,000,000 messages to Tansu (or KAFKA=HOST:PORT), and a PostgreSQL outage of 5 minutes",
    steps,
};

fn steps(form: SuiteForm) -> Vec<Step> {
    let mut steps = vec![Step::new("tests", CpuLoad::Heavy, all_tests)];
    if form == SuiteForm::Long {
        steps.push(Step::new("kafka", CpuLoad::Heavy, kafka_with_kills).installs(&KafkaBroker::requirements()));
        steps.push(Step::new("postgres", CpuLoad::Heavy, postgres_outage));
    }
    let packages = Requirement::Debian(&[
        "kcat",
        "mariadb-server",
        "mosquitto",
        "mosquitto-clients",
        "pgbouncer",
        "postgresql",
        "redis-server",
    ]);
    let targets = [BuildTarget::Broker(form.build_profile()), BuildTarget::Test("forwarding")];
    steps.into_iter().map(|step| step.installs(&[packages]).builds(&targets)).collect()
}

fn all_tests(context: &StepContext<'_>) -> Result {
    context.run_main(context.test_program(RunAs::Current, "forwarding", &[])?.arg("--test-threads=2"))
}

fn kafka_with_kills(context: &StepContext<'_>) -> Result {
    let kafka = KafkaBroker::start(context)?;
    let mut test = context.test_program(RunAs::Current, "forwarding", &["kafka::"])?;
    test.envs(kafka.environment()).envs([("MESSAGES", "1000000"), ("KILLS", "9"), ("KILL_SECONDS", "20")]);
    context.run_main(test.args(["--nocapture", "--test-threads=1"]))
}

fn postgres_outage(context: &StepContext<'_>) -> Result {
    let mut test = context.test_program(RunAs::Current, "forwarding", &["after_an_outage"])?;
    context.run_main(test.env("OUTAGE_SECONDS", "300").arg("--nocapture"))
}
