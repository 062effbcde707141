//! Writes blocks of PEM files, and finds them, however the file was saved or pasted.
//!
//! The PEM reader of `rustls-pki-types` cannot find the blocks. It requires each marker to start a line, reports no line numbers,
//! and skips labels that it does not know, such as `ENCRYPTED PRIVATE KEY`, `TRUSTED CERTIFICATE` and that of a bundle's
//! ZooKeeper credentials.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use text::NotText;
use x509_parser::asn1_rs::{Any, FromDer as _};

use crate::error::{BinaryForm, ReadError};

/// Label of a certificate's block.
pub(crate) const CERTIFICATE: &str = "CERTIFICATE";
/// Label of a private key's block, in the form that all kinds of keys have.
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
    /// What the block says that it is, such as `CERTIFICATE`.
    pub(crate) label: String,
    /// Line in which it begins, counted from 1.
    pub(crate) line: usize,
    /// Its contents.
    pub(crate) der: Vec<u8>,
    /// True if a passphrase is needed to read it.
    pub(crate) encrypted: bool,
}

impl Block {
    pub(crate) fn is_certificate(&self) -> bool {
        // The others are old names, and what `openssl x509 -trustout` writes.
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
    // Base64 is ASCII, so that every byte is a character.
    let lines: String = data
        .as_bytes()
        .chunks(64)
        .flat_map(|line| line.iter().map(|b| char::from(*b)).chain(['\n']))
        .collect();
    format!("{BEGIN}{label}{HYPHENS}\n{lines}{END}{label}{HYPHENS}\n")
}

/// Returns the blocks of a file, at least one.
///
/// Blocks are found by their markers and not by lines. So every end of line is accepted, and so are indentation, a key that an
/// unquoted shell variable has put on one line, and line ends written as `\n`, as JSON has them.
pub(crate) fn blocks(file: &[u8]) -> Result<Vec<Block>, ReadError> {
    if let Some(form) = binary_form(file) {
        return Err(form.into());
    }
    let text = match text::decode(file.to_vec()) {
        Ok(decoded) => decoded.text,
        // A page of text around the blocks may be in any encoding: the blocks are ASCII.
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

/// Reads the block whose label begins `text`. Returns it with the position after it.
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
    // Headers, such as `Proc-Type: 4,ENCRYPTED`, have a colon, which base64 has not.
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

/// Returns why a text has no block.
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

/// Returns the binary form that `file` has, if it is one that certificates and keys are kept in.
fn binary_form(file: &[u8]) -> Option<BinaryForm> {
    /// The object identifier of signed data, 1.2.840.113549.1.7.2.
    const SIGNED_DATA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02";
    // JKS and JCEKS.
    if file.starts_with(b"\xfe\xed\xfe\xed") || file.starts_with(b"\xce\xce\xce\xce") {
        return Some(BinaryForm::Jks);
    }
    // Everything else is one sequence, and its first element tells which.
    let (_, sequence) = Any::from_der(file).ok().filter(|(_, any)| any.header.is_constructed())?;
    match sequence.data {
        [2, 1, 3, ..] => Some(BinaryForm::Pkcs12),
        // Versions: 0 of PKCS#8 and PKCS#1, 1 of SEC1 and of PKCS#8 with the public key.
        [2, 1, 0 | 1, ..] => Some(BinaryForm::Key),
        data if data.starts_with(SIGNED_DATA) => Some(BinaryForm::Pkcs7),
        // An encrypted key begins with two sequences as well, but is no certificate.
        [0x30, ..] if x509_parser::parse_x509_certificate(file).is_ok() => Some(BinaryForm::Certificate),
        _ => None,
    }
}
