//! The kernel's estimate of its clock error, and the machine's time zone.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Files that indicate a container, which uses its host's clock.
const OF_CONTAINERS: [&str; 3] = ["/run/systemd/container", "/run/.containerenv", "/.dockerenv"];

/// The link that names the machine's time zone.
const LOCAL_TIME: &str = "/etc/localtime";

/// State of this machine's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Clock {
    /// The kernel's maximum error estimate. It grows while the clock is not synchronized, up to 16 s.
    pub(crate) error_max: Duration,
    /// True if this is a container, which cannot set the clock.
    pub(crate) in_container: bool,
    /// The path of the machine's time zone file, if one is configured but missing.
    pub(crate) zone_missing: Option<PathBuf>,
}

/// Reads the state of the clock.
pub(crate) fn read() -> io::Result<Clock> {
    Ok(Clock {
        error_max: error_max()?,
        in_container: OF_CONTAINERS.iter().any(|path| Path::new(path).exists()),
        zone_missing: zone_missing(Path::new(LOCAL_TIME)),
    })
}

#[expect(unsafe_code, reason = "no library that taskd has makes this call")]
fn error_max() -> io::Result<Duration> {
    // SAFETY: `timex` is a C struct of integers, for which zeroes are a valid value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid for the call. `modes` is 0, so that the kernel only reads its clock.
    if unsafe { libc::adjtimex(&raw mut state) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Duration::from_micros(u64::try_from(state.maxerror).unwrap_or(0)))
}

/// Returns the target of the link `local` if that target does not exist. Without a link, the machine uses UTC.
fn zone_missing(local: &Path) -> Option<PathBuf> {
    let target = std::fs::read_link(local).ok()?;
    (!local.exists()).then_some(target)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_zone_without_data_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let (link, data) = (dir.path().join("localtime"), dir.path().join("Berlin"));
        assert_eq!(zone_missing(&link), None, "a machine without a zone is in UTC");
        symlink(&data, &link).unwrap();
        assert_eq!(zone_missing(&link), Some(data.clone()));
        std::fs::write(&data, "").unwrap();
        assert_eq!(zone_missing(&link), None);
    }

    #[test]
    fn the_kernel_tells_its_error() {
        // According to `adjtimex(2)`, the error never exceeds 16 s.
        assert!(read().unwrap().error_max <= Duration::from_secs(16));
    }
}
