//! The component that runs attempts.

pub use ::runner::{
    BootFailure, Booting, Draining, EDGES, Edge, Exec, ExecPolicy, ExitPolicy, Handle, Hold, Holds,
    InvalidOptions, InvalidPayload as Unfit, LatestReports, LeaderLink, LinkError, MERMAID, Metrics, Noop,
    Options, Phase, PhaseId, PidNamespace, Process, Report, Reports, Retention, Right, Runner, Running, Said,
    Server, Services, ShimProgram, Sleep, Status, Stopped, Task, TaskService, Work, WorkError,
};

pub mod shim {
    pub use ::runner::shim::main;
}
