//! Divides the SDKs' test files into suites.

use std::fs;
use std::path::Path;

use anyhow::Result;
use tooling::sdk;

use self::Project::{Python, TypeScript, Workers};
use crate::test::tier::Tier::{self, Rest, Short};

/// Stands for the test files of a project that no suite names, so that a new file is never omitted.
const OTHERS: &str = "OTHERS";

/// The suites. The light ones start first, and each group in this order, so that no slow suite runs last.
#[rustfmt::skip]
pub(super) const SUITES: &[Suite] = &[
    light(Rest, Python, "Python SDK and examples", ". ../../examples OTHERS"),
    suite(Rest, Workers, "SDK conformance", "test_conformance.py"),
    light(Rest, TypeScript, "TypeScript SDK", OTHERS),
    light(Rest, Workers, "outbox in Python", "test_outbox.py -k not(typescript)"),
    suite(Rest, Workers, "workers under faults, and other tests", OTHERS),
    light(Rest, Workers, "examples of the README and of cleanups", "test_readme.py test_cleanup_examples.py"),
    light(Rest, Workers, "recipes of the manual", "test_recipes.py"),
    light(Rest, Workers, "example service in Rust", "test_axum_service.py"),
    light(Rest, Workers, "released SDKs", "test_released.py"),
    light(Rest, Workers, "outbox in TypeScript", "test_outbox.py -k typescript"),
    light(Rest, Workers, "Celery applications", "test_celery.py"),
    light(Rest, Workers, "relays and database libraries of the outbox",
        "test_outbox_relay.py test_outbox_python.py test_outbox_libraries.py"),
    light(Rest, Workers, "platforms and Celery packages", "test_python_platforms.py test_celery_packages.py"),
    light(Rest, Python, "Python wheels and quick start", "-m slow tests/test_quick_start.py"),
    suite(Rest, Workers, "outbox under faults, and compared with direct submission",
        "test_outbox_faults.py test_outbox_differential.py"),
    light(Rest, Workers, "workflows", "test_workflows.py"),
    suite(Rest, Workers, "workflows under faults, and with snapshots, the archive and hooks",
        "test_workflow_faults.py test_workflow_carts.py test_workflow_operations.py"),
    suite(Rest, Workers, "agent frameworks under faults", "test_agents.py"),
    light(Rest, Workers, "messages, children, repairs and examples of workflows",
        "test_workflow_messages.py test_workflow_children.py test_workflow_repairs.py \
         test_workflow_examples.py test_workflow_properties.py test_workflow_traffic.py \
         test_workflow_deployments.py"),
    light(Rest, Workers, "large values",
        "test_values.py test_values_without_storage.py test_values_released.py test_values_celery.py \
         test_values_django.py"),
    suite(Rest, Workers, "live output", "test_output.py test_output_faults.py"),
    light(Rest, TypeScript, "npm package and quick start", "build/quick-start.js"),
    light(Short, Python, "core of the Python SDK",
        "tests/test_definitions.py tests/test_json.py tests/test_replay.py tests/test_tasks.py \
         tests/test_values.py"),
    light(Short, TypeScript, "core of the TypeScript SDK",
        "build/cluster.test.js build/decisions.test.js build/encoding.test.js build/workflows.test.js"),
];

/// A directory with its own test runner and settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Project {
    Python,
    TypeScript,
    Workers,
}

impl Project {
    pub(super) fn name(self) -> &'static str {
        match self {
            Python => "Python SDK",
            TypeScript => "TypeScript SDK",
            Workers => "Worker suites",
        }
    }

    pub(super) fn dir(self) -> &'static str {
        match self {
            Python => sdk::PYTHON,
            TypeScript => sdk::TYPESCRIPT,
            Workers => "tests/workers",
        }
    }

    /// Returns the arguments that replace [`OTHERS`].
    fn others(self, root: &Path) -> Result<Vec<String>> {
        let suites = SUITES.iter().filter(|suite| suite.project == self);
        let named: Vec<_> = suites.flat_map(|suite| suite.args.split(' ')).collect();
        if self != TypeScript {
            let files = named.iter().filter(|arg| arg.ends_with(".py"));
            return Ok(files.map(|file| format!("--ignore={file}")).collect());
        }
        // `build` may still contain the output of a deleted source file.
        let mut files = Vec::new();
        for entry in fs::read_dir(root.join(self.dir()).join("test"))? {
            if let Some(stem) = entry?.file_name().to_string_lossy().strip_suffix(".test.ts") {
                files.push(format!("build/{stem}.test.js"));
            }
        }
        files.retain(|file| !named.contains(&file.as_str()));
        files.sort();
        Ok(files)
    }
}

/// One invocation of a test runner.
#[derive(Debug)]
pub(super) struct Suite {
    pub(super) tier: Tier,
    pub(super) project: Project,
    pub(super) name: &'static str,
    args: &'static str,
    /// True if the suite runs one small scenario at a time, and so can run beside tight deadlines.
    pub(super) is_light: bool,
}

const fn suite(tier: Tier, project: Project, name: &'static str, args: &'static str) -> Suite {
    Suite { tier, project, name, args, is_light: false }
}

const fn light(tier: Tier, project: Project, name: &'static str, args: &'static str) -> Suite {
    Suite { is_light: true, ..suite(tier, project, name, args) }
}

impl Suite {
    /// Returns the runner's arguments that select the tests. `root` is the workspace's directory.
    pub(super) fn arguments(&self, root: &Path) -> Result<Vec<String>> {
        let mut arguments = Vec::new();
        for arg in self.args.split(' ') {
            match arg {
                OTHERS => arguments.extend(self.project.others(root)?),
                _ => arguments.push(arg.to_owned()),
            }
        }
        Ok(arguments)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_suite_of_each_project_runs_the_files_that_no_other_names() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let has = |project: Project, arg: &str| {
            let suites: Vec<_> =
                SUITES.iter().filter(|it| it.project == project && it.args.contains(OTHERS)).collect();
            assert_eq!(suites.len(), 1, "{project:?}");
            suites[0].arguments(&root).unwrap().iter().any(|it| it == arg)
        };
        assert!(has(Python, "--ignore=tests/test_json.py"));
        assert!(has(Workers, "--ignore=test_celery.py"));
        assert!(!has(Workers, "--ignore=test_faults.py"));
        assert!(has(TypeScript, "build/processes.test.js"));
        assert!(!has(TypeScript, "build/encoding.test.js"));
    }
}
