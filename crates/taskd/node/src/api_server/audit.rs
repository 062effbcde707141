//! The audit logs of all members and the archived entries, merged by time.

use std::time::Duration;

use audit::Pages;
use client::net::VERSION;
use futures::StreamExt as _;
use futures::stream;
use ordered::CollectMap as _;
use proto::api::Via;
use proto::audit::{AuditFilter, AuditPage};
use proto::level::is_older;

use super::ApiServer;

/// First release that keeps an audit log.
const SINCE: &str = "0.2.0";

/// The timeout for querying one member. It exceeds the duration of a search.
const MEMBER_WITHIN: Duration = Duration::from_millis(2_500);

/// The timeout for querying all members. Clients switch to another node after 5 s.
const MEMBERS_WITHIN: Duration = Duration::from_millis(3_500);

/// The number of members that are queried concurrently.
const MEMBER_CONCURRENCY: usize = 64;

impl ApiServer {
    /// Returns the entries that match `filter`. Also queries the other members, unless the request came from a member.
    pub(super) async fn audit_page(&self, via: Via, filter: AuditFilter) -> AuditPage {
        let own = self.options.audit.search(filter.clone());
        let mut pages = Pages::new(&filter);
        self.miss_absent(&filter, &mut pages);
        if via == Via::Peer {
            pages.add(own.await);
            return pages.finish();
        }
        let (own, archived, ()) = tokio::join!(
            tokio::time::timeout(MEMBER_WITHIN, own),
            self.archived_audit(&filter),
            self.query_members(&filter, &mut pages)
        );
        match own {
            Ok(page) => pages.add(page),
            Err(_) => pages.miss(self.options.node.clone(), "timed out reading its audit log"),
        }
        match archived {
            Ok(Some(archived)) => pages.add_archived(archived),
            Ok(None) => {}
            Err(why) => {
                pages.miss(self.options.node.clone(), format!("cannot read the archived entries: {why}"))
            }
        }
        pages.finish()
    }

    /// Returns the archived entries of all nodes, or `None` if there is no archive.
    async fn archived_audit(&self, filter: &AuditFilter) -> Result<Option<AuditPage>, String> {
        let Some(archive) = self.active_archive() else { return Ok(None) };
        let page = tokio::time::timeout(MEMBER_WITHIN, archive.audit(filter.clone())).await;
        page.map_err(|_| "timed out".to_owned())?.map(Some).map_err(|error| error.message)
    }

    /// Reports as missing the absent nodes that may have entries in the filter's time range. Only the leader tracks absent nodes.
    fn miss_absent(&self, filter: &AuditFilter, pages: &mut Pages) {
        let Some(view) = self.node_state.view() else { return };
        let why = match self.active_archive() {
            Some(_) => "is not running; only its latest entries may be missing from the archive",
            None => "is not running",
        };
        for absent in &view.absent {
            if filter.since_ms.is_none_or(|since| since <= absent.since_ms) {
                pages.miss(absent.node.clone(), why);
            }
        }
    }

    /// Adds the entries of all other members.
    async fn query_members(&self, filter: &AuditFilter, pages: &mut Pages) {
        let Some(view) = self.node_state.view() else { return };
        // Compared by address, because another member may have the same id by mistake.
        let others = view.members.iter().filter(|member| member.address != self.options.address);
        let mut silent = others.map(|member| (member.address.clone(), member.node.clone())).collect_map();
        let responses = stream::iter(silent.clone())
            .map(|(address, node)| async move {
                let response = tokio::time::timeout(MEMBER_WITHIN, self.query_audit(&address, filter)).await;
                (address, node, response.unwrap_or_else(|_| Err("did not respond in time".to_owned())))
            })
            .buffer_unordered(MEMBER_CONCURRENCY)
            .take_until(tokio::time::sleep(MEMBERS_WITHIN));
        tokio::pin!(responses);
        while let Some((address, node, response)) = responses.next().await {
            silent.remove(&address);
            match response {
                Ok(page) => pages.add(page),
                Err(why) => pages.miss(node, why),
            }
        }
        for node in silent.into_values() {
            pages.miss(node, "did not respond in time");
        }
    }

    /// Returns the entries of the member at `address`, or the reason why they are missing.
    async fn query_audit(&self, address: &str, filter: &AuditFilter) -> Result<AuditPage, String> {
        let (client, release) = self
            .options
            .peers
            .api_and_release(address)
            .await
            .map_err(|error| format!("is unreachable: {error}"))?;
        if is_older(&release, SINCE) {
            return Err(format!("runs taskd {release}, which has no audit log; upgrade it to {VERSION}"));
        }
        let mut context = tarpc::context::current();
        context.deadline = std::time::Instant::now() + MEMBER_WITHIN;
        let response = client.audit(context, Via::Peer, filter.clone()).await;
        response.map_err(|error| format!("did not respond: {error}"))?.map_err(|error| error.message)
    }
}
