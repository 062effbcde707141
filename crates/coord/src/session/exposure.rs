//! Checks which of the cluster's nodes a client without credentials can modify.

use std::time::Duration;

use super::ConnectError;
use super::connect::{Opened, open, terminated};
use crate::protection::is_world_writable;
use crate::{ClientRuntime, Layout, Options};

/// Time allowed for closing the session. If it is not closed by then, it expires.
const CLOSE_DEADLINE: Duration = Duration::from_millis(500);

/// Returns the paths of the cluster's most important nodes that every client of the ensemble may change, regardless of the
/// credentials in `options`. Nodes that do not exist are omitted. Writes nothing.
///
/// # Errors
/// Fails if no session can be opened.
///
/// # Cancel safety
/// Safe: the session is closed, or expires.
pub async fn exposed(options: &Options, runtime: &ClientRuntime) -> Result<Vec<String>, ConnectError> {
    let stranger = Options { auth: None, ..options.clone() };
    let Opened { client, release } = open(&stranger, runtime).await?;
    let layout = Layout::of(options);
    let mut exposed = Vec::new();
    for path in [layout.root().to_owned(), layout.cluster(), layout.members(), layout.log_dir()] {
        // Without read permission, an unauthenticated client cannot read the ACL either.
        let request = tokio::time::timeout(options.call_deadline, client.get_acl(&path));
        if let Ok(Ok((acls, _))) = request.await
            && is_world_writable(&acls)
        {
            exposed.push(path);
        }
    }
    let state = client.state_watcher();
    // Dropping the client closes the session.
    drop(client);
    drop(tokio::time::timeout(CLOSE_DEADLINE, terminated(state)).await);
    release.cancel();
    Ok(exposed)
}
