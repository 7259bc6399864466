//! The list of suites, and the selection of their steps.

mod alerts;
mod benchmarks;
mod browser;
mod budget;
mod chaos;
mod clients;
mod cluster;
mod costs;
mod docs;
mod forwarding;
mod fuzz;
mod helm;
mod interop;
mod lint;
mod mutants;
mod openapi;
mod packaging;
mod record;
mod recovery;
mod storage;
mod test;
mod upgrade;

use crate::cli::XtaskOptions;
use crate::error::UsageError;
use crate::step::{Step, Suite, SuiteForm};
use crate::tiers::CiScope;

/// Selects the steps that cover the changed files.
pub const CI_SELECTOR: &str = "ci";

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
    storage::SUITE,
    browser::SUITE,
    openapi::SUITE,
    forwarding::SUITE,
    interop::SUITE,
    packaging::SUITE,
    budget::SUITE,
    costs::SUITE,
    fuzz::SUITE,
    upgrade::SUITE,
    cluster::SUITE,
    test::SUITE,
    benchmarks::SUITE,
    mutants::SUITE,
    record::SUITE,
];
/// The suites that need an idle machine, take too long for `ci`, or change the repository.
const SUITES_OUTSIDE_CI: [&str; 3] = [benchmarks::SUITE.name, mutants::SUITE.name, record::SUITE.name];

/// A step that the command line has selected, with its full name.
pub struct SelectedStep {
    /// `suite/step`.
    pub name: String,
    pub is_outside_ci: bool,
    pub step: Step,
}

impl SelectedStep {
    /// Returns whether `selector` is the name of this step or of its suite.
    pub fn matches(&self, selector: &str) -> bool {
        self.name == selector || self.name.split_once('/').is_some_and(|(suite, _)| suite == selector)
    }

    fn is_in_scope(&self, scope: &CiScope) -> bool {
        match scope {
            CiScope::Everything => true,
            CiScope::Selected { selectors, .. } => selectors.iter().any(|selector| self.matches(selector)),
        }
    }
}

/// The result of [`select`].
#[derive(Default)]
pub struct StepSelection {
    /// In starting order.
    pub steps: Vec<SelectedStep>,
    /// The names of the steps that the scope leaves out.
    pub skipped: Vec<String>,
}

/// Returns the steps of all suites, in starting order.
pub fn all_steps(form: SuiteForm) -> Vec<SelectedStep> {
    let mut steps = Vec::new();
    for suite in SUITES {
        for step in (suite.steps)(form) {
            let name = format!("{}/{}", suite.name, step.name);
            steps.push(SelectedStep { name, is_outside_ci: SUITES_OUTSIDE_CI.contains(&suite.name), step });
        }
    }
    steps
}

/// Selects the steps that `options` names. The selector `ci` stands for those in `scope`.
pub fn select(options: &XtaskOptions, scope: &CiScope) -> Result<StepSelection, UsageError> {
    let steps = all_steps(options.form());
    let (ci, named): (Vec<_>, Vec<_>) = options.selectors.iter().partition(|selector| *selector == CI_SELECTOR);
    if let Some(unknown) = named.iter().find(|selector| !steps.iter().any(|step| step.matches(selector))) {
        return Err(UsageError::UnknownSelector((*unknown).clone()));
    }

    let mut selection = StepSelection::default();
    for candidate in steps {
        let is_named = named.iter().any(|selector| candidate.matches(selector));
        if !is_named && (ci.is_empty() || candidate.is_outside_ci) {
            continue;
        }
        if is_named || candidate.is_in_scope(scope) {
            selection.steps.push(candidate);
        } else {
            selection.skipped.push(candidate.name);
        }
    }
    if !options.step_arguments.is_empty() && selection.steps.len() > 1 {
        return Err(UsageError::AmbiguousArguments(selection.steps.into_iter().map(|step| step.name).collect()));
    }
    Ok(selection)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::Parser as _;

    use super::*;

    fn selected_names(line: &str) -> Result<Vec<String>, UsageError> {
        let options = XtaskOptions::parse_from(["xtask"].into_iter().chain(line.split_whitespace()));
        let scope = CiScope::Everything;
        Ok(select(&options, &scope)?.steps.into_iter().map(|step| step.name).collect())
    }

    #[test]
    fn ci_has_a_step_of_every_suite_except_benchmarks_mutants_and_record() {
        let steps = selected_names("ci").unwrap();
        for suite in SUITES {
            let is_selected = steps.iter().any(|step| step.starts_with(&format!("{}/", suite.name)));
            assert_eq!(is_selected, !["benchmarks", "mutants", "record"].contains(&suite.name), "{}", suite.name);
        }
    }

    #[test]
    fn steps_outside_the_scope_are_skipped_unless_they_are_named() {
        let options = XtaskOptions::parse_from(["xtask", "ci", "docs"]);
        let scope = CiScope::Selected { reason: String::new(), selectors: ["chaos/run".to_owned()].into() };
        let selection = select(&options, &scope).unwrap();
        assert_eq!(Vec::from_iter(selection.steps.iter().map(|step| &step.name)), ["docs/book", "chaos/run"]);
        let ci_steps = all_steps(SuiteForm::Short).into_iter().filter(|step| !step.is_outside_ci);
        assert_eq!(selection.skipped.len() + 2, ci_steps.count());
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
    fn nightly_workflow_has_a_job_for_every_suite() {
        let nightly = include_str!("../../.github/workflows/nightly.yml");
        for suite in SUITES {
            assert!(nightly.contains(&format!("- {} --long", suite.name)), "{}", suite.name);
        }
    }
}
