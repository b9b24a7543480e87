//! The steps of a release check, and their selection.

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::vm::Scenario;

pub(super) struct Step {
    pub name: String,
    /// The arguments of `cargo xtask`.
    pub task: String,
    pub input: Input,
}

/// What a step tests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    Source,
    /// It takes `--binaries`.
    Binaries,
    /// It takes `--deb`.
    Package,
}

/// All steps, in the order in which they run.
pub(super) fn all() -> Vec<Step> {
    let step = |name: &str, task: &str, input| Step { name: name.into(), task: task.into(), input };
    let mut steps = vec![
        step("client-example", "client-example", Input::Source),
        step("simulation/store", "simulate-store", Input::Source),
        step("simulation/controllers", "simulate", Input::Source),
        step("extremes/components", "extremes", Input::Source),
        step("extremes/tenants", "tenants", Input::Source),
        step("whole-cluster", "whole-cluster", Input::Binaries),
        step("lifecycle", "lifecycle", Input::Binaries),
    ];
    // Each is named, because vm-test otherwise skips those whose package it is not given.
    let scenarios = Scenario::value_variants().iter().map(|scenario| scenario.name());
    steps.extend(
        scenarios.map(|name| step(&format!("vm/{name}"), &format!("vm-test {name}"), Input::Package)),
    );
    steps.extend(["tutorial", "ecosystem", "soak"].map(|name| step(name, name, Input::Binaries)));
    steps
}

/// The steps that `only` names, or all, without those that `skip` names. `vm` names every `vm/...`.
pub(super) fn select(only: &[String], skip: &[String]) -> Result<Vec<Step>> {
    let matches = |step: &Step, name: &str| step.name == name || step.name.split('/').next() == Some(name);
    let mut steps = all();
    for name in only.iter().chain(skip) {
        ensure!(steps.iter().any(|step| matches(step, name)), "there is no step {name:?}: --list shows them");
    }
    let is_in = |step: &Step, names: &[String]| names.iter().any(|name| matches(step, name));
    steps.retain(|step| (only.is_empty() || is_in(step, only)) && !is_in(step, skip));
    ensure!(!steps.is_empty(), "--skip leaves no step to run");
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn every_step_is_a_task_that_takes_its_input() {
        for step in all() {
            let flag = match step.input {
                Input::Source => "",
                Input::Binaries => "--binaries=a",
                Input::Package => "--deb=a",
            };
            crate::Task::try_parse_from(format!("xtask {} {flag}", step.task).split_whitespace()).unwrap();
        }
    }

    #[test]
    fn steps_are_selected_by_name_or_group() {
        let steps = select(&["soak".into(), "simulation".into()], &["simulation/store".into()]).unwrap();
        assert_eq!(Vec::from_iter(steps.iter().map(|step| &step.name)), ["simulation/controllers", "soak"]);
        assert!(select(&[], &["sim".into()]).is_err());
        assert!(select(&["vm/numa".into()], &["vm".into()]).is_err());
    }
}
