//! The metrics of a certificate. Listeners, tenants' host names and the cluster share them, so that the same alerts apply.

use crate::metrics::{Labels, Samples};
use mast_base::validity::Validity;

pub fn write_validity(validity: Validity, labels: Labels<'_>, out: &mut Samples) {
    let help = "When a listener's certificate expires.";
    out.gauge("mast_certificate_expiry_timestamp_seconds", help, labels, validity.expires());
    let help = "When the alarm for a listener's certificate begins.";
    out.gauge("mast_certificate_renewal_due_timestamp_seconds", help, labels, validity.renewal_due());
}
