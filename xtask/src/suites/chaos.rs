//! Clusters under faults: simulated ones, and real processes.
//!
//! The simulation asserts the promised deadlines in virtual time. Real processes get more time, as docs/design/testing.md
//! lists. The short form also has fewer clients, because its nodes are not optimized.

use crate::cargo::BuildTarget;
use crate::context::RunAs;
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "chaos",
    about: "Simulated clusters (34 seeds), and short runs of faults against real nodes",
    about_long: "10,000 simulated clusters, and the runs of docs/design/chaos.md with their speed limits",
    steps,
};

/// How many seeds of most kinds the short form runs. These aim a fault at every step of a split.
const SHORT_SEEDS: &str = "34";
/// The same for procedures and delayed messages. A seed of procedures costs about twice as much as another one, and the
/// subtle procedures have scripts too.
const SHORT_PROCEDURE_SEEDS: &str = "8";

fn steps(form: SuiteForm) -> Vec<Step> {
    let mut steps = match form {
        SuiteForm::Short => short_runs(),
        SuiteForm::Long => long_runs(),
    };
    let reconnects: &[&str] = form.pick(&["--devices=1000", "--outage=2", "--max-reconnect-secs=600"], &[]);
    // Every claim must finish within `cluster.claim_timeout`, which other steps on the same cores can prevent.
    steps.push(Step::tool("reconnects", CpuLoad::Full, "reconnects", form.build_profile(), reconnects));
    steps.push(simulation(form));
    steps
}

fn short_runs() -> Vec<Step> {
    let step = |name, load, arguments| chaos_step(SuiteForm::Short, name, load, arguments);
    vec![
        // These two wait until a probe completes a round trip within seconds, which an overloaded machine prevents.
        step("run", CpuLoad::Full, "run --minutes=0.3 --slack=10 --disk=128 --load-divisor=3"),
        step(
            "durable",
            CpuLoad::Full,
            "run --profile=durable --minutes=0.3 --all-at-once=1 --subscribers=50 --rate=100",
        ),
        step("rolling", CpuLoad::Heavy, "rolling --connections=200 --max-reconnect-secs=120"),
        step("mass", CpuLoad::Light, "mass --connections=500 --max-connect-ms=60000"),
        step("sinks", CpuLoad::Light, "sinks --transitions=2000 --kills=1"),
        step("flood", CpuLoad::Heavy, "flood --light --seconds=4 --rate=500 --max-slowdown-ms=60000"),
    ]
}

fn long_runs() -> Vec<Step> {
    let step = |name, arguments| chaos_step(SuiteForm::Long, name, CpuLoad::Heavy, arguments);
    vec![
        step("run", "run --nodes=5 --minutes=10"),
        step("presence", "run --minutes=10 --max-stored-events=50000"),
        step("durable", "run --profile=durable --nodes=5 --minutes=10 --all-at-once=5"),
        step("power-cuts", "run --profile=durable --minutes=10 --all-at-once=5 --power-cuts"),
        step("failover", "failover"),
        step("rolling", "rolling"),
        step("mass", "mass"),
        step("access", "access"),
        step("sinks", "sinks"),
        step("flood", "flood"),
    ]
}

fn chaos_step(form: SuiteForm, name: &'static str, load: CpuLoad, arguments: &'static str) -> Step {
    let profile = form.build_profile();
    // Without root, `run` cannot mount its small disks, and would leave out the clients that fill them.
    let is_full_run = name == "run";
    let user = if is_full_run { RunAs::Root } else { RunAs::Current };
    let step = Step::new(name, load, move |context| {
        let mut chaos = context.command_as(user, context.binary("rollcall-chaos", profile)?);
        chaos.args(arguments.split(' ')).arg("--rollcall").arg(context.broker()?);
        if is_full_run {
            chaos.arg("--out").arg(context.output_path("logs/chaos.svg"));
        }
        context.run_main(&mut chaos)
    });
    step.builds(&[BuildTarget::Broker(profile), BuildTarget::Chaos(profile)])
}

fn simulation(form: SuiteForm) -> Step {
    let step = Step::new("simulation", CpuLoad::Full, move |context| {
        let mut test = match form {
            SuiteForm::Short => context.test_program(RunAs::Current, "simulation", &[])?,
            SuiteForm::Long => {
                let mut cargo = context.cargo();
                cargo.args(["test", "--profile=bench", "-p=rollcall-chaos", "--test=simulation", "--", "every_seed"]);
                cargo
            }
        };
        if std::env::var_os("ROLLCALL_SEEDS").is_none() {
            test.env("ROLLCALL_SEEDS", form.pick(SHORT_SEEDS, "10000"));
            if form == SuiteForm::Short {
                test.env("ROLLCALL_MAX_PROCEDURE_SEEDS", SHORT_PROCEDURE_SEEDS);
            }
        }
        context.run_main(test.arg("--nocapture"))
    });
    step.builds(form.pick(&[BuildTarget::Test("simulation")], &[]))
}
