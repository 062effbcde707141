//! An open TCP connection to each service, which must survive unless its service moves.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};

use super::addresses::Move;
use crate::installed::Site;
use crate::vips::ground::{ASKED, CLIENT, VIPS};

const WITHIN: Duration = Duration::from_secs(5);

/// The client's and the server's end for each service.
#[derive(Debug)]
pub(super) struct Connections(Vec<(TcpStream, TcpStream)>);

impl Connections {
    pub(super) fn open(site: &Site) -> Result<Self> {
        let open = |vip: usize| {
            let holder = *site.eyes.owners(vip).first().context("no node has the address")?;
            let net = &site.ground.net;
            let listener =
                net.on(&site.ground.nodes[holder].0, || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)))??;
            let address = (VIPS[vip], listener.local_addr()?.port()).into();
            let client = net.on(CLIENT, || TcpStream::connect_timeout(&address, WITHIN))?;
            anyhow::Ok((
                client.with_context(|| format!("failed to connect to {address}"))?,
                listener.accept()?.0,
            ))
        };
        ASKED.into_iter().map(open).collect::<Result<_>>().map(Self)
    }

    /// Sends a byte over the connections to the services that have not moved, and describes the failures.
    pub(super) fn check(self, moves: &[Move]) -> Vec<String> {
        let mut harm = Vec::new();
        for (service, (mut client, mut server)) in self.0.into_iter().enumerate() {
            if moves.iter().all(|it| it.service != service) {
                let sent = server.set_read_timeout(Some(WITHIN)).and_then(|()| client.write_all(b"?"));
                let error = sent.and_then(|()| server.read_exact(&mut [0])).err();
                harm.extend(
                    error.map(|error| format!("the connection to {} broke: {error}", VIPS[ASKED[service]])),
                );
            }
        }
        harm
    }
}
