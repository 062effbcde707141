//! Cleanup removes the addresses that an earlier incarnation left, and no others.

use std::process::Command;
use std::time::Duration;

use addresses::clean::clean;
use addresses::local_db::{Entry, LocalDb};
use addresses::net::Backend;
use addresses::net::netlink::Netlink;

use crate::{ADDRESSES, FOREIGN, SOON, link, namespace, there};

#[tokio::test]
async fn our_addresses_are_removed_and_others_remain() {
    check_cleanup(SOON).await;
}

#[tokio::test]
#[ignore = "long: a latency bound, and other tests compete for the kernel's netlink lock"]
async fn our_addresses_are_removed_within_a_second() {
    check_cleanup(Duration::from_secs(1)).await;
}

/// Checks the removal of about 100 addresses.
async fn check_cleanup(within: Duration) {
    let Some(()) = namespace() else { return };
    let dir = tempfile::tempdir().unwrap();
    let entry = |address: &str| Entry {
        service: "iscsi".parse().unwrap(),
        interface: "vip0".to_owned(),
        // The index from before a reboot.
        link: 77,
        address: address.parse().unwrap(),
    };
    {
        // An earlier incarnation. One of its addresses is only in the kernel, as if the database had been lost.
        let db = LocalDb::open(dir.path()).await.unwrap();
        // `FOREIGN[0]` was added again by another process after ours had been removed.
        db.add(vec![entry(ADDRESSES[0]), entry(FOREIGN[0]), entry("10.9.9.9/24")]).await.unwrap();
        let kernel = Netlink::open().unwrap();
        for address in ADDRESSES {
            kernel.put(link(), address.parse().unwrap(), 1000).unwrap();
        }
    }
    let many: Vec<String> = (1..=100).map(|n| format!("10.1.0.{n}/32")).collect();
    let kernel = Netlink::open().unwrap();
    for address in &many {
        kernel.put(link(), address.parse().unwrap(), 1000).unwrap();
    }
    let other =
        ["address", "add", "10.2.0.1/24", "dev", "vip0", "valid_lft", "1000", "preferred_lft", "1000"];
    assert!(Command::new("ip").args(other).status().unwrap().success());

    let db = LocalDb::open(dir.path()).await.unwrap();
    let kernel = Netlink::open().unwrap();
    let cleaned = clean(&kernel, &db, within).await.unwrap();
    println!("{} addresses were gone after {:?}", cleaned.removed.len(), cleaned.took);
    assert!(cleaned.took < within, "{:?}", cleaned.took);
    assert_eq!(cleaned.removed.len(), ADDRESSES.len() + many.len());
    let of = |address: &str| {
        let found = cleaned.removed.iter().find(|left| left.address.to_string() == address);
        found.unwrap().service.as_ref().map(ToString::to_string)
    };
    assert_eq!((of(ADDRESSES[0]).as_deref(), of(ADDRESSES[1])), (Some("iscsi"), None));
    let said: Vec<String> = cleaned.foreign.iter().map(|left| left.address.to_string()).collect();
    assert_eq!(said, [FOREIGN[0]]);
    assert_eq!((there(&ADDRESSES), there(&FOREIGN), there(&["10.2.0.1/24"])), (0, 2, 1));
    assert_eq!(there(&many.iter().map(String::as_str).collect::<Vec<_>>()), 0);
    assert!(LocalDb::open(dir.path()).await.unwrap().entries().is_empty());
}
