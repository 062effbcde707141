//! Subscription to changes of addresses and links.

use std::collections::BTreeMap;

use netlink_packet_route::RouteNetlinkMessage;
use nix::errno::Errno;
use tokio::sync::mpsc;
use tracing::warn;

use super::socket::{KernelError, Socket, list};
use super::wire::{self, Reply};
use super::{Names, full};
use crate::net::NetEvent;

/// Forwards changes of addresses and interfaces until the receiver is dropped or the socket fails.
///
/// While the queue `events` is full, changes wait in the socket, which has more room. If the socket is full too, the kernel
/// reports the loss.
pub(super) async fn run(socket: Socket, mut names: Names, events: mpsc::Sender<NetEvent>) {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let received = tokio::select! {
            received = socket.receive(&mut buffer) => received,
            () = events.closed() => return,
        };
        match received {
            Ok(length) => {
                for (_, _, reply) in wire::decode(&buffer[..length]) {
                    let Reply::Message(message) = reply else { continue };
                    let Some(event) = event(&message, &mut names) else { continue };
                    if events.send(event).await.is_err() {
                        return;
                    }
                }
            }
            Err(Errno::ENOBUFS | Errno::EMSGSIZE) => {
                // Events still in the socket must not follow the overrun: the receiver lists everything then, and would mistake
                // an old event for a new one.
                let drained = socket.drain(&mut buffer).await;
                if let Ok(fresh) = list_names().await {
                    names = fresh;
                }
                if events.send(NetEvent::Overrun).await.is_err() {
                    return;
                }
                if let Err(errno) = drained {
                    warn!("the netlink event stream failed: {}", errno.desc());
                    return;
                }
            }
            Err(errno) => {
                warn!("the netlink event stream failed: {}", errno.desc());
                return;
            }
        }
    }
}

/// Returns the names of all interfaces of this machine.
pub(super) async fn list_names() -> Result<Names, KernelError> {
    let messages = list(|| wire::list_links(None)).await?;
    let links = messages.iter().filter_map(|message| match message {
        RouteNetlinkMessage::NewLink(message) => wire::interface(message),
        _ => None,
    });
    Ok(links.map(|link| (link.link, link.name)).collect::<BTreeMap<_, _>>())
}

fn event(message: &RouteNetlinkMessage, names: &mut Names) -> Option<NetEvent> {
    Some(match message {
        RouteNetlinkMessage::NewAddress(message) => {
            NetEvent::AddressSet(full(wire::address(message)?, names))
        }
        RouteNetlinkMessage::DelAddress(message) => {
            NetEvent::AddressGone(full(wire::address(message)?, names))
        }
        RouteNetlinkMessage::NewLink(message) => {
            let link = wire::interface(message)?;
            names.insert(link.link, link.name.clone());
            NetEvent::LinkSet(link)
        }
        RouteNetlinkMessage::DelLink(message) => {
            let link = wire::interface(message)?;
            names.remove(&link.link);
            NetEvent::LinkGone { link: link.link, name: link.name }
        }
        _ => return None,
    })
}
