//! The secrets of the tokens, with their last use on any member.

use std::collections::BTreeMap;

use proto::api::Via;
use proto::level::Feature;
use proto::token::{TokenList, TokenSecret};

use super::ApiServer;
use super::members::no_response;

impl ApiServer {
    /// Lists the secrets of this node. Also queries the other members, unless the request came from a member.
    pub(super) async fn token_list(&self, via: Via) -> TokenList {
        let (mut list, mut secrets) = (TokenList::default(), self.options.status.gate.secrets());
        if via == Via::Client {
            let query = |address: String, context| async move {
                let client = self.options.peers.api(&address).await.map_err(no_response)?;
                client.tokens(context, Via::Peer).await.map_err(no_response)?.map_err(no_response)
            };
            for (node, response) in self.query_others(Feature::TokenUsage, |_| true, query).await {
                match response {
                    Ok(theirs) => secrets.extend(theirs.secrets),
                    Err(why) => drop(list.missing.insert(node, why)),
                }
            }
        }
        list.secrets = merged(secrets);
        list
    }
}

/// Combines the entries of each secret. While the nodes' rules differ, the earliest expiry is the first to affect a client.
fn merged(secrets: Vec<TokenSecret>) -> Vec<TokenSecret> {
    let mut merged = BTreeMap::new();
    for secret in secrets {
        let known = merged.entry((secret.token.clone(), secret.id.clone())).or_insert_with(|| secret.clone());
        known.used_ms = known.used_ms.max(secret.used_ms);
        known.expires_ms = known.expires_ms.into_iter().chain(secret.expires_ms).min();
    }
    merged.into_values().collect()
}
