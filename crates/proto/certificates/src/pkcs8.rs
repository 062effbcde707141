//! Converts private keys to the PKCS#8 encoding that `ring` requires.
//!
//! `ring` rejects EC keys without the optional public key, as Java writes them, and scalars that are not padded to the size of
//! the curve. `rcgen` also rejects SEC1 and PKCS#1, which cfssl, step and Vault write.

use rustls_pki_types::PrivateKeyDer;
use yasna::models::ObjectIdentifier;
use yasna::{ASN1Result, DERWriter, Tag};

use crate::error::ReadError;

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC: &[u64] = &[1, 2, 840, 10_045, 2, 1];
/// P-256 and P-384, each with the size of its scalars in bytes.
const CURVES: [(&[u64], usize); 2] = [(&[1, 2, 840, 10_045, 3, 1, 7], 32), (&[1, 3, 132, 0, 34], 48)];
/// First byte of an uncompressed point.
const UNCOMPRESSED: u8 = 4;

/// An EC private key (RFC 5915).
pub(crate) struct EcKey {
    scalar: Vec<u8>,
    /// `None` if the key has explicit curve parameters.
    curve: Option<ObjectIdentifier>,
    public: Option<Vec<u8>>,
}

impl EcKey {
    /// Parses a key in SEC1 or PKCS#8. `None` if it is malformed or not an EC key.
    pub(crate) fn parse(key: &PrivateKeyDer<'_>) -> Option<Self> {
        match key {
            PrivateKeyDer::Sec1(key) => Self::from_sec1(key.secret_sec1_der()).ok(),
            PrivateKeyDer::Pkcs8(key) => Self::from_pkcs8(key.secret_pkcs8_der()),
            _ => None,
        }
    }

    fn from_sec1(der: &[u8]) -> ASN1Result<Self> {
        yasna::parse_ber(der, |key| {
            key.read_sequence(|fields| {
                fields.next().read_u8()?;
                let scalar = fields.next().read_bytes()?;
                let parameters = fields
                    .read_optional(|field| field.read_tagged(Tag::context(0), |value| value.read_der()))?;
                let public = fields.read_optional(|field| {
                    field.read_tagged(Tag::context(1), |value| value.read_bitvec_bytes())
                })?;
                let curve = parameters.as_deref().and_then(named_curve);
                Ok(Self { scalar, curve, public: public.map(|(point, _)| point) })
            })
        })
    }

    fn from_pkcs8(der: &[u8]) -> Option<Self> {
        let parsed = yasna::parse_ber(der, |key| {
            key.read_sequence(|fields| {
                fields.next().read_u8()?;
                let algorithm =
                    fields.next().read_sequence(|id| Ok((id.next().read_oid()?, id.next().read_der()?)))?;
                let sec1 = fields.next().read_bytes()?;
                // Attributes, and the public key of version 2.
                while fields.read_optional(|field| field.read_der())?.is_some() {}
                Ok((algorithm, sec1))
            })
        });
        let ((_, parameters), sec1) =
            parsed.ok().filter(|((algorithm, _), _)| algorithm.components() == EC)?;
        Some(Self { curve: named_curve(&parameters), ..Self::from_sec1(&sec1).ok()? })
    }

    /// Checks that TLS supports the curve and its encoding.
    pub(crate) fn check(&self) -> Result<(), ReadError> {
        let is_compressed = self.public.as_ref().is_some_and(|point| point.first() != Some(&UNCOMPRESSED));
        match self.curve {
            Some(_) if self.padded_scalar().is_none() => Err(ReadError::KeyKind),
            Some(_) if !is_compressed => Ok(()),
            _ => Err(ReadError::KeyEncoding),
        }
    }

    /// Encodes the key as PKCS#8, with `public` as its public key. `None` if the curve is not supported.
    pub(crate) fn with_public_key(&self, public: &[u8]) -> Option<Vec<u8>> {
        let (curve, scalar) = (self.curve.as_ref()?, self.padded_scalar()?);
        let sec1 = yasna::construct_der(|key| {
            key.write_sequence(|fields| {
                fields.next().write_u8(1);
                fields.next().write_bytes(&scalar);
                fields.next().write_tagged(Tag::context(1), |value| {
                    value.write_bitvec_bytes(public, public.len() * 8)
                });
            });
        });
        Some(wrap(EC, |parameters| parameters.write_oid(curve), &sec1))
    }

    /// Returns the scalar in the size of the curve. `None` if the curve is not supported, or the scalar is too large.
    fn padded_scalar(&self) -> Option<Vec<u8>> {
        let curve = self.curve.as_ref()?.components();
        let (_, size) = CURVES.into_iter().find(|(known, _)| known == curve)?;
        let digits: Vec<u8> = self.scalar.iter().copied().skip_while(|byte| *byte == 0).collect();
        Some([vec![0; size.checked_sub(digits.len())?], digits].concat())
    }
}

/// Encodes a PKCS#1 key as PKCS#8.
pub(crate) fn of_rsa(pkcs1: &[u8]) -> Vec<u8> {
    wrap(RSA, |parameters| parameters.write_null(), pkcs1)
}

fn named_curve(parameters: &[u8]) -> Option<ObjectIdentifier> {
    yasna::parse_ber(parameters, |value| value.read_oid()).ok()
}

fn wrap(algorithm: &[u64], parameters: impl FnOnce(DERWriter<'_>), key: &[u8]) -> Vec<u8> {
    yasna::construct_der(|info| {
        info.write_sequence(|fields| {
            fields.next().write_u8(0);
            fields.next().write_sequence(|id| {
                id.next().write_oid(&ObjectIdentifier::from_slice(algorithm));
                parameters(id.next());
            });
            fields.next().write_bytes(key);
        });
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Old versions of Go strip leading zeros, and some versions of Java add a sign byte.
    #[test]
    fn scalars_are_padded_to_the_size_of_the_curve() {
        let padded = |scalar: Vec<u8>| {
            let curve = Some(ObjectIdentifier::from_slice(CURVES[0].0));
            EcKey { scalar, curve, public: None }.padded_scalar()
        };
        assert_eq!(padded(vec![7; 31]), Some([vec![0], vec![7; 31]].concat()));
        assert_eq!(padded([vec![0], vec![0xff; 32]].concat()), Some(vec![0xff; 32]));
        assert_eq!(padded(vec![7; 33]), None);
    }
}
