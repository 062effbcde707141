//! The options of one task: their validation, and their conversion to and from [`TaskSpec`].

use std::collections::BTreeMap;

use proto::job::PARAMS_MAX;
use proto::task::{
    Condition, ExecPayload, InvalidKeys, InvalidRunOptions, InvalidSpec, TaskSpec, check_keys,
    check_run_options, secret,
};

use crate::options::{COMMAND, KIND, PAYLOAD, params, params_payload};
use crate::{EXEC, Scope, TaskOption};

/// The options of one task, as read from any input format.
#[derive(Debug)]
pub struct Document {
    pub(crate) spec: TaskSpec,
    pub(crate) command: ExecPayload,
    pub(crate) after: Vec<(String, Condition)>,
    /// The values of `param`, which become the payload.
    params: BTreeMap<String, String>,
    /// Options that occur in the input, each with its spelling there.
    given: Vec<(&'static TaskOption, String)>,
}

/// Reason for rejecting a [`Document`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// One option is given under two names.
    #[error("`{0}` and `{1}` set the same option: remove one of them")]
    TwoSpellings(String, String),
    /// A task of kind `exec` has no command.
    #[error("missing command: set \"command\": [\"uname\", \"-a\"], or a \"kind\" and its \"payload\"")]
    NoCommand,
    /// The command is an empty list.
    #[error("the command is empty: specify a program")]
    EmptyCommand,
    /// A task of kind `exec` has a payload.
    #[error("a task of kind exec requires a command, not a payload")]
    PayloadForExec,
    /// A task of another kind has an option that applies only to commands.
    #[error("`{spelling}` applies only to kind exec: use a payload for kind {kind:?}")]
    NeedsExec {
        /// The option as it is written in the input.
        spelling: String,
        /// The task's kind.
        kind: String,
    },
    /// The user is blank, which usually comes from an unset shell variable.
    #[error(
        "the user is empty: check for an unset shell variable, or omit the option to use the node's \
         default user"
    )]
    EmptyUser,
    /// The idempotency key is empty.
    #[error("{}", TaskSpec::EMPTY_KEY)]
    EmptyKey,
    /// A secret has an invalid variable or file.
    #[error("{0}")]
    Secret(String),
    /// A worker task has a command, or no kind.
    #[error("workers do not run commands: a worker task requires a kind other than exec")]
    WorkerCommand,
    /// A rate, fairness key, unique key or debounce delay is invalid.
    #[error(transparent)]
    Keys(InvalidKeys),
    /// A task that runs a job has a kind, a payload or a command option. Contains that option as it is written in the input.
    #[error("cannot use `{0}` when running a job: set this in the job's steps")]
    NotForJob(String),
    /// A task has parameters but no job.
    #[error("parameters require a job: specify the job to run")]
    NoJob,
    /// An option for jobs, fan-out or timing is out of range, or conflicts with another option.
    #[error(transparent)]
    Run(InvalidRunOptions),
    /// The payload of a worker task exceeds the limit of a large value.
    #[error("invalid payload: {0}")]
    LargeValue(String),
    /// The task exceeds a limit of the cluster.
    #[error(transparent)]
    Limit(#[from] InvalidSpec),
}

/// Reason for rejecting the value of an option. Each option's syntax has its own messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValue(String);

impl Default for Document {
    fn default() -> Self {
        Self::with_values(TaskSpec::new(EXEC, Vec::new()), ExecPayload::default())
    }
}

impl Document {
    /// Creates a document with the values of `spec` and `command`. No option counts as given yet.
    pub const fn with_values(spec: TaskSpec, command: ExecPayload) -> Self {
        Self { spec, command, after: Vec::new(), params: BTreeMap::new(), given: Vec::new() }
    }

    /// Returns the values of every option of `spec` that differs from its default, as text with keys.
    pub fn export(spec: &TaskSpec) -> Vec<(&'static TaskOption, Vec<(String, String)>)> {
        let mut document = Self::with_values(spec.clone(), ExecPayload::default());
        if let (EXEC, Ok(command)) = (spec.kind.as_str(), serde_json::from_slice(&spec.payload)) {
            (document.command, document.spec.payload) = (command, Vec::new());
        }
        let defaults = Self::default();
        // `job` and `param` represent the kind and the payload of a run.
        let implied: &[&str] = if params(spec).is_some() { &[KIND.name, PAYLOAD.name] } else { &[] };
        let options = crate::options().filter(|option| !implied.contains(&option.name));
        let values = options.map(|option| (option, (option.get)(&document)));
        values.filter(|(option, values)| *values != (option.get)(&defaults)).collect()
    }

    /// Records that the input has `option` under the name `spelling`, whether or not its value is valid.
    ///
    /// # Errors
    /// The option was given before.
    pub fn give(&mut self, option: &'static TaskOption, spelling: &str) -> Result<(), Invalid> {
        if let Some(first) = self.spelling(option) {
            return Err(Invalid::TwoSpellings(first.to_owned(), spelling.to_owned()));
        }
        self.given.push((option, spelling.to_owned()));
        Ok(())
    }

    /// Returns the name under which `option` was given.
    pub fn spelling(&self, option: &TaskOption) -> Option<&str> {
        self.given.iter().find(|(given, _)| given.name == option.name).map(|(_, spelling)| spelling.as_str())
    }

    /// Returns true if an option that applies only to commands was given.
    pub fn has_command_options(&self) -> bool {
        self.command_options().next().is_some()
    }

    /// Parses and stores one value. `key` is empty unless the option has keys.
    ///
    /// # Errors
    /// The text is not a value of the option's form.
    pub fn set(&mut self, option: &TaskOption, key: &str, text: &str) -> Result<(), InvalidValue> {
        (option.set)(self, key, text).map_err(InvalidValue)
    }

    /// Stores the payload, which need not be text.
    pub fn set_payload(&mut self, payload: Vec<u8>) {
        self.spec.payload = payload;
    }

    pub(crate) fn set_param(&mut self, name: &str, value: &str) -> Result<(), String> {
        if self.params.len() >= PARAMS_MAX && !self.params.contains_key(name) {
            return Err(format!("too many parameters (maximum {PARAMS_MAX})"));
        }
        self.params.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    /// Removes and returns the dependencies. They are not part of the converted task, because the caller has to resolve their names.
    pub fn take_after(&mut self) -> Vec<(String, Condition)> {
        std::mem::take(&mut self.after)
    }

    /// Returns all problems with the combination of options. The cluster's limits are checked after the conversion.
    pub fn problems(&self) -> Vec<Invalid> {
        let mut problems = Vec::new();
        let is_given = |name| self.given.iter().any(|(option, _)| option.name == name);
        if is_given("job") {
            let others = [self.spelling(&KIND), self.spelling(&PAYLOAD)].into_iter().flatten();
            problems.extend(
                others.chain(self.command_options()).map(|other| Invalid::NotForJob(other.to_owned())),
            );
        } else if is_given("param") {
            problems.push(Invalid::NoJob);
        } else if self.spec.kind == EXEC && self.spec.rules().worker {
            problems.push(Invalid::WorkerCommand);
        } else if self.spec.kind == EXEC {
            problems.extend(self.spelling(&PAYLOAD).map(|_| Invalid::PayloadForExec));
            match self.spelling(&COMMAND) {
                None => problems.push(Invalid::NoCommand),
                Some(_) if self.command.argv.is_empty() => problems.push(Invalid::EmptyCommand),
                Some(_) => {}
            }
            if self.command.user.as_ref().is_some_and(|user| user.trim().is_empty()) {
                problems.push(Invalid::EmptyUser);
            }
            problems.extend(secret::check(&self.command).err().map(Invalid::Secret));
        } else {
            problems.extend(self.command_options().map(|spelling| Invalid::NeedsExec {
                spelling: spelling.to_owned(),
                kind: text::excerpt(&self.spec.kind, KIND_BYTES_SHOWN),
            }));
        }
        if self.spec.idempotency_key.as_deref() == Some("") {
            problems.push(Invalid::EmptyKey);
        }
        problems.extend(check_keys(self.spec.rules()).err().map(Invalid::Keys));
        problems
    }

    /// Checks the options and the cluster's limits, and returns the task.
    ///
    /// # Errors
    /// Returns the first problem.
    pub fn validate(self) -> Result<TaskSpec, Invalid> {
        if let Some(problem) = self.problems().into_iter().next() {
            return Err(problem);
        }
        let spec = self.into_spec();
        spec.check()?;
        check_run_options(&spec, false).map_err(Invalid::Run)?;
        Ok(spec)
    }

    /// Returns true if workers run the task, so that its payload can be a large value.
    pub fn is_for_workers(&self) -> bool {
        self.spec.rules().worker
    }

    /// Like [`validate`](Self::validate), for a client that uploads a worker task's payload if it is large.
    ///
    /// # Errors
    /// Returns the first problem.
    pub fn validate_for_upload(mut self) -> Result<TaskSpec, Invalid> {
        if !self.is_for_workers() || self.spec.payload.len() <= proto::PAYLOAD_BYTES_MAX {
            return self.validate();
        }
        let payload = std::mem::take(&mut self.spec.payload);
        proto::value::check_size(payload.len() as u64).map_err(|error| Invalid::LargeValue(error.message))?;
        Ok(TaskSpec { payload, ..self.validate()? })
    }

    /// Converts the document without checking it.
    pub fn into_spec(mut self) -> TaskSpec {
        if self.spelling(&COMMAND).is_some() {
            self.spec.payload = Self::command_payload(&self.command);
        } else if !self.params.is_empty() {
            self.spec.payload = params_payload(&self.params);
        }
        self.spec
    }

    /// Encodes a command as the payload of kind `exec`.
    pub fn command_payload(command: &ExecPayload) -> Vec<u8> {
        // Fails only for maps whose keys are not strings.
        serde_json::to_vec(command).unwrap_or_default()
    }

    fn command_options(&self) -> impl Iterator<Item = &str> {
        let given = self.given.iter().filter(|(option, _)| option.scope == Scope::Command);
        given.map(|(_, spelling)| spelling.as_str())
    }
}

/// Upper bound on a kind in messages, in bytes. The error for each command option repeats the kind, whose length is not checked
/// yet.
const KIND_BYTES_SHOWN: usize = 128;
