//! Creates and renews the cluster's CA, and issues certificates with it.
//!
//! ```text
//!             renew                          retire
//! ┌────────┐ ───────► ┌────────────────────┐ ───────► ┌────────┐
//! │ CA 1   │          │ CA 2, CA 1 trusted │          │ CA 2   │
//! └────────┘          │ CA 1 cross-signs 2 │          └────────┘
//!                     └────────────────────┘
//! ```
//!
//! During a renewal, bundles trust both CAs and present the new CA's certificate cross-signed by the former CA. They are
//! therefore compatible with both earlier and later bundles, and machines can be updated one at a time.

use std::fmt;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData as _, SanType,
};
use sha2::{Digest as _, Sha256};
use thiserror::Error;
use time::{Duration, OffsetDateTime};

use crate::bundle::Bundle;
use crate::error::ReadError;
use crate::facts::{Facts, read};
use crate::key::{belongs_to, paired, read_key};
use crate::participant::Participant;
use crate::pem::{self, CERTIFICATE, PRIVATE_KEY};
use crate::secret::{self, read_credentials};

/// Lifetime of a CA.
const CA_DAYS: u32 = 3_650;
/// The period by which certificates are backdated, to tolerate clock skew.
const BACKDATED: Duration = Duration::HOUR;

/// A CA with its private key. During a renewal, it also holds the former CA's certificate.
#[derive(Debug)]
pub struct Authority {
    key: KeyPair,
    own: Facts,
    former: Option<Former>,
    /// The nodes' ZooKeeper credentials. `None` for a CA that taskd did not create.
    credentials: Option<String>,
}

/// Certificates of the former CA, which is trusted until it is retired.
#[derive(Clone, Debug)]
struct Former {
    own: Facts,
    /// The current CA's public key, signed by the former CA.
    cross: Facts,
}

/// An error in reading a CA from a file.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NoAuthority {
    /// The file cannot be parsed as a key and certificates.
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    /// The certificate that matches the key is not a CA certificate.
    #[error("the certificate is not a CA certificate")]
    NotCa,
}

/// An error in creating a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MakeError {
    /// The CA's certificate has expired, so peers would reject the certificates that it signs.
    #[error("the CA expired on {0}")]
    Ended(String),
    /// Key generation or signing failed.
    #[error("cannot create the certificate")]
    Signing(#[from] rcgen::Error),
    /// The new certificate cannot be parsed.
    #[error("cannot parse the newly created certificate")]
    Damaged,
    /// The CA's name cannot be reproduced as the issuer, so peers would not find the CA.
    #[error(
        "cannot sign with this CA: its subject repeats an attribute, such as DC or OU; issue the certificate with \
         the tool that created the CA"
    )]
    IssuerName,
}

impl Authority {
    /// Creates a CA.
    ///
    /// # Errors
    /// Fails if the system's random number generator fails.
    pub fn new(now_ms: u64) -> Result<Self, MakeError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let own = facts(&ca(&key, now_ms).self_signed(&key)?)?;
        let credentials = secret::draw().ok_or(rcgen::Error::RingUnspecified)?;
        Ok(Self { key, own, former: None, credentials: Some(credentials) })
    }

    /// Reads a CA from the output of [`Authority::to_pem`], or from a file with the key and certificate of an external CA.
    ///
    /// # Errors
    /// Fails if the file has no key, or no matching CA certificate.
    pub fn read(file: &[u8]) -> Result<Self, NoAuthority> {
        let key = read_key(file)?;
        let (of_key, others): (Vec<_>, Vec<_>) =
            read(file)?.into_iter().partition(|one| belongs_to(&key, one));
        let (own, cross): (Vec<_>, Vec<_>) = of_key.into_iter().partition(|one| one.is_self_signed);
        // An intermediate CA has no self-signed certificate.
        let own = own.into_iter().next().or_else(|| cross.first().cloned()).ok_or(ReadError::Mismatch)?;
        if !own.is_ca {
            return Err(NoAuthority::NotCa);
        }
        let former = cross.into_iter().find_map(|cross| {
            let own = others.iter().find(|ca| ca.is_self_signed && cross.is_signed_by(ca))?.clone();
            Some(Former { own, cross })
        });
        let key = paired(&key, &own).ok_or(ReadError::Mismatch)?;
        let key = KeyPair::try_from(&key).map_err(|_| ReadError::KeyKind)?;
        Ok(Self { key, own, former, credentials: read_credentials(file) })
    }

    /// Returns the CA as a PEM file, private key included.
    pub fn to_pem(&self) -> String {
        let Facts { subject, not_after_ms, .. } = &self.own;
        let mut file = format!(
            "# {subject}, expires {}. Keep this file secret: it can issue node certificates. Only `taskd cert` reads it.\n{}",
            day(*not_after_ms),
            pem::encode(PRIVATE_KEY, self.key.serialized_der())
        );
        self.append_certificates(&mut file);
        file.extend(self.credentials.as_deref().map(secret::block));
        file
    }

    /// Returns the CA's own certificate.
    pub fn certificate(&self) -> &Facts {
        &self.own
    }

    /// Returns the certificate of the former CA, which is still trusted. `None` unless a renewal is in progress.
    pub fn former(&self) -> Option<&Facts> {
        self.former.as_ref().map(|former| &former.own)
    }

    /// Creates the next CA, cross-signed by this one. This CA's key is no longer needed afterward.
    ///
    /// # Errors
    /// Fails if the system's random number generator fails.
    pub fn renewed(&self, now_ms: u64) -> Result<Self, MakeError> {
        let next = Self::new(now_ms)?;
        let mut vouched = ca(&next.key, now_ms);
        vouched.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        vouched.use_authority_key_identifier_extension = true;
        vouched.not_after = vouched.not_after.min(moment(self.own.not_after_ms));
        let cross = facts(&vouched.signed_by(&next.key, &self.issuer()?)?)?;
        let credentials = self.credentials.clone();
        Ok(Self { former: Some(Former { own: self.own.clone(), cross }), credentials, ..next })
    }

    /// Returns the nodes' ZooKeeper credentials. `None` for a CA that taskd did not create.
    pub fn credentials(&self) -> Option<&str> {
        self.credentials.as_deref()
    }

    /// Generates new ZooKeeper credentials for all node bundles that are issued afterward.
    ///
    /// # Errors
    /// Fails if the system's random number generator fails.
    pub fn with_new_credentials(self) -> Result<Self, MakeError> {
        let credentials = secret::draw().ok_or(rcgen::Error::RingUnspecified)?;
        Ok(Self { credentials: Some(credentials), ..self })
    }

    /// Stops trusting the former CA.
    #[must_use]
    pub fn retired(self) -> Self {
        Self { former: None, ..self }
    }

    /// Creates a key and a certificate that expires after `days`, or with the CA if that is earlier.
    ///
    /// # Errors
    /// Fails if the CA has expired, its name cannot be reproduced, or the system's random number generator fails.
    pub fn issue(&self, to: &Participant, days: u32, now_ms: u64) -> Result<Issued, MakeError> {
        if self.own.not_after_ms <= now_ms {
            return Err(MakeError::Ended(day(self.own.not_after_ms)));
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut wanted = lasting(days, now_ms);
        wanted.not_after = wanted.not_after.min(moment(self.own.not_after_ms));
        wanted.distinguished_name.push(DnType::CommonName, to.name());
        for name in to.dns_names() {
            wanted.subject_alt_names.push(SanType::DnsName(name.try_into()?));
        }
        wanted.is_ca = IsCa::ExplicitNoCa;
        wanted.use_authority_key_identifier_extension = true;
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        wanted.extended_key_usages = match to {
            Participant::Node(_) => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Participant::Client(_) => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        let certificate = wanted.signed_by(&key, &self.issuer()?)?;
        let facts = facts(&certificate)?;
        if !facts.is_signed_by(&self.own) {
            return Err(MakeError::IssuerName);
        }
        let until = day(facts.not_after_ms);
        let mut bundle = format!(
            "# taskd bundle for {to}, expires {until}. Contains a private key: make it readable by its owner only.\n{}\
             # Certificate for {to}, expires {until}, signed by {}\n{}",
            pem::encode(PRIVATE_KEY, key.serialized_der()),
            self.own.subject,
            pem::encode(CERTIFICATE, certificate.der()),
        );
        self.append_certificates(&mut bundle);
        if let (Participant::Node(_), Some(credentials)) = (to, &self.credentials) {
            bundle.push_str(&secret::block(credentials));
        }
        Ok(Issued { bundle, facts })
    }

    /// Returns true if `bundle` matches what this CA would issue now, apart from its key and dates.
    pub fn is_up_to_date(&self, bundle: &Bundle) -> bool {
        let prints = |certificates: &[Facts]| {
            let mut prints: Vec<_> = certificates.iter().map(|one| one.fingerprint.clone()).collect();
            prints.sort();
            prints
        };
        let (between, trusted) = match &self.former {
            Some(former) => (vec![former.cross.clone()], vec![self.own.clone(), former.own.clone()]),
            None => (Vec::new(), vec![self.own.clone()]),
        };
        bundle.own().is_some_and(|own| own.is_signed_by(&self.own))
            && prints(&bundle.chain[1..]) == prints(&between)
            && prints(&bundle.trusted) == prints(&trusted)
    }

    /// Appends the trusted CA certificates and, during a renewal, the cross-signed certificate.
    fn append_certificates(&self, file: &mut String) {
        let mut add = |comment: String, one: &Facts| {
            let pem = one.to_pem();
            file.push_str(&format!("# {comment}, expires {}\n{pem}", day(one.not_after_ms)));
        };
        let own = &self.own.subject;
        if let Some(Former { own: former, cross }) = &self.former {
            add(format!("{own}, cross-signed for peers that trust only {}", former.subject), cross);
        }
        add(format!("Trusted: {own}"), &self.own);
        if let Some(Former { own: former, .. }) = &self.former {
            add(format!("Trusted until retired: {}", former.subject), former);
        }
    }

    fn issuer(&self) -> Result<Issuer<'static, &KeyPair>, rcgen::Error> {
        Issuer::from_ca_cert_der(&self.own.der, &self.key)
    }
}

/// A newly issued certificate.
pub struct Issued {
    /// PEM file with everything that the participant needs, private key included.
    pub bundle: String,
    /// Contents of the certificate.
    pub facts: Facts,
}

impl fmt::Debug for Issued {
    /// Omits the bundle, because it contains the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("facts", &self.facts).finish_non_exhaustive()
    }
}

/// Returns the parameters of a CA. The name is unique, because TLS looks up CAs by name.
fn ca(key: &KeyPair, now_ms: u64) -> CertificateParams {
    let [a, b, c, ..] = <[u8; 32]>::from(Sha256::digest(key.subject_public_key_info()));
    let mut wanted = lasting(CA_DAYS, now_ms);
    wanted
        .distinguished_name
        .push(DnType::CommonName, format!("taskd CA {} {a:02x}{b:02x}{c:02x}", day(now_ms)));
    wanted.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    wanted.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    wanted
}

/// Returns parameters for a certificate without names.
fn lasting(days: u32, now_ms: u64) -> CertificateParams {
    let mut wanted = CertificateParams::default();
    wanted.distinguished_name = rcgen::DistinguishedName::new();
    wanted.not_before = moment(now_ms) - BACKDATED;
    wanted.not_after = moment(now_ms).saturating_add(Duration::days(days.into()));
    wanted
}

fn facts(certificate: &rcgen::Certificate) -> Result<Facts, MakeError> {
    Facts::of(certificate.der()).ok_or(MakeError::Damaged)
}

/// Converts `ms` since 1970 to a time in whole seconds. An out-of-range value becomes the Unix epoch.
fn moment(ms: u64) -> OffsetDateTime {
    let seconds = i64::try_from(ms / 1_000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Formats `ms` since 1970 as a day: `2027-03-01`.
pub fn day(ms: u64) -> String {
    moment(ms).date().to_string()
}

/// Formats `ms` since 1970 as a time: `2027-03-01 08:00:00 UTC`.
pub fn timestamp(ms: u64) -> String {
    let (hour, minute, second) = moment(ms).to_hms();
    format!("{} {hour:02}:{minute:02}:{second:02} UTC", day(ms))
}
