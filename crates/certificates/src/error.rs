//! Why a file has no certificate or key that can be used.

use text::NotText;
use thiserror::Error;

/// Error for a file that cannot be read as certificates or as a private key.
///
/// The text follows "cannot read FILE: ", and ends with a hint. Commands in it take the file as standard input, so
/// that they can be typed as they are.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReadError {
    /// The file is empty, or has only white space.
    #[error("the file is empty")]
    Empty,
    /// The file has one of the binary forms.
    #[error(transparent)]
    Binary(#[from] BinaryForm),
    /// The file is not text, or its encoding cannot be determined with certainty.
    #[error(transparent)]
    NotText(#[from] NotText),
    /// The file is a text without any block.
    #[error("not a PEM file: no -----BEGIN line found")]
    NoBlock,
    /// A line that begins a block has lost hyphens, or a word processor has changed them.
    #[error(
        "malformed PEM header on line {line}: expected -----BEGIN {label}-----, with five hyphens on each side"
    )]
    Hyphens {
        /// Line of the marker, counted from 1.
        line: usize,
        /// Label in the marker, such as `CERTIFICATE`.
        label: String,
    },
    /// A block has no end.
    #[error("the {label} block on line {line} is truncated; copy the file again")]
    Cut {
        /// Line in which the block begins, counted from 1.
        line: usize,
        /// Label of the block, such as `CERTIFICATE`.
        label: String,
    },
    /// A block does not contain what its first line says.
    #[error("the {label} block on line {line} is corrupt; copy the file again")]
    Damaged {
        /// Line in which the block begins, counted from 1.
        line: usize,
        /// Label of the block, such as `CERTIFICATE`.
        label: String,
    },
    /// A certificate is needed, and the file only has other blocks.
    #[error("expected a certificate, found {found}{}", instead_of_certificate(found))]
    NoCertificate {
        /// The first block of the file, such as `PRIVATE KEY`.
        found: String,
    },
    /// A private key is needed, and the file only has other blocks.
    #[error("expected a private key, found {found}{}", instead_of_key(found))]
    NoKey {
        /// The first block of the file, such as `CERTIFICATE`.
        found: String,
    },
    /// The private key needs a passphrase, which a program that starts by itself cannot type.
    #[error(
        "encrypted private keys are not supported; decrypt the key into a file that only its owner can read: \
         openssl pkey <FILE >KEY.pem"
    )]
    Encrypted,
    /// There are several private keys, and nothing says which one is meant.
    #[error("the file contains {0} private keys; keep only the one that matches the certificate")]
    Keys(usize),
    /// The private key has a form or a curve that taskd's TLS does not know.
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

/// A binary form in which certificates and keys are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BinaryForm {
    /// One certificate.
    #[error(
        "the file is a DER certificate, not PEM; convert it with: openssl x509 -inform der <FILE >CERTIFICATE.pem"
    )]
    Certificate,
    /// One private key.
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
    /// A Java keystore of the old kind.
    #[error(
        "the file is a Java keystore, not PEM; convert it with: keytool -importkeystore -srckeystore FILE -destkeystore STORE.p12 \
         -deststoretype pkcs12 && openssl pkcs12 -nodes <STORE.p12 >BUNDLE.pem"
    )]
    Jks,
}

/// Returns what to do about a file that has a block `found` in place of a certificate.
fn instead_of_certificate(found: &str) -> &'static str {
    match found {
        "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {
            "; have your CA sign the request, and use the resulting certificate"
        }
        "PKCS7" => "; convert it with: openssl pkcs7 -print_certs <FILE >CERTIFICATES.pem",
        _ if found.ends_with("PRIVATE KEY") => "; check whether the certificate and key files are swapped",
        _ => "",
    }
}

/// Returns what to do about a file that has a block `found` in place of a private key.
fn instead_of_key(found: &str) -> &'static str {
    match found {
        "CERTIFICATE" => "; specify the key file, or check whether the certificate and key files are swapped",
        "OPENSSH PRIVATE KEY" => "; SSH keys cannot be used for TLS",
        _ => "",
    }
}
