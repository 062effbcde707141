//! Selection among several servers. Proxies to one keeper act as the members of an ensemble.

use std::time::Duration;

use clock::BootClock;
use coord::{ClientRuntime, Link, Options, Session};
use harness::{Keeper, Proxy};

use crate::common::{SOON, ephemeral, reached, skeleton};

async fn members(keeper: &Keeper) -> Vec<Proxy> {
    futures::future::join_all((0..5).map(|_| Proxy::start(keeper.hosts()))).await
}

fn options(members: &[Proxy]) -> Options {
    let hosts: Vec<_> = members.iter().map(Proxy::hosts).collect();
    Options { session_timeout: SOON, call_deadline: SOON, ..crate::common::options(hosts.join(",")) }
}

async fn reconnect(link: &Link, members: &[Proxy]) {
    let before = link.state().borrow().connection();
    members.iter().for_each(Proxy::cut);
    reached(link, "reconnected", |state| state.connection() > before).await;
}

#[tokio::test]
async fn dead_servers_cost_no_connection_timeout() {
    const CONNECTION_TIMEOUT: Duration = Duration::from_secs(4);
    let keeper = Keeper::start().await;
    let members = members(&keeper).await;
    members[1..].iter().for_each(Proxy::blackhole);
    let runtime = ClientRuntime::start().unwrap();
    let session = Session::connect(&options(&members), runtime.clone(), BootClock::shared()).await.unwrap();
    let link = session.link();
    skeleton(&link).await;
    link.write(ephemeral("/test/own"), SOON).await.unwrap();
    for _ in 0..5 {
        tokio::time::timeout(CONNECTION_TIMEOUT, reconnect(&link, &members)).await.unwrap();
    }
    assert_eq!(link.own_ephemerals("/test").await.unwrap().len(), 1);
    session.close(SOON).await.unwrap();
    assert!(runtime.shutdown(SOON).await, "the relay stops with its session");
}

#[tokio::test]
async fn local_server_is_recognized_behind_a_tunnel() {
    const ROUNDS: usize = 6;
    let keeper = Keeper::start().await;
    for local in ["127.0.0.1:2281", "localhost:2281"] {
        let members = members(&keeper).await;
        // These addresses receive no packets. Without a zone, they are local on no machine.
        let mut routes: Vec<_> =
            (1..).zip(&members).map(|(n, member)| (member.hosts(), format!("[fe80::{n}]:2281"))).collect();
        routes[3].1 = local.to_owned();
        let runtime = ClientRuntime::start().unwrap();
        runtime.set_routes(&routes);
        let session = Session::connect(&options(&members), runtime, BootClock::shared()).await.unwrap();
        // On a busy machine, another server may respond sooner, but the local one is always contacted.
        for _ in 0..ROUNDS {
            let before = members[3].traffic().accepted;
            reconnect(&session.link(), &members).await;
            assert!(members[3].traffic().accepted > before, "{local}");
        }
        session.close(SOON).await.unwrap();
    }
}
