//! The command line: parses arguments, calls the [`client`], prints, and returns the exit code.
//!
//! Results go to stdout; hints, progress and errors go to stderr.

mod applied;
mod archive;
mod args;
mod audit;
mod backfill;
mod batch;
mod bulk;
mod cert;
mod certificate_dates;
mod cluster;
mod config;
mod coordination;
mod db;
mod dev_node;
mod doctor;
mod documents;
mod events;
mod exit;
mod failure;
mod follow;
#[cfg(test)]
mod format_tests;
mod help;
mod hint;
#[cfg(test)]
mod hint_tests;
mod import;
mod incident;
mod job;
mod keeper;
mod kept_steps;
mod list;
mod machines;
mod maintenance;
mod memory;
mod node;
mod node_file;
mod notify;
mod outage;
mod outdated;
mod output;
mod own_unit;
mod prefix;
#[cfg(test)]
mod reference;
mod reload;
mod rollback;
mod run;
mod schedule;
mod serve;
mod service_manager;
mod signals;
mod snapshot;
mod store;
mod submit;
mod task;
mod terminal;
mod timeline;
mod token;
mod trends;
mod value;
mod vip;
mod wait;
mod welcome;
mod worker;
mod workflow;

use ::client::{Addresses, Client};
use clap::FromArgMatches as _;
use view::Field;

use self::args::{
    CertCommand, Cli, ClusterCommand, Command, Common, ConfigCommand, CoordinationCommand, NodeCommand,
    QuotaCommand, ScheduleCommand, TaskCommand, TokenCommand, VipCommand, WorkerCommand,
};
#[cfg(feature = "fuzzing")]
pub use self::batch::fuzz::check as check_batch;
pub use self::exit::Exit;
use self::failure::Failure;
use self::output::Output;
pub use self::reload::reload_node;

/// Parses the process's arguments, runs the command, and returns the exit code. A daemon calls
/// `release_memory` periodically, which should make the allocator return its unused pages.
pub fn main(release_memory: fn()) -> Exit {
    let cli = match help::command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => {
            // Help and version are results. A closed stdout must not cause a panic.
            let is_help = !error.use_stderr();
            let typed: Vec<_> = std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into()).collect();
            match hint::instead(&error, &typed) {
                Some(instead) => output::eprint_line(&format!("{}\n\n  tip: {instead}", hint::what(&error))),
                None => drop(error.print()),
            }
            return if is_help { Exit::Ok } else { Exit::Usage };
        }
    };
    let done = match cli.command {
        Command::Serve(args) => serve::main(&args, release_memory),
        Command::Keeper(args) => keeper::main(&args, release_memory),
        Command::Db(args) => db::main(&args),
        Command::Snapshot(args) => snapshot::main(&args),
        Command::Completions(args) => documents::completions(&args),
        Command::Man(args) => documents::man(&args),
        Command::Task(args) => on_client(&args.common, async |client, output| match &args.command {
            TaskCommand::Submit(args) => submit::run(client, output, args).await,
            TaskCommand::List(args) => list::run(client, output, args).await,
            TaskCommand::Show(args) => task::show(client, output, args).await,
            TaskCommand::Why(args) => task::why(client, output, args).await,
            TaskCommand::Logs(args) => follow::logs(client, output, args).await,
            TaskCommand::Payload(args) => value::write(client, output, args, Field::Payload).await,
            TaskCommand::Result(args) => value::write(client, output, args, Field::Result).await,
            TaskCommand::Cancel(args) => task::cancel(client, output, args).await,
            TaskCommand::Wait(args) => wait::run(client, output, args).await,
            TaskCommand::Retry(args) => task::retry(client, output, args).await,
            TaskCommand::RunNow(args) => incident::run_now(client, output, &args.id).await,
            TaskCommand::Ack(args) => task::acknowledge(client, output, args).await,
            TaskCommand::Signal(args) => task::signal(client, output, args).await,
            TaskCommand::Send(args) => workflow::send(client, output, args).await,
            TaskCommand::Wake(args) => workflow::wake(client, output, args).await,
        }),
        Command::Job(args) => {
            on_client(&args.common, async |client, output| job::main(client, output, &args.command).await)
        }
        Command::Trends(args) => {
            on_client(&args.common, async |client, output| trends::run(client, output, &args).await)
        }
        Command::Archive(args) => {
            on_client(&args.common, async |client, output| archive::run(client, output, &args.command).await)
        }
        Command::Events(args) => {
            on_client(&args.common, async |client, output| events::run(client, output, &args).await)
        }
        Command::Schedule(args) => on_client(&args.common, async |client, output| match &args.command {
            ScheduleCommand::Add(args) => schedule::add(client, output, args).await,
            ScheduleCommand::List => schedule::list(client, output).await,
            ScheduleCommand::Show(args) => schedule::show(client, output, &args.name).await,
            ScheduleCommand::Upcoming(args) => schedule::upcoming(client, output, args).await,
            ScheduleCommand::Logs(args) => schedule::logs(client, output, args).await,
            ScheduleCommand::Pause(args) => schedule::order(client, output, args.pause()).await,
            ScheduleCommand::Resume(args) => schedule::order(client, output, args.resume()).await,
            ScheduleCommand::Remove(args) => schedule::order(client, output, args.remove()).await,
            ScheduleCommand::Trigger(args) => {
                schedule::trigger(client, output, &args.name, args.again.as_deref()).await
            }
            ScheduleCommand::Backfill(args) => backfill::main(client, output, args).await,
        }),
        Command::Cluster(args) => on_client(&args.common, async |client, output| match &args.command {
            ClusterCommand::Status(status) => cluster::status(client, &args.common, status).await,
            ClusterCommand::Handover(args) => cluster::handover(client, output, args).await,
            ClusterCommand::Priority(args) => cluster::priority(client, output, args).await,
            ClusterCommand::FinishUpgrade(args) => cluster::finish_upgrade(client, output, args).await,
            ClusterCommand::AcceptRollback(args) => rollback::accept(client, output, args).await,
            ClusterCommand::Pause(args) => node::pause(client, output, args.reason.as_ref()).await,
            ClusterCommand::Resume => node::resume(client, output).await,
            ClusterCommand::Machine(command) => machines::run(output, command).await,
        }),
        Command::Doctor(args) => doctor::main(&args),
        Command::Node(args) => on_client(&args.common, async |client, output| match &args.command {
            NodeCommand::List => node::list(client, output).await,
            NodeCommand::Show(args) => node::show(client, output, &args.node).await,
            NodeCommand::Drain(args) => node::drain(client, output, args).await,
            NodeCommand::Undrain(args) => node::undrain(client, output, &args.node).await,
            NodeCommand::Forget(args) => node::remove(client, output, &args.node).await,
            NodeCommand::Release(args) => node::release(client, output, &args.nodes).await,
        }),
        Command::Maintenance(args) => on_client(&args.common, async |client, output| {
            maintenance::run(client, output, &args.command).await
        }),
        Command::Worker(args) => on_client(&args.common, async |client, output| match &args.command {
            WorkerCommand::List => worker::list(client, output).await,
            WorkerCommand::RemoveOutbox { name } => worker::remove_outbox(client, output, name).await,
        }),
        Command::Kind { common, command } => {
            on_client(&common, async |client, output| incident::kind(client, output, &command).await)
        }
        Command::Failure { common, command } => {
            on_client(&common, async |client, output| incident::failure(client, output, &command).await)
        }
        Command::Notify { common, command } => {
            on_client(&common, async |client, output| notify::run(client, output, &command).await)
        }
        Command::Import { command } => import::run(&command),
        Command::Quota(args) => on_client(&args.common, async |client, output| match &args.command {
            QuotaCommand::List => node::quotas(client, output).await,
            QuotaCommand::Set(args) => node::set_quota(client, output, args).await,
            QuotaCommand::Remove(args) => node::remove_quota(client, output, &args.kind).await,
        }),
        Command::Vip(args) => on_client(&args.common, async |client, output| match &args.command {
            VipCommand::List => vip::list(client, output).await,
            VipCommand::Show(service) => vip::show(client, output, &service.service).await,
            VipCommand::Why(service) => vip::why(client, output, &service.service).await,
            VipCommand::Move(args) => vip::order(client, output, args.order()).await,
            VipCommand::Release(service) => vip::order(client, output, service.release()).await,
            VipCommand::Drain(args) => vip::order(client, output, args.order()).await,
            VipCommand::Undrain(args) => vip::order(client, output, args.order()).await,
        }),
        Command::Audit(args) => {
            on_client(&args.common, async |client, output| audit::run(client, output, &args).await)
        }
        Command::Coordination(args) => match &args.command {
            CoordinationCommand::Setup(setup) => {
                on_runtime(async || coordination::setup(args.common.output.into(), setup).await)
            }
            CoordinationCommand::Certificates => on_runtime(async || {
                setup::cluster::refresh_certificates().await?;
                Ok(Exit::Ok)
            }),
        },
        Command::Cert(args) => {
            let output = args.common.output.into();
            match &args.command {
                CertCommand::Ca(ca) => cert::ca(output, ca),
                CertCommand::Node(nodes) => cert::nodes(output, nodes),
                CertCommand::Client(client) => cert::client(output, client),
                CertCommand::Show(show) => cert::show(output, show),
            }
        }
        Command::Token(args) => match &args.command {
            TokenCommand::New(new) => match &new.connection_file {
                Some(path) => on_client(&args.common, async |client, output| {
                    token::new_with_file(client, output, new, path).await
                }),
                None => token::new(args.common.output.into(), new),
            },
            TokenCommand::Install(install) => {
                on_client(&args.common, async |client, output| token::install(client, output, install).await)
            }
            TokenCommand::List => on_client(&args.common, token::list),
        },
        Command::Config(args) => match &args.command {
            // `check` needs no client.
            ConfigCommand::Check(check) => config::check(args.common.output.into(), check),
            ConfigCommand::Diff(diff) => {
                on_client(&args.common, async |client, output| config::diff(client, output, &diff.file).await)
            }
            ConfigCommand::Apply(apply) => {
                on_client(&args.common, async |client, output| config::apply(client, output, apply).await)
            }
            ConfigCommand::Export => on_client(&args.common, config::export),
            ConfigCommand::History(history) => {
                on_client(&args.common, async |client, output| match history.show {
                    Some(revision) => config::show(client, output, revision).await,
                    None => config::history(client, output).await,
                })
            }
        },
    };
    done.unwrap_or_else(|failure| failure.report())
}

/// Creates a client from the flags in `common`, and runs `action` with it on the calling thread.
fn on_client(
    common: &Common,
    action: impl AsyncFnOnce(&Client, Output) -> Result<Exit, Failure>,
) -> Result<Exit, Failure> {
    on_runtime(async || {
        let client = new_client(common).await?;
        let done = match action(&client, common.output.into()).await {
            Err(failure) => Err(Box::pin(archive::explain_missing(&client, failure)).await),
            done => done,
        };
        client.close().await;
        done
    })
}

/// Creates a client for the addresses of `--addr`, or else for the current address of the local node.
async fn new_client(common: &Common) -> Result<Client, Failure> {
    let addresses = match &common.addr {
        Some(addresses) => addresses.clone(),
        None => Addresses::of_this_machine().await,
    };
    Ok(client::certificate::client(addresses)?)
}

/// Runs `action` on the calling thread.
fn on_runtime<T>(action: impl AsyncFnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    let runtime = store::runtime()?;
    // Without the box, the runtime's loop would be compiled for each command.
    let done = runtime.block_on(futures::FutureExt::boxed_local(action()));
    // A pending name lookup or read must not delay the exit.
    runtime.shutdown_background();
    done
}
