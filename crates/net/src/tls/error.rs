//! Errors in certificates and keys.

/// Why certificates or a key cannot be used. The text does not name the file: the caller that read it does.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A PEM text without a certificate.
    #[error("it has no certificate in PEM form")]
    NoCertificate,
    /// A corrupt or truncated certificate.
    #[error("certificate {number} in it is damaged: {reason}")]
    CertificateDamaged {
        /// The certificate's position in the file, from 1.
        number: usize,
        /// The reason.
        reason: String,
    },
    /// A PEM text without a private key.
    #[error("it has no private key in PEM form")]
    NoKey,
    /// A private key that is corrupt, truncated, or of an unsupported type.
    #[error("its private key cannot be used: {0}")]
    KeyUnusable(String),
    /// An encrypted key and no password.
    #[error("its private key is encrypted, and there is no password for it")]
    PasswordMissing,
    /// The password does not decrypt the key.
    #[error("wrong password for its private key")]
    PasswordWrong,
    /// An unsupported key encryption.
    #[error(
        "its private key is encrypted by {0}, which is not known here. `openssl pkcs8 -topk8 -in old.key -out new.key` writes it anew; \
         OpenSSL 3 may want `-provider legacy -provider default` as well"
    )]
    EncryptionUnknown(String),
    /// An unsupported key format.
    #[error(
        "its private key is written as {0:?}. `openssl pkcs8 -topk8 -in old.key -out new.key` writes it as TLS takes it, or \
         `ssh-keygen -p -m PKCS8 -f copy.key` if it comes from OpenSSH"
    )]
    KeyKindUnknown(String),
    /// The certificate does not match the key, for example midway through replacing both files.
    #[error("the certificate belongs to another private key")]
    KeyOfAnother,
    /// Certificates that are unusable as CAs.
    #[error("these certificates cannot be trusted: {0}")]
    TrustUnusable(String),
}
