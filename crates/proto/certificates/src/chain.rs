//! The path from a certificate to a trusted CA, and its expiry.

use crate::facts::Facts;

/// A certificate followed by its issuers.
///
/// A file may offer several paths, for example while a CA is renewed, and may contain unrelated certificates. Peers accept any
/// valid path, so the one that expires last counts.
#[derive(Clone, Debug)]
pub struct Chain<'a> {
    own: &'a Facts,
    intermediates: Vec<&'a Facts>,
    root: Option<&'a Facts>,
}

impl<'a> Chain<'a> {
    /// Finds the path from `own` through `intermediates` to one of `trusted` that expires last. If there is none, the result has
    /// no root and contains the issuers that were found.
    pub(crate) fn find(own: &'a Facts, intermediates: &'a [Facts], trusted: &'a [Facts]) -> Self {
        let mut unused: Vec<_> = intermediates.iter().collect();
        let mut best = Self { own, intermediates: Vec::new(), root: None };
        let mut candidates = Vec::new();
        // Best-first search. Each intermediate is used once, so CAs that have signed each other cause no loop.
        while best.root.is_none() {
            let last = best.intermediates.last().copied().unwrap_or(own);
            for issuer in unused.extract_if(.., |ca| last.is_signed_by(ca)) {
                let mut longer = best.clone();
                longer.intermediates.push(issuer);
                candidates.push(longer);
            }
            for root in trusted.iter().filter(|ca| last.is_signed_by(ca)) {
                candidates.push(Self { root: Some(root), ..best.clone() });
            }
            candidates.sort_by_key(|chain| (chain.expires_ms(), chain.root.is_some()));
            let Some(next) = candidates.pop() else { break };
            best = next;
        }
        best
    }

    /// Returns the intermediate CA that expires first.
    pub fn first_expiring_intermediate(&self) -> Option<&'a Facts> {
        self.intermediates.iter().copied().min_by_key(|ca| ca.not_after_ms)
    }

    /// Returns the trusted CA at the end of the path.
    pub fn root(&self) -> Option<&'a Facts> {
        self.root
    }

    /// Returns the time at which the first certificate of the path expires, in milliseconds since 1970.
    pub fn expires_ms(&self) -> u64 {
        let issuers = self.intermediates.iter().chain(&self.root);
        issuers.map(|ca| ca.not_after_ms).fold(self.own.not_after_ms, u64::min)
    }
}
