//! The list of suites, and the selection of their steps.

mod alerts;
mod benchmarks;
mod browser;
mod budget;
mod chaos;
mod clients;
mod docs;
mod forwarding;
mod fuzz;
mod helm;
mod interop;
mod lint;
mod openapi;
mod packaging;
mod recovery;
mod test;
mod upgrade;

use crate::cli::XtaskOptions;
use crate::error::UsageError;
use crate::step::{Step, SuiteForm};

/// A named group of steps that can be selected on the command line.
pub struct Suite {
    pub name: &'static str,
    pub about: &'static str,
    /// What the long form adds.
    pub about_long: &'static str,
    steps: fn(SuiteForm) -> Vec<Step>,
}

/// All suites, in the order in which their steps start once they are ready. Chaos comes early because two of its steps
/// need all cores, and the other suites are still compiling then.
pub const SUITES: &[Suite] = &[
    lint::SUITE,
    docs::SUITE,
    chaos::SUITE,
    alerts::SUITE,
    helm::SUITE,
    recovery::SUITE,
    clients::SUITE,
    browser::SUITE,
    openapi::SUITE,
    forwarding::SUITE,
    interop::SUITE,
    packaging::SUITE,
    budget::SUITE,
    fuzz::SUITE,
    upgrade::SUITE,
    test::SUITE,
    benchmarks::SUITE,
];

/// A step that the command line has selected, with its full name.
pub struct SelectedStep {
    /// `suite/step`.
    pub name: String,
    pub is_benchmark: bool,
    pub step: Step,
}

impl SelectedStep {
    fn matches(&self, selector: &str) -> bool {
        let is_in_suite = self.name.split_once('/').is_some_and(|(suite, _)| suite == selector);
        is_in_suite || self.name == selector || (selector == "ci" && !self.is_benchmark)
    }
}

/// Returns the steps that match the selectors in `options`, in starting order.
pub fn select(options: &XtaskOptions) -> Result<Vec<SelectedStep>, UsageError> {
    let mut steps = Vec::new();
    for suite in SUITES {
        for step in (suite.steps)(options.form) {
            let name = format!("{}/{}", suite.name, step.name);
            steps.push(SelectedStep { name, is_benchmark: suite.name == benchmarks::SUITE.name, step });
        }
    }
    if let Some(unknown) = options.selectors.iter().find(|selector| !steps.iter().any(|step| step.matches(selector))) {
        return Err(UsageError::UnknownSelector(unknown.clone()));
    }
    steps.retain(|step| options.selectors.iter().any(|selector| step.matches(selector)));
    if !options.step_arguments.is_empty() && steps.len() > 1 {
        return Err(UsageError::AmbiguousArguments(steps.into_iter().map(|step| step.name).collect()));
    }
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn selected_names(line: &str) -> Result<Vec<String>, UsageError> {
        let options = XtaskOptions::parse(line.split_whitespace().map(str::to_owned))?;
        Ok(select(&options)?.into_iter().map(|step| step.name).collect())
    }

    #[test]
    fn ci_has_a_step_of_every_suite_except_benchmarks() {
        let steps = selected_names("ci").unwrap();
        for suite in SUITES {
            let is_selected = steps.iter().any(|step| step.starts_with(&format!("{}/", suite.name)));
            assert_eq!(is_selected, suite.name != "benchmarks", "{}", suite.name);
        }
    }

    #[test]
    fn long_form_has_every_short_step_and_names_are_unique() {
        let long = selected_names("ci benchmarks --long").unwrap();
        assert_eq!(long.iter().collect::<BTreeSet<_>>().len(), long.len());
        for step in selected_names("ci benchmarks").unwrap() {
            assert!(long.contains(&step), "{step}");
        }
    }

    #[test]
    fn selector_without_a_match_is_an_error() {
        assert_eq!(selected_names("helm chaos/typo"), Err(UsageError::UnknownSelector("chaos/typo".into())));
    }

    #[test]
    fn arguments_need_a_single_step() {
        assert_eq!(selected_names("chaos/run -- --seed 7").unwrap(), ["chaos/run"]);
        assert!(matches!(selected_names("chaos -- --seed 7"), Err(UsageError::AmbiguousArguments(_))));
    }

    #[test]
    fn workflows_have_a_job_for_every_suite() {
        let pull_request = include_str!("../../../.github/workflows/ci.yml");
        let nightly = include_str!("../../../.github/workflows/nightly.yml");
        for suite in SUITES {
            let entry = format!("- {}\n", suite.name);
            assert_eq!(pull_request.contains(&entry), suite.name != "benchmarks", "{}", suite.name);
            assert!(nightly.contains(&entry), "{}", suite.name);
        }
    }
}
