//! Authorization: decides whether a client may publish, subscribe or receive, and reports the deciding rule.
//!
//! Three lists are evaluated in order, and the first matching rule decides: the node's ordered rules ([`ordered`]), the
//! tenant's ordered rules, and the tenant's Mosquitto-style ACL ([`mosquitto`]). A [`Policy`] holds the lists for one
//! tenant. [`Policy::resolve`] selects a client's rules and fills in their placeholders, once per session.
//! [`Principal::check`] is the hot path. A client gets its own copy only of a few rules; it shares longer lists, which
//! are indexed by topic.
//!
//! Subscribing is checked less strictly than receiving. A filter is refused only if it could never deliver a message: a
//! deny rule covers it entirely, or no allow rule overlaps it. Any other filter is accepted, and each delivery is
//! checked against its topic with [`Access::Receive`]. A shared subscription needs more: see [`joining`].

pub mod client_binding;
mod clients;
mod condition;
mod credential;
pub mod denied;
mod glob;
mod index;
pub mod joining;
pub mod mosquitto;
mod narrowing;
pub mod network;
pub mod ordered;
mod policy;
mod principal;
pub mod private_topics;
pub mod reading;

mod shadowing;
mod shared;
pub mod template;

pub use credential::CredentialRule;
pub use denied::{Denials, Denied};
pub use glob::glob_matches;
pub use mosquitto::{Acl, Grant, Rule, Subject};
pub use network::Network;
pub use ordered::{Action, Conditions, Effect, OrderedRule, QosSet, RuleList};
pub use policy::{Policy, Who};
pub use principal::{Access, Layer, Principal, Request, Verdict};
pub use template::{Template, TemplateError};

#[cfg(test)]
mod long_list_tests;
#[cfg(test)]
mod tests;
