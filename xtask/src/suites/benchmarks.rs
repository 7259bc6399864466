//! Measurements, and the tests that assert a speed. They need an idle machine and use a release build.

use super::browser;
use super::forwarding::KafkaBroker;
use crate::cargo::{BuildProfile, BuildTarget};
use crate::context::{RunAs, StepContext};
use crate::error::Result;
use crate::install::{self, Requirement};
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "benchmarks",
    about: "The tests with deadlines, and one round of the load benchmark; needs an idle machine",
    about_long: "the comparison with other brokers and all other measurements; rewrites the tables of the manual",
    steps,
};

const BROKER: BuildTarget = BuildTarget::Broker(BuildProfile::Release);
/// The flags that make a benchmark write its results into the manual.
const WRITE_PERFORMANCE_FLAG: &str = "--write=docs/design/performance.md";
const WRITE_FEATURE_COSTS_FLAG: &str = "--write=docs/design/feature-costs.md";
/// Brokers from Debian: the name in the benchmark, and the package. FlashMQ takes part if `flashmq` is installed.
const DEBIAN_BROKERS: [(&str, &str); 3] =
    [("mosquitto", "mosquitto"), ("NATS", "nats-server"), ("RabbitMQ", "rabbitmq-server")];

fn steps(form: SuiteForm) -> Vec<Step> {
    let timing = Step::new("timing", CpuLoad::Full, timing).installs(browser::REQUIREMENTS);
    let mut steps = vec![timing.builds(&[BROKER, BuildTarget::Test("timing")])];
    if form == SuiteForm::Short {
        steps.push(Step::tool(
            "brokers",
            CpuLoad::Full,
            "bench",
            BuildProfile::Release,
            &["--only=Rollcall", "--rounds=1"],
        ));
        return steps;
    }

    let forwarding = Step::new("forwarding", CpuLoad::Full, forwarding_cost).installs(&KafkaBroker::requirements());
    let manual =
        Step::new("manual", CpuLoad::Full, write_performance_page).installs(&[Requirement::Debian(&["mosquitto"])]);
    steps.push(manual.builds(&[BROKER, BuildTarget::Tools(BuildProfile::Release)]));
    steps.push(
        Step::new("brokers", CpuLoad::Full, compare_brokers)
            .builds(&[BROKER, BuildTarget::Tools(BuildProfile::Release)]),
    );
    steps.push(forwarding.builds(&[BROKER, BuildTarget::Tools(BuildProfile::Release)]));
    for tool in ["backlog", "delayed", "growth", "hostile", "rule"] {
        steps.push(Step::tool(tool, CpuLoad::Full, tool, BuildProfile::Release, &[]));
    }
    for bench in ["codec", "history", "inbox", "reaper", "roster"] {
        steps.push(Step::new(bench, CpuLoad::Full, move |context| {
            context.run_main(context.cargo().args(["bench", "--locked", "--workspace", "--bench", bench, "--"]))
        }));
    }
    steps
}

fn timing(context: &StepContext<'_>) -> Result {
    context.run_main(context.test_program(RunAs::Current, "timing", &[])?.args(["--test-threads=1", "--nocapture"]))
}

/// Installs the other brokers that take part, and runs the same load against each.
fn compare_brokers(context: &StepContext<'_>) -> Result {
    let takes_part = |broker: &str| is_selected(broker, &context.options.step_arguments);
    let packages = DEBIAN_BROKERS.into_iter().filter(|(broker, _)| takes_part(broker)).map(|(_, package)| package);
    install::install_debian_packages(&context.workspace.root, context.log, &packages.collect::<Vec<_>>())?;
    context.run_main(&mut context.tool("bench", BuildProfile::Release)?)
}

fn write_performance_page(context: &StepContext<'_>) -> Result {
    context.run_main(context.tool("bench", BuildProfile::Release)?.arg(WRITE_PERFORMANCE_FLAG))
}

/// Returns whether the benchmark's `--only` option, a list of name prefixes, is absent or selects `broker`.
fn is_selected(broker: &str, arguments: &[String]) -> bool {
    let mut words = arguments.iter().flat_map(|argument| argument.splitn(2, '='));
    match words.find(|word| *word == "--only").and_then(|_| words.next()) {
        Some(prefixes) => prefixes.split(',').any(|prefix| broker.starts_with(prefix)),
        None => true,
    }
}

fn forwarding_cost(context: &StepContext<'_>) -> Result {
    let kafka = KafkaBroker::start(context)?;
    let mut tool = context.tool("forwarding", BuildProfile::Release)?;
    context.run_main(tool.envs(kafka.environment()).arg(WRITE_FEATURE_COSTS_FLAG))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selects_brokers_by_prefix() {
        assert!(is_selected("NATS", &["--rounds=1".into()]));
        assert!(is_selected("RabbitMQ", &["--only".into(), "Rollcall,Rabbit".into()]));
        assert!(!is_selected("NATS", &["--only=Rollcall,Rabbit".into()]));
    }
}
