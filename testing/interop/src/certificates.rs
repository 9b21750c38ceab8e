//! Generates a CA and a broker certificate for one row.

use std::path::{Path, PathBuf};

use anyhow::Context;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

#[derive(Debug)]
pub(crate) struct CertificateFiles {
    pub(crate) authority: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// Generates the files in `directory`.
pub(crate) fn write(directory: &Path) -> anyhow::Result<CertificateFiles> {
    let mut params = CertificateParams::new([])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let (key, server_key) = (KeyPair::generate()?, KeyPair::generate()?);
    let authority = params.self_signed(&key)?.pem();
    let signed =
        CertificateParams::new(["broker".to_owned()])?.signed_by(&server_key, &Issuer::new(params, key))?;
    let put = |name: &str, text: String| {
        let path = directory.join(name);
        std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))?;
        anyhow::Ok(path)
    };
    Ok(CertificateFiles {
        authority: put("ca.pem", authority)?,
        certificate: put("server.pem", signed.pem())?,
        key: put("server.key", server_key.serialize_pem())?,
    })
}
