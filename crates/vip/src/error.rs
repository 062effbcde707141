//! Errors of the phase transitions.

/// Error of [`Vip::clean`](crate::Vip::clean), which removes the addresses that an earlier run of the daemon left. Some of them
/// may still be present; the virtual IPs were not started.
#[derive(Debug, thiserror::Error)]
pub enum CleanFailure {
    /// The caller cancelled the removal of old addresses.
    #[error("virtual IP cleanup was canceled")]
    Cancelled,
    /// The local database, which lists the addresses that this node may have added, cannot be opened.
    #[error(transparent)]
    Database(#[from] crate::local_db::OpenError),
    /// Some addresses that an earlier run of the daemon left could not be removed.
    #[error(transparent)]
    Left(#[from] crate::clean::Failure),
    /// The kernel did not list its interfaces and addresses.
    #[error("cannot list the network interfaces")]
    Kernel(#[from] crate::net::NetError),
}
