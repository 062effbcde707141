//! Connections that are upgraded to RPC. Time is simulated.

use client::net::wire::{self, Wire};
use client::net::{Rpc as _, VERSION, codec};
use futures::StreamExt as _;
use proto::api::{ApiClient, Call, Via, call, channel};
use proto::hello::{Hello, MAGIC, PROTOCOL, Service, Welcome};
use tokio::time::{Instant, sleep};

use super::*;

const UPGRADE: &str = "GET /v1/rpc\nupgrade: taskd";

/// Requests an upgrade, and returns the connection with the beginning of the response.
async fn request(scene: &Scene, slot: Slot, token: &str) -> (DuplexStream, String) {
    let mut client = scene.connect(slot, 4_096);
    let request = format!(
        "GET /v1/rpc HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: taskd\r\n\
         Authorization: Bearer {token}\r\n\r\n"
    );
    client.write_all(request.as_bytes()).await.unwrap();
    let response = hear(&mut client, "\r\n\r\n").await;
    (client, response)
}

/// Upgrades a connection, and returns it if the node accepts its hello.
async fn introduce(scene: &Scene, slot: Slot, service: Service, node: Option<&str>) -> Option<Wire> {
    let (client, response) = request(scene, slot, "operator").await;
    assert!(response.starts_with("HTTP/1.1 101"), "{response}");
    let hello = Hello {
        magic: MAGIC.to_owned(),
        protocol: PROTOCOL,
        version: VERSION.to_owned(),
        service,
        cluster: None,
        node: node.map(|node| node.parse().unwrap()),
    };
    let mut wire = wire::from_stream(Box::new(client));
    wire::send(&mut wire, &hello).await.unwrap();
    let frame = wire::framed(&mut wire).next().await.unwrap().unwrap();
    matches!(codec::decode(&frame).unwrap(), Welcome::Accepted { .. }).then_some(wire)
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_requires_a_program_with_a_valid_bearer_token() {
    let scene = Scene::new();
    for (head, status) in [
        (UPGRADE.to_owned(), 401),
        (format!("{UPGRADE}\ncookie: taskd-token=operator"), 401),
        (format!("{UPGRADE}\nauthorization: Bearer bad"), 401),
        (format!("{UPGRADE}\nauthorization: Bearer denied"), 403),
        (format!("{UPGRADE}\nauthorization: Bearer operator\norigin: http://localhost"), 403),
        ("GET /v1/rpc\nupgrade: websocket\nauthorization: Bearer operator".to_owned(), 400),
        ("HEAD /v1/rpc\nupgrade: taskd\nauthorization: Bearer operator".to_owned(), 400),
    ] {
        assert_eq!(scene.ask(&head, "").await.0, status, "{head}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_connection_serves_only_applications() {
    let scene = Scene::new();
    for (service, node) in [(Service::Leader, None), (Service::Runner, None), (Service::Api, Some("n2"))] {
        assert!(introduce(&scene, Slot::default(), service, node).await.is_none(), "{service:?} {node:?}");
    }
    let overflow = Slot { is_overflow: true, ..Slot::default() };
    let (api, dispatch) = ApiClient::start(introduce(&scene, overflow, Service::Api, None).await.unwrap());
    scene.connections.spawn(dispatch);
    let show = async |via| api.show(tarpc::context::current(), via, TASK.to_owned()).await.unwrap();
    assert!(show(Via::Peer).await.unwrap_err().is_forbidden());
    assert!(show(Via::Client).await.is_ok());
    let Call { request, result } = call::set_priority("n1".parse().unwrap(), 1);
    let response = channel(&api).call(tarpc::context::current(), request).await.unwrap();
    assert!(result(response).unwrap_err().is_forbidden());
    assert_eq!(scene.node.asked.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_connection_closes_when_it_is_idle_or_the_server_stops() {
    let scene = Scene::new();
    let idle_max = Limits::default().idle_max;
    let connect =
        async || ApiClient::start(introduce(&scene, Slot::default(), Service::Api, None).await.unwrap());
    let begun = Instant::now();
    let (api, dispatch) = connect().await;
    tokio::join!(dispatch, async {
        sleep(idle_max / 3).await;
        api.show(tarpc::context::current(), Via::Client, TASK.to_owned()).await.unwrap().unwrap();
    });
    assert_eq!(begun.elapsed().as_secs(), (idle_max + idle_max / 3).as_secs());

    let (_api, dispatch) = connect().await;
    scene.server.end();
    tokio::time::timeout(Duration::from_secs(1), dispatch).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn upgraded_connections_count_against_the_limit_of_their_caller() {
    let scene = Scene::with(Limits { long_polls_max: 1, ..Limits::default() });
    let mut open = Vec::new();
    for (token, status) in [("reader", "101"), ("submitter", "429"), ("operator", "101"), ("operator", "429")]
    {
        let (client, response) = request(&scene, Slot::default(), token).await;
        assert_eq!(&response[9..12], status, "{token}");
        open.push(client);
    }
}
