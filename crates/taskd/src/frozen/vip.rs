//! The component that manages virtual IPs.

pub use ::vip::{
    AnnouncePolicy, CleanFailure, Cleaning, Control, Documents, EDGES, EVENTS_MAX, Edge, Facts, GuardProgram,
    Handle, MERMAID, Metrics, Options, OrderError, Phase, PhaseId, Releasing, Report,
    ServiceProblem as Trouble, Serving, Stopped, ThinTiming, TimingError as TimingRefusal, View, Vip,
    check_timing, findings, page, troubles, valid_s, why,
};

pub mod announce {
    pub use ::vip::announce::{
        AnnouncePolicy, Announcements, Announcer, DryRun, Listening, Packets, Port, ProbePolicy,
        RecordedMessage as Said, Utterance,
    };

    pub mod packet {
        pub use ::vip::announce::packet::{
            Arp, BROADCAST, Claim, ClaimKind as Says, Message, Neighbour, Operation, announcements, claim,
            question, solicited_node,
        };
    }
}

pub mod checks {
    pub use ::vip::checks::{Checks, Fitnesses, Links, ServiceHealth as Fitness};
}

pub mod clean {
    pub use ::vip::clean::{Cleaned, Failure, Leftover, clean};
}

pub mod config {
    pub use ::vip::config::{
        ADDRESSES_MAX, CHECKS_MAX, Change, Check, Config, ConfigErrors, Findings, Hooks, Moved, Probe,
        Problem, SERVICES_MAX, Service, TEXT_BYTES_MAX, Verdict, Vip, check, diff, moved, parse, take,
    };
}

pub mod guard {
    pub use ::vip::guard::{ACK_WITHIN, Guard, GuardProgram, Handle, Status, Unguarded, main};
}

pub mod hooks {
    pub use ::vip::hooks::{Failure, HookRunner, Moment, QUEUE_MAX, WITHIN};
}

pub mod local_db {
    pub use ::vip::local_db::{Entry, FILE, LocalDb, OpenError, UNREADABLE, WriteError};
}

pub mod net {
    pub use ::vip::net::{
        ADDRESS_PROTO, Address, Backend, BackendKind, Foreign, Interface, Mac, NetError, NetEvent, Watch,
    };

    pub mod dry_run {
        pub use ::vip::net::dry_run::DryRun;
    }

    pub mod memory {
        pub use ::vip::net::memory::{Call, Memory, Operation};
    }

    pub mod netlink {
        pub use ::vip::net::netlink::{Netlink, permitted};
    }
}

pub mod placement {
    pub use ::vip::placement::{Input, NAMED_MAX, Obstacle, Placement, Standing, obstacle, place};
}

pub mod store {
    pub use ::vip::store::{
        Apply, ApplyError, AssignError, Assignment, Change, DOCUMENT_BYTES_MAX, DRAINED_MAX, Document,
        FOLLOWED_MAX, Followers, Found, GRACE_MAX, Garbage, HISTORY_MAX, Holder, OwnedConfig, ReadError,
        Release, Removal, Store, StoreError, TEXT_BYTES_MAX, TakeError, TakeRejection as Refusal,
        TakeRequest, Taken, Term,
    };
}
