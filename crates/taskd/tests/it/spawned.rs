//! Applications spawn these calls, so their futures must be `Send`. The documentation does not show that, so the listing of the
//! public API cannot check it, but the compiler can. Nothing here runs.

use std::collections::BTreeMap;

use taskd::client::{Client, Handle};
use taskd::net::{self, Listener, Peers};
use taskd::proto::api::ApiClient;
use taskd::proto::task::ResourceLimits;
use taskd::runner::Process;
use taskd::service::Context;
use taskd::{Builder, NodeHandle};

const _: fn() = every_call;

/// A task service must name every field of a `Process`, because it has no base value to update.
const _: fn(Vec<String>) -> Process = |argv| Process {
    argv,
    env: BTreeMap::new(),
    cwd: None,
    stdin: None,
    user: None,
    umask: None,
    resources: ResourceLimits::default(),
};

fn spawn(_: impl Future + Send) {}

fn any<T>() -> T {
    unreachable!("this only has to compile")
}

fn every_call() {
    spawn(Builder::start(any()));
    spawn(NodeHandle::join(any()));
    spawn(NodeHandle::ready(any()));
    spawn(NodeHandle::stop(any()));
    spawn(Client::cancel(any(), any()));
    spawn(Client::close(any()));
    spawn(Client::config(any(), any()));
    spawn(Client::config_apply(any(), any(), any()));
    spawn(Client::config_history(any()));
    spawn(Client::connect(any()));
    spawn(Client::handover(any(), any()));
    spawn(Client::list(any(), any()));
    spawn(Client::operate(any(), any()));
    spawn(Client::operations(any()));
    spawn(Client::output(any(), any(), any(), any(), any()));
    spawn(Client::put_schedule(any(), any()));
    spawn(Client::retry(any(), any()));
    spawn(Client::schedule(any(), any()));
    spawn(Client::schedule_order(any(), any()));
    spawn(Client::schedules(any()));
    spawn(Client::set_priority(any(), any(), any()));
    spawn(Client::show(any(), any()));
    spawn(Client::status(any()));
    spawn(Client::submit(any(), any()));
    spawn(Client::submit_all(any(), any(), any()));
    spawn(Client::submit_batch(any(), Vec::new()));
    spawn(Client::submit_spec(any(), any(), any()));
    spawn(Client::trigger_schedule(any(), any()));
    spawn(Client::vip_order(any(), any()));
    spawn(Client::vip_why(any(), any()));
    spawn(Client::vips(any()));
    spawn(Client::watch(any(), any(), any()));
    spawn(Client::why(any(), any()));
    spawn(Handle::cancel(any()));
    spawn(Handle::follow(any(), any(), |_| ()));
    spawn(Handle::output(any()));
    spawn(Handle::result::<u8>(any()));
    spawn(Handle::retry(any()));
    spawn(Handle::status(any()));
    spawn(Handle::wait(any()));
    spawn(Handle::wait_for(any(), any()));
    spawn(Handle::why(any()));
    spawn(Listener::accept(any()));
    spawn(Listener::bind(any(), any(), any(), any()));
    spawn(Peers::api(any(), any()));
    spawn(Peers::close(any()));
    spawn(Peers::leader(any(), any()));
    spawn(Peers::runner(any(), any()));
    spawn(net::connect::<ApiClient>(any(), any(), any(), any()));
    spawn(net::connect_api(any(), any(), any(), any()));
    spawn(net::connect_leader(any(), any(), any(), any()));
    spawn(net::connect_runner(any(), any(), any(), any()));
    spawn(Context::blocking(any(), || Ok(())));
    spawn(Context::cancelled(any()));
}
