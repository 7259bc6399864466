//! The unit of work: a check with its own log and result.

use crate::cargo::{Profile, Target};
use crate::context::Context;
use crate::error::Result;
use crate::install::Requirement;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// For every change. It asserts no speed, so it passes on a busy machine.
    #[default]
    Short,
    Long,
}

impl Form {
    pub fn pick<T>(self, short: T, long: T) -> T {
        match self {
            Self::Short => short,
            Self::Long => long,
        }
    }

    pub fn profile(self) -> Profile {
        self.pick(Profile::Dev, Profile::Release)
    }
}

/// How much of the machine a step uses. This decides which steps run at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// Mostly waits for timers.
    Light,
    /// Keeps about one core busy.
    Heavy,
    /// Needs all cores. Only builds and background steps, which have a lower priority, run at the same time.
    Full,
    /// Has no timeouts, so it runs at the lowest priority on whatever CPU time is left.
    Background,
}

type Action = Box<dyn Fn(&Context<'_>) -> Result + Sync>;

/// A check. It must not use fixed ports outside of its own network namespace, because short steps run concurrently.
pub struct Step {
    pub name: &'static str,
    pub load: Load,
    pub requirements: Vec<Requirement>,
    pub targets: Vec<Target>,
    pub action: Action,
}

impl Step {
    pub fn new(name: &'static str, load: Load, action: impl Fn(&Context<'_>) -> Result + Sync + 'static) -> Self {
        Self { name, load, requirements: Vec::new(), targets: Vec::new(), action: Box::new(action) }
    }

    /// Creates a step that runs a program of `tests/src/bin` against the broker.
    pub fn tool(
        name: &'static str,
        load: Load,
        tool: &'static str,
        profile: Profile,
        arguments: &[&'static str],
    ) -> Self {
        let arguments = arguments.to_vec();
        let step = Self::new(name, load, move |context| {
            context.run_main(context.command(context.binary(tool, profile)?).args(&arguments))
        });
        step.builds(&[Target::Broker(profile), Target::Tool(tool, profile)])
    }

    pub fn installs(mut self, requirements: &[Requirement]) -> Self {
        self.requirements.extend(requirements);
        self
    }

    pub fn builds(mut self, targets: &[Target]) -> Self {
        self.targets.extend(targets);
        self
    }
}
