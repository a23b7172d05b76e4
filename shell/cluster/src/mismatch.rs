//! Tells the operator how to fix a refused connection between two members.

use crate::credentials::Credentials;
use mast_config::Cluster;
use mast_nats::leaf::{Distrust, Mismatch};

/// Where a node's certificate comes from.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Tls {
    #[default]
    Off,
    Files,
    Token,
}

impl Tls {
    pub fn of(cluster: &Cluster, credentials: &Credentials) -> Tls {
        match (credentials.authority(), &cluster.tls_cert) {
            (Some(_), _) => Tls::Token,
            (None, Some(_)) => Tls::Files,
            (None, None) => Tls::Off,
        }
    }
}

pub(crate) fn hint(mismatch: &Mismatch, peer: &str, tls: Tls) -> String {
    const REMEDY: &str =
        "give all members the same cluster token, or set cluster.tls_cert on all of them or on none";
    match (mismatch, tls) {
        (Mismatch::WrongPort, _) => {
            format!(
                "{peer} accepts no edges on that port: cluster.join must name the core nodes' cluster.leaf_port"
            )
        }
        (Mismatch::UnexpectedTls, _) => format!("{peer} uses TLS, but this node does not: {REMEDY}"),
        (Mismatch::MissingTls, _) => format!("{peer} does not use TLS, but this node does: {REMEDY}"),
        (Mismatch::TheirCertificate(Distrust::UnknownAuthority, _), Tls::Token) => format!(
            "{peer} has the token of another cluster, or one of both has missed a step of a rotation: give all members \
             the same token"
        ),
        (Mismatch::TheirCertificate(Distrust::NotYetValid, cause), Tls::Token) => {
            format!("this node rejects the certificate of {peer} ({cause}): correct the clock here or there")
        }
        (Mismatch::TheirCertificate(Distrust::Other, cause), Tls::Token) => format!(
            "this node rejects the certificate of {peer} ({cause}): dial it by an address that its token or its \
             cluster.cores lists"
        ),
        (Mismatch::TheirCertificate(_, cause), _) => format!(
            "this node rejects the certificate of {peer} ({cause}): check cluster.tls_cert there and cluster.tls_ca here"
        ),
        (Mismatch::OwnCertificate(cause), Tls::Token) => format!(
            "{peer} rejects this node's certificate ({cause}): it has the token of another cluster or none, a wrong \
             clock, or dials an address that the token does not list"
        ),
        (Mismatch::OwnCertificate(cause), _) => format!(
            "{peer} rejects this node's certificate ({cause}): check cluster.tls_cert here and cluster.tls_ca there"
        ),
        (Mismatch::Secret, _) => format!(
            "{peer} has a different secret: cluster.secret must be the same on all members, except during its rotation"
        ),
    }
}
