//! Verifies a port's own certificate as the other side will, and explains failures in an operator's terms.

use std::sync::{Arc, OnceLock};

use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, Error, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::time::ASN1Time;

use super::{provider, server_name};

const HOUR_S: i64 = 3600;
const DAY_S: i64 = 24 * HOUR_S;

const IS_CA: &str = "the certificate is a CA certificate (CA:TRUE), which cannot identify a node; create one with \
     `raftline init`, or pass `-addext basicConstraints=CA:FALSE` to `openssl req`";
const NO_NAMES: &str = "the certificate has no subjectAltName; create an X.509 v3 certificate that lists the node's \
     host names and addresses there, for example with `raftline init`";

/// The certificates of one port.
#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    /// The port's own certificate, followed by any intermediates.
    chain: Arc<[CertificateDer<'static>]>,
    trusted: Arc<[CertificateDer<'static>]>,
    has_valid_chain: Arc<OnceLock<()>>,
}

impl PartialEq for Certificates {
    fn eq(&self, other: &Certificates) -> bool {
        self.chain == other.chain && self.trusted == other.trusted
    }
}

/// When a certificate expires.
#[derive(Debug)]
pub(crate) struct Expiry {
    subject: String,
    start: ASN1Time,
    end: ASN1Time,
}

impl Certificates {
    pub(super) fn new(chain: Vec<CertificateDer<'static>>, trusted: Vec<CertificateDer<'static>>) -> Self {
        Certificates {
            chain: chain.into(),
            trusted: trusted.into(),
            has_valid_chain: Arc::default(),
        }
    }

    /// The earliest expiry among the chain and the trusted CA that issued it.
    pub(crate) fn expiry(&self) -> Option<Expiry> {
        let chain: Vec<_> = self.chain.iter().filter_map(parse).collect();
        let issuer = chain.last()?.issuer().as_raw();
        let trusted = self.trusted.iter().filter_map(parse);
        let issuers = trusted.filter(|ca| ca.subject().as_raw() == issuer);
        let root = issuers.map(|ca| Expiry::of(&ca)).max_by_key(Expiry::unix_time);
        chain
            .iter()
            .map(Expiry::of)
            .chain(root)
            .min_by_key(Expiry::unix_time)
    }

    /// Checks what every client requires of a server's certificate.
    pub(crate) fn check_for_clients(&self) -> Result<(), String> {
        let own = self.own()?;
        let (now, validity) = (ASN1Time::now(), own.validity());
        if now > validity.not_after {
            return Err(format!(
                "the certificate expired on {}; renew it",
                date(validity.not_after)
            ));
        }
        if now < validity.not_before {
            let start = date(validity.not_before);
            return Err(format!(
                "the certificate is not valid before {start}; check this machine's clock"
            ));
        }
        match own.extended_key_usage() {
            Ok(Some(usage)) if !usage.value.server_auth => Err(lacks_usage("serverAuth")),
            _ => Ok(()),
        }
    }

    /// Checks what raftline's own clients require in addition. `redis-cli` is more lenient.
    pub(crate) fn check_extensions(&self) -> Result<(), String> {
        let own = self.own()?;
        match own.subject_alternative_name() {
            _ if own.is_ca() => Err(IS_CA.into()),
            Ok(None) => Err(NO_NAMES.into()),
            _ => Ok(()),
        }
    }

    /// Checks what a peer requires of the certificate in both directions, apart from its names and its issuer.
    pub(crate) fn check_for_any_peer(&self) -> Result<(), String> {
        self.check_extensions()?;
        self.check_for_clients()?;
        for certificate in self.chain.iter().filter_map(parse) {
            if matches!(certificate.extended_key_usage(), Ok(Some(usage)) if !usage.value.client_auth) {
                return Err(lacks_usage("clientAuth"));
            }
        }
        Ok(())
    }

    /// Checks that nodes which trust the same CAs accept the certificate in both directions, apart from its names.
    pub(crate) fn check_for_peers(&self) -> Result<(), String> {
        self.check_for_any_peer()?;
        // Every status request comes here, and verifying signatures takes too long to repeat.
        if self.has_valid_chain.get().is_none() {
            self.verify_chain().map_err(|error| explain(&error))?;
            self.has_valid_chain.get_or_init(|| ());
        }
        Ok(())
    }

    /// Checks that the certificate is valid for the host in `HOST:PORT`.
    pub(crate) fn check_host(&self, address: &str) -> Result<(), String> {
        let name = server_name(address).map_err(|error| format!("{address}: {error}"))?;
        let own = self.chain.first().ok_or(Error::NoCertificatesPresented);
        let verified = own.and_then(|own| verify_server_name(&ParsedCertificate::try_from(own)?, &name));
        verified.map_err(|error| explain(&error))
    }

    pub(crate) fn is_not_valid_yet(&self) -> bool {
        self.own()
            .is_ok_and(|own| ASN1Time::now() < own.validity().not_before)
    }

    pub(crate) fn shares_a_ca_with(&self, other: &Certificates) -> bool {
        self.trusted.iter().any(|ca| other.trusted.contains(ca))
    }

    fn own(&self) -> Result<X509Certificate<'_>, &'static str> {
        self.chain
            .first()
            .and_then(parse)
            .ok_or("the certificate is malformed")
    }

    fn verify_chain(&self) -> Result<(), Error> {
        let (own, intermediates) = self.chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.trusted.iter().cloned());
        let (own, algorithms) = (
            ParsedCertificate::try_from(own)?,
            provider().signature_verification_algorithms.all,
        );
        verify_server_cert_signed_by_trust_anchor(&own, &roots, intermediates, UnixTime::now(), algorithms)
    }
}

impl Expiry {
    fn of(certificate: &X509Certificate<'_>) -> Expiry {
        Expiry {
            subject: certificate.subject().to_string(),
            start: certificate.validity().not_before,
            end: certificate.validity().not_after,
        }
    }

    pub(crate) fn unix_time(&self) -> i64 {
        self.end.timestamp()
    }

    /// A warning during the last quarter of the lifetime: at least an hour, and at most 30 days, before the end. Tools
    /// that renew short-lived certificates do so before that.
    pub(crate) fn warning(&self) -> Option<String> {
        let notice_s = ((self.unix_time() - self.start.timestamp()) / 4).clamp(HOUR_S, 30 * DAY_S);
        let left_s = self.unix_time() - ASN1Time::now().timestamp();
        let verb = if left_s < 0 { "expired on" } else { "expires on" };
        (left_s <= notice_s).then(|| {
            let (subject, end) = (&self.subject, date(self.end));
            format!("the certificate {subject:?} {verb} {end}; renew it (raftline init --renew)")
        })
    }
}

/// Rewords the errors that commonly made certificates cause.
pub(super) fn explain(error: &Error) -> String {
    let Error::InvalidCertificate(error) = error else {
        return error.to_string();
    };
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the certificate was not issued by a trusted CA; check the CA file, and append any intermediate \
             certificates to the certificate file"
                .into()
        }
        CertificateError::BadEncoding => "the certificate is malformed".into(),
        // rustls does not export the type of these causes.
        CertificateError::Other(cause) => match format!("{:?}", cause.0).as_str() {
            "CaUsedAsEndEntity" => IS_CA.into(),
            "UnsupportedCertVersion" => NO_NAMES.into(),
            cause => format!("the certificate is invalid: {cause}"),
        },
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!(
                "the certificate has an unsupported signature; its CA must use SHA-2 and {}",
                super::KEY_TYPES
            )
        }
        error => format!("invalid certificate: {error}"),
    }
}

fn lacks_usage(usage: &str) -> String {
    format!("the certificate's extendedKeyUsage does not include {usage}; issue one that does")
}

pub(super) fn parse<'a>(der: &'a CertificateDer<'static>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(der)
        .ok()
        .map(|(_, certificate)| certificate)
}

fn date(time: ASN1Time) -> String {
    let time = time.to_datetime();
    format!("{} at {:02}:{:02} UTC", time.date(), time.hour(), time.minute())
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
    use time::{Duration, OffsetDateTime};

    use super::*;

    type Edit = fn(&mut CertificateParams);

    fn in_days(days: i64) -> OffsetDateTime {
        OffsetDateTime::now_utc() + Duration::days(days)
    }

    /// A root, an intermediate and a node's certificate. `edit` changes the one at index `edited`.
    fn issue(edited: usize, edit: Edit) -> Certificates {
        let (mut chain, mut issuer) = (Vec::new(), None::<Issuer<'_, KeyPair>>);
        for (at, name) in ["root", "intermediate", "node"].into_iter().enumerate() {
            let (mut params, key) = (
                CertificateParams::new([name.to_string()]).unwrap(),
                KeyPair::generate().unwrap(),
            );
            params.distinguished_name.push(DnType::CommonName, name);
            if name != "node" {
                params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            }
            if at == edited {
                edit(&mut params);
            }
            let signed = match &issuer {
                Some(issuer) => params.signed_by(&key, issuer),
                None => params.self_signed(&key),
            };
            chain.insert(0, signed.unwrap().der().clone());
            issuer = Some(Issuer::new(params, key));
        }
        let trusted = chain.split_off(2);
        Certificates::new(chain, trusted)
    }

    #[test]
    fn certificates_that_peers_would_reject_are_explained() {
        let good = issue(2, |_| ());
        assert_eq!(good.check_for_peers().and(good.check_host("node:1")), Ok(()));
        assert!(
            good.check_host("[::1]:1")
                .unwrap_err()
                .contains("not valid for name \"::1\"")
        );
        let other_ca = Certificates::new(good.chain.to_vec(), issue(2, |_| ()).trusted.to_vec());
        for (bad, expected) in [
            (issue(2, |it| it.not_after = in_days(-1)), "expired on"),
            (issue(1, |it| it.not_after = in_days(-1)), "expired"),
            (issue(2, |it| it.not_before = in_days(1)), "clock"),
            (issue(2, |it| it.subject_alt_names.clear()), "subjectAltName"),
            (
                issue(2, |it| it.extended_key_usages = vec![ServerAuth]),
                "clientAuth",
            ),
            (
                issue(2, |it| it.extended_key_usages = vec![ClientAuth]),
                "serverAuth",
            ),
            (
                Certificates::new(good.trusted.to_vec(), good.trusted.to_vec()),
                "CA:TRUE",
            ),
            (
                Certificates::new(good.chain[..1].to_vec(), good.trusted.to_vec()),
                "intermediate",
            ),
            (other_ca, "trusted CA"),
        ] {
            let error = bad.check_for_peers().unwrap_err();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }

    #[test]
    fn the_first_certificate_to_expire_is_reported_in_time() {
        let warning = |edited, edit: Edit| issue(edited, edit).expiry().unwrap().warning();
        for (at, name) in ["root", "intermediate", "node"].into_iter().enumerate() {
            assert_eq!(warning(at, |it| it.not_after = in_days(31)), None);
            let text = warning(at, |it| it.not_after = in_days(29)).unwrap();
            assert!(text.contains(&format!("\"CN={name}\" expires on")), "{text}");
        }
        assert_eq!(
            warning(2, |it| (it.not_before, it.not_after) = (in_days(-4), in_days(2))),
            None
        );
    }
}
