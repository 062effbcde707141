//! Interoperability tests that use OpenSSL to create, verify and convert certificates.

#![expect(clippy::unwrap_used, reason = "a test fails where it stands, in its helpers too")]

mod authority;
mod openssl;
mod own_pki;
mod read;
mod tls;
