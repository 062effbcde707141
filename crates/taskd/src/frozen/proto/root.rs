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
pub use ::proto::level::{ABILITIES, ABILITIES_ARE, FIRST, FinishUpgrade, HOOKS, HOOKS_ARE, Levels, MemberLevel, UpgradeFinished, WORKLOAD, WORKLOAD_ARE, is_older, names, releases};
}

#[doc(hidden)]
pub mod runner {
pub use ::proto::runner::{Capacity, Inventory, NODE_STOPPED, NodeFault, Outcome, OutputChunk, Presence, Refusal, RunnerRpc, RunnerRpcClient, RunnerRpcRequest, RunnerRpcResponse, RunnerRpcStub, ServeRunnerRpc, Start, StartBatch, StartReply};
}
