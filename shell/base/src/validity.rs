//! A certificate's period of validity, and when its end deserves a warning.

use crate::timestamp::rfc3339;
use std::fmt;
use x509_parser::prelude::X509Certificate;

const LONGEST_WARNING_SECS: u64 = 30 * 86_400;
/// ACME clients renew when a third of the lifetime is left, or earlier.
const WARNING_PART: u64 = 4;
/// How the text of an [`OverdueRenewal`] starts if the certificate has expired.
pub const EXPIRED_AT: &str = "expired at";

/// Times are seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    begins: u64,
    expires: u64,
}

impl Validity {
    pub fn of(certificate: &X509Certificate<'_>) -> Validity {
        Validity {
            begins: certificate.validity().not_before.timestamp().try_into().unwrap_or(0),
            expires: certificate.validity().not_after.timestamp().try_into().unwrap_or(0),
        }
    }

    pub const fn expires(self) -> u64 {
        self.expires
    }

    /// From this time on, its renewal is overdue.
    pub fn renewal_due(self) -> u64 {
        self.expires - (self.expires.saturating_sub(self.begins) / WARNING_PART).min(LONGEST_WARNING_SECS)
    }

    /// `None` before [`Validity::renewal_due`].
    pub fn overdue_renewal(self, now_secs: u64) -> Option<OverdueRenewal> {
        let overdue = OverdueRenewal { is_expired: self.expires <= now_secs, expires: self.expires };
        (now_secs >= self.renewal_due()).then_some(overdue)
    }
}

/// The end of a certificate that needs renewing. Its text is "expires at" or "expired at", and the time.
#[derive(Clone, Copy, Debug)]
pub struct OverdueRenewal {
    pub is_expired: bool,
    expires: u64,
}

impl fmt::Display for OverdueRenewal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.is_expired { EXPIRED_AT } else { "expires at" };
        write!(f, "{verb} {}", rfc3339(self.expires.saturating_mul(1000)))
    }
}
