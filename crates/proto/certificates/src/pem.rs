//! Writes PEM blocks, and parses them regardless of how the file was saved or pasted.
//!
//! The PEM reader of `rustls-pki-types` is not sufficient. It requires each marker to start a line, reports no line numbers, and
//! skips unknown labels, such as `ENCRYPTED PRIVATE KEY`, `TRUSTED CERTIFICATE` and that of a bundle's ZooKeeper credentials.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use text::NotText;
use x509_parser::asn1_rs::{Any, FromDer as _};

use crate::error::{BinaryForm, ReadError};

/// Label of a certificate's block.
pub(crate) const CERTIFICATE: &str = "CERTIFICATE";
/// The label of a PKCS#8 private key, which can be of any type.
pub(crate) const PRIVATE_KEY: &str = "PRIVATE KEY";

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const HYPHENS: &str = "-----";

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// One block between `-----BEGIN LABEL-----` and `-----END LABEL-----`.
pub(crate) struct Block {
    /// The block's type, such as `CERTIFICATE`.
    pub(crate) label: String,
    /// The line on which the block begins, counted from 1.
    pub(crate) line: usize,
    /// The decoded contents.
    pub(crate) der: Vec<u8>,
    /// Whether the block is protected by a passphrase.
    pub(crate) encrypted: bool,
}

impl Block {
    pub(crate) fn is_certificate(&self) -> bool {
        // The second label is obsolete, and `openssl x509 -trustout` writes the third.
        matches!(&*self.label, "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE")
    }

    pub(crate) fn is_key(&self) -> bool {
        self.label.ends_with("PRIVATE KEY") && self.label != "OPENSSH PRIVATE KEY"
    }

    pub(crate) fn damaged(&self) -> ReadError {
        ReadError::Damaged { line: self.line, label: self.label.clone() }
    }
}

/// Writes one block, in lines of 64 characters.
pub(crate) fn encode(label: &str, der: &[u8]) -> String {
    let data = BASE64.encode(der);
    // Base64 is ASCII, so each byte is one character.
    let lines: String = data
        .as_bytes()
        .chunks(64)
        .flat_map(|line| line.iter().map(|b| char::from(*b)).chain(['\n']))
        .collect();
    format!("{BEGIN}{label}{HYPHENS}\n{lines}{END}{label}{HYPHENS}\n")
}

/// Returns the blocks of a file. The result is never empty.
///
/// The parser searches for markers instead of splitting lines. It therefore accepts any line ending, indentation, a key that an
/// unquoted shell variable has joined into one line, and newlines escaped as `\n`, as in JSON.
pub(crate) fn blocks(file: &[u8]) -> Result<Vec<Block>, ReadError> {
    if let Some(form) = binary_form(file) {
        return Err(form.into());
    }
    let text = match text::decode(file.to_vec()) {
        Ok(decoded) => decoded.text,
        // The text around the blocks may be in any code page, because the blocks are ASCII.
        Err(NotText::CodePage { .. }) => String::from_utf8_lossy(file).into_owned(),
        Err(error) => return Err(error.into()),
    };
    let mut blocks = Vec::new();
    let mut at = 0;
    while let Some(found) = text[at..].find(BEGIN) {
        let begin = at + found;
        let line = line_of(&text, begin);
        let (block, end) = block(&text[begin + BEGIN.len()..], line)?;
        blocks.push(block);
        at = begin + BEGIN.len() + end;
    }
    if blocks.is_empty() { Err(without_blocks(&text)) } else { Ok(blocks) }
}

/// Parses the block whose label is at the start of `text`. Returns the block and the offset of its end.
fn block(text: &str, line: usize) -> Result<(Block, usize), ReadError> {
    let first = text.lines().next().unwrap_or_default();
    let Some(label) = first.find(HYPHENS).map(|end| &first[..end]) else {
        let label = first.trim().trim_end_matches('-').chars().take(40).collect();
        return Err(ReadError::Hyphens { line, label });
    };
    let cut = || ReadError::Cut { line, label: label.to_owned() };
    let begin = label.len() + HYPHENS.len();
    let length = text[begin..].find(HYPHENS).ok_or_else(cut)?;
    let end = format!("{END}{label}{HYPHENS}");
    if !text[begin + length..].starts_with(&end) {
        return Err(cut());
    }
    let body = text[begin..begin + length].replace("\\r", "").replace("\\n", "\n");
    // Headers, such as `Proc-Type: 4,ENCRYPTED`, contain a colon, which base64 never does.
    let (headers, data): (Vec<_>, Vec<_>) = body.lines().partition(|line| line.contains(':'));
    let data: String = data.into_iter().flat_map(str::chars).filter(|c| !c.is_whitespace()).collect();
    let block = Block {
        label: label.to_owned(),
        line,
        encrypted: label == "ENCRYPTED PRIVATE KEY"
            || headers.iter().any(|header| header.contains("ENCRYPTED")),
        der: BASE64.decode(data).map_err(|_| ReadError::Damaged { line, label: label.to_owned() })?,
    };
    Ok((block, begin + length + end.len()))
}

/// Returns the error for a text that contains no block.
fn without_blocks(text: &str) -> ReadError {
    if text.trim().is_empty() {
        return ReadError::Empty;
    }
    for label in ["CERTIFICATE", "PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"] {
        if let Some(at) = text.find(&format!("BEGIN {label}")) {
            return ReadError::Hyphens { line: line_of(text, at), label: label.to_owned() };
        }
    }
    ReadError::NoBlock
}

fn line_of(text: &str, at: usize) -> usize {
    1 + text[..at].bytes().filter(|byte| *byte == b'\n').count()
}

/// Detects the common binary formats for certificates and keys.
fn binary_form(file: &[u8]) -> Option<BinaryForm> {
    /// The object identifier of signed data, 1.2.840.113549.1.7.2.
    const SIGNED_DATA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02";
    // JKS and JCEKS.
    if file.starts_with(b"\xfe\xed\xfe\xed") || file.starts_with(b"\xce\xce\xce\xce") {
        return Some(BinaryForm::Jks);
    }
    // Each other format is a single ASN.1 sequence, and its first element identifies the format.
    let (_, sequence) = Any::from_der(file).ok().filter(|(_, any)| any.header.is_constructed())?;
    match sequence.data {
        [2, 1, 3, ..] => Some(BinaryForm::Pkcs12),
        // The version is 0 for PKCS#8 and PKCS#1, and 1 for SEC1 and for PKCS#8 with a public key.
        [2, 1, 0 | 1, ..] => Some(BinaryForm::Key),
        data if data.starts_with(SIGNED_DATA) => Some(BinaryForm::Pkcs7),
        // An encrypted key also begins with two sequences, so parse the file to be sure.
        [0x30, ..] if x509_parser::parse_x509_certificate(file).is_ok() => Some(BinaryForm::Certificate),
        _ => None,
    }
}
