//! The cluster's private certificate authority.

use std::time::Duration;

use anyhow::Context;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use time::OffsetDateTime;
use x509_parser::pem::Pem;

use super::files::Files;
use super::host::{ExtraName, Host};

pub(super) const CERTIFICATE_FILE: &str = "ca.pem";
const KEY_FILE: &str = "ca.key";

const CA_LIFETIME: Duration = Duration::from_secs(20 * 365 * 86_400);
/// Certificates start this far in the past, for machines whose clocks are behind.
const BACKDATING: Duration = Duration::from_secs(3600);

pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    /// The lifetime of the certificates that it issues.
    lifetime: Duration,
}

impl Authority {
    pub(super) fn create(files: &mut Files, cluster: &str, lifetime: Duration) -> anyhow::Result<Authority> {
        let mut params = params("raftline CA", Vec::new(), CA_LIFETIME)?;
        params.distinguished_name.push(DnType::OrganizationName, cluster);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        let pem = params.self_signed(&key)?.pem();
        files.add(CERTIFICATE_FILE, pem.clone());
        files.add(KEY_FILE, key.serialize_pem());
        let issuer = Issuer::new(params, key);
        Ok(Authority {
            issuer,
            pem,
            lifetime,
        })
    }

    pub(super) fn load(files: &Files, lifetime: Duration) -> anyhow::Result<Authority> {
        let path = files.path(KEY_FILE).display().to_string();
        let key = KeyPair::from_pem(&files.read(KEY_FILE)?)
            .with_context(|| format!("{path} is not a valid PEM key"))?;
        let pem = files.read(CERTIFICATE_FILE)?;
        // The file holds two CAs while one replaces the other.
        let has_key = |section: &Pem| {
            section
                .parse_x509()
                .is_ok_and(|ca| *ca.public_key().subject_public_key.data == *key.public_key_raw())
        };
        let section = Pem::iter_from_buffer(pem.as_bytes())
            .map_while(Result::ok)
            .find(has_key);
        let section = section
            .with_context(|| format!("{path} is not the key of any certificate in {CERTIFICATE_FILE}"))?;
        let issuer = Issuer::from_ca_cert_der(&section.contents.as_slice().into(), key)?;
        Ok(Authority {
            issuer,
            pem,
            lifetime,
        })
    }

    pub(super) fn pem(&self) -> &str {
        &self.pem
    }

    /// Adds new keys and certificates for a node's two ports to `directory`.
    pub(super) fn issue(
        &self,
        files: &mut Files,
        directory: &str,
        id: u64,
        host: &Host,
        extra_names: &[ExtraName],
    ) -> anyhow::Result<()> {
        let mut issue = |port: &str, hosts: &[&str], usages: &[ExtendedKeyUsagePurpose]| {
            let hosts = hosts.iter().map(ToString::to_string).collect();
            let mut params = params(&format!("raftline node {id} {port} port"), hosts, self.lifetime)?;
            params.is_ca = IsCa::ExplicitNoCa;
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages = usages.to_vec();
            params.use_authority_key_identifier_extension = true;
            let key = KeyPair::generate()?;
            files.add(
                &format!("{directory}/{port}.pem"),
                params.signed_by(&key, &self.issuer)?.pem(),
            );
            files.add(&format!("{directory}/{port}.key"), key.serialize_pem());
            anyhow::Ok(())
        };
        issue("peer", &[host.name()], &[ServerAuth, ClientAuth])?;
        let mut names = vec![host.name(), "localhost", "127.0.0.1", "::1"];
        names.extend(extra_names.iter().map(ExtraName::as_str));
        issue("client", &names, &[ServerAuth])
    }
}

fn params(name: &str, hosts: Vec<String>, lifetime: Duration) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = (now - BACKDATING, now + lifetime);
    Ok(params)
}
