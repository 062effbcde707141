//! Reads the addresses of a network namespace from `/proc/net`: quick enough for a look every few milliseconds.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result};
use harness::Network;

/// The two tables of one host, open; whoever reads them reads that host's.
#[derive(Debug)]
pub(crate) struct Tables {
    v4: Table,
    v6: Table,
}

/// An open table, and the addresses in its latest text.
#[derive(Debug)]
struct Table {
    file: File,
    parse: fn(&str) -> Vec<IpAddr>,
    text: String,
    addresses: Vec<IpAddr>,
}

impl Table {
    /// Opens a table of the calling thread's network namespace.
    fn open(name: &str, parse: fn(&str) -> Vec<IpAddr>) -> Result<Self> {
        let path = format!("/proc/thread-self/net/{name}");
        let file = File::open(&path).with_context(|| format!("failed to open {path}"))?;
        Ok(Self { file, parse, text: String::new(), addresses: Vec::new() })
    }

    /// Returns the current addresses. Only changed text is parsed: the observer has real-time priority, so
    /// its CPU time delays the moves that it measures.
    fn read(&mut self) -> Result<&[IpAddr]> {
        let mut text = String::with_capacity(self.text.len());
        self.file.rewind()?;
        self.file.read_to_string(&mut text)?;
        if text != self.text {
            self.addresses = (self.parse)(&text);
            self.text = text;
        }
        Ok(&self.addresses)
    }
}

impl Tables {
    pub(crate) fn open(net: &Network, host: &str) -> Result<Self> {
        net.on(host, || {
            Ok(Self { v4: Table::open("fib_trie", local_v4)?, v6: Table::open("if_inet6", local_v6)? })
        })?
    }

    /// Returns the addresses that are there now.
    pub(crate) fn read(&mut self) -> Result<Vec<IpAddr>> {
        Ok([self.v4.read()?, self.v6.read()?].concat())
    }
}

/// The leaves of the trie that are local to the host: those stay while the link is down, as the addresses do.
fn local_v4(trie: &str) -> Vec<IpAddr> {
    let mut leaf: Option<Ipv4Addr> = None;
    let mut found = Vec::new();
    for line in trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            leaf = address.parse().ok();
        } else if line.starts_with("/32 host LOCAL") {
            found.extend(leaf.map(IpAddr::V4));
        }
    }
    found
}

fn local_v6(table: &str) -> Vec<IpAddr> {
    let address = |line: &str| {
        let bits = u128::from_str_radix(line.split_whitespace().next()?, 16).ok()?;
        Some(IpAddr::V6(Ipv6Addr::from_bits(bits)))
    };
    table.lines().filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_read() {
        let trie = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 10.98.0.0\n        /24 link UNICAST\n     +-- 10.98.0.192/26 2 0 2\n        \
                    |-- 10.98.0.201\n           /32 host LOCAL\n        |-- 10.98.0.255\n           /32 link BROADCAST\n";
        assert_eq!(local_v4(trie), ["10.98.0.201".parse::<IpAddr>().unwrap()]);
        let table = "fd980000000000000000000000000201 02 40 00 80     eth1\nnonsense\n";
        assert_eq!(local_v6(table), ["fd98::201".parse::<IpAddr>().unwrap()]);
    }
}
