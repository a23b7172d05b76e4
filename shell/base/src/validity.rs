//! A certificate's period of validity, and when its end deserves a warning.

use x509_parser::prelude::X509Certificate;

const LONGEST_WARNING_SECS: u64 = 30 * 86_400;
/// ACME clients renew when a third of the lifetime is left, or earlier.
const WARNING_PART: u64 = 4;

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
}
