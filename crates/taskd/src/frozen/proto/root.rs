// Frozen items of `taskd::proto`.

#[doc(hidden)]
pub use ::proto::{FRAME_BYTES_MAX};

#[doc(hidden)]
pub mod hello {
pub use ::proto::hello::{Hello, MAGIC, PROTOCOL, Service, Welcome};
}

#[doc(hidden)]
pub mod ids {
pub use ::proto::ids::{AttemptId, ClusterId, Epoch, FencingToken, Grant, Incarnation, InvalidId, NodeId, ScheduleId, TaskId};
}

#[doc(hidden)]
pub mod leader {
pub use ::proto::leader::{Heartbeat, HeartbeatReply, LeaderRpc, LeaderRpcClient, LeaderRpcRequest, LeaderRpcResponse, LeaderRpcStub, NotLeading, OutcomeReport, ServeLeaderRpc};
}

#[doc(hidden)]
pub mod level {
use ::proto::level::Feature;
pub use ::proto::level::{FIRST, FinishUpgrade, Levels, MemberLevel, UpgradeFinished, is_older, names, releases};

pub const ABILITIES: u32 = Feature::Capabilities.level();
pub const ABILITIES_ARE: &str = Feature::Capabilities.description();
pub const HOOKS: u32 = Feature::FailureHooks.level();
pub const HOOKS_ARE: &str = Feature::FailureHooks.description();
pub const WORKLOAD: u32 = Feature::Workload.level();
pub const WORKLOAD_ARE: &str = Feature::Workload.description();
}

#[doc(hidden)]
pub mod runner {
pub use ::proto::runner::{Capacity, Inventory, NODE_STOPPED, NodeFault, Outcome, OutputChunk, Presence, RunnerError as Refusal, RunnerRpc, RunnerRpcClient, RunnerRpcRequest, RunnerRpcResponse, RunnerRpcStub, ServeRunnerRpc, Start, StartBatch, StartReply};
}
