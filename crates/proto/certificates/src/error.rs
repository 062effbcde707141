//! Errors in reading certificates and keys.

use text::NotText;
use thiserror::Error;

/// An error in reading a file as certificates or as a private key.
///
/// The message follows "cannot read FILE: " and ends with a hint. Commands in hints read the file from standard input, so that
/// they can be run as printed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReadError {
    /// The file is empty, or has only white space.
    #[error("the file is empty")]
    Empty,
    /// The file is in a binary format.
    #[error(transparent)]
    Binary(#[from] BinaryForm),
    /// The file is not text, or its encoding cannot be determined with certainty.
    #[error(transparent)]
    NotText(#[from] NotText),
    /// The file is text, but contains no PEM block.
    #[error("not a PEM file: no -----BEGIN line found")]
    NoBlock,
    /// A `BEGIN` line has too few hyphens, or a word processor has replaced them.
    #[error(
        "malformed PEM header on line {line}: expected -----BEGIN {label}-----, with five hyphens on each side"
    )]
    Hyphens {
        /// Line of the marker, counted from 1.
        line: usize,
        /// Label in the marker, such as `CERTIFICATE`.
        label: String,
    },
    /// A block has no matching `END` line.
    #[error("the {label} block on line {line} is truncated; copy the file again")]
    Cut {
        /// Line in which the block begins, counted from 1.
        line: usize,
        /// Label of the block, such as `CERTIFICATE`.
        label: String,
    },
    /// A block cannot be decoded as the type that its label names.
    #[error("the {label} block on line {line} is corrupt; copy the file again")]
    Damaged {
        /// Line in which the block begins, counted from 1.
        line: usize,
        /// Label of the block, such as `CERTIFICATE`.
        label: String,
    },
    /// A certificate is needed, and the file only has other blocks.
    #[error("expected a certificate, found {found}{}", certificate_hint(found))]
    NoCertificate {
        /// The label of the file's first block, such as `PRIVATE KEY`.
        found: String,
    },
    /// A private key is needed, and the file only has other blocks.
    #[error("expected a private key, found {found}{}", key_hint(found))]
    NoKey {
        /// The label of the file's first block, such as `CERTIFICATE`.
        found: String,
    },
    /// The private key requires a passphrase, which an unattended process cannot enter.
    #[error(
        "encrypted private keys are not supported; decrypt the key into a file that only its owner can read: \
         openssl pkey <FILE >KEY.pem"
    )]
    Encrypted,
    /// The file contains this number of different private keys, so the choice is ambiguous.
    #[error("the file contains {0} private keys; keep only the one that matches the certificate")]
    Keys(usize),
    /// The private key has an unsupported type or curve.
    #[error(
        "unsupported private key type; use RSA (2048, 3072 or 4096 bits), ECDSA (P-256 or P-384) or Ed25519"
    )]
    KeyKind,
    /// An EC key has explicit curve parameters or a compressed point. Its certificate then has them too.
    #[error(
        "EC keys with explicit curve parameters or a compressed point are not supported; reissue the certificate \
         after converting the key with: openssl ec -param_enc named_curve -conv_form uncompressed <FILE >KEY.pem"
    )]
    KeyEncoding,
    /// None of the certificates belongs to the private key.
    #[error("the private key does not match any of the certificates")]
    Mismatch,
}

/// A binary file format for certificates and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BinaryForm {
    /// A DER certificate.
    #[error(
        "the file is a DER certificate, not PEM; convert it with: openssl x509 -inform der <FILE >CERTIFICATE.pem"
    )]
    Certificate,
    /// A DER private key.
    #[error(
        "the file is a DER private key, not PEM; convert it with: openssl pkey -inform der <FILE >KEY.pem"
    )]
    Key,
    /// A store with a key and its certificates, `.p12` or `.pfx`.
    #[error(
        "the file is a PKCS#12 keystore (.p12, .pfx), not PEM; convert it with: openssl pkcs12 -nodes <FILE >BUNDLE.pem"
    )]
    Pkcs12,
    /// A list of certificates, `.p7b`.
    #[error(
        "the file is a PKCS#7 bundle (.p7b), not PEM; convert it with: openssl pkcs7 -inform der -print_certs <FILE >CERTIFICATES.pem"
    )]
    Pkcs7,
    /// A legacy Java keystore.
    #[error(
        "the file is a Java keystore, not PEM; convert it with: keytool -importkeystore -srckeystore FILE -destkeystore STORE.p12 \
         -deststoretype pkcs12 && openssl pkcs12 -nodes <STORE.p12 >BUNDLE.pem"
    )]
    Jks,
}

/// Returns the hint for a file that has the block `found` instead of a certificate.
fn certificate_hint(found: &str) -> &'static str {
    match found {
        "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {
            "; have your CA sign the request, and use the resulting certificate"
        }
        "PKCS7" => "; convert it with: openssl pkcs7 -print_certs <FILE >CERTIFICATES.pem",
        _ if found.ends_with("PRIVATE KEY") => "; check whether the certificate and key files are swapped",
        _ => "",
    }
}

/// Returns the hint for a file that has the block `found` instead of a private key.
fn key_hint(found: &str) -> &'static str {
    match found {
        "CERTIFICATE" => "; specify the key file, or check whether the certificate and key files are swapped",
        "OPENSSH PRIVATE KEY" => "; SSH keys cannot be used for TLS",
        _ => "",
    }
}
