//! Translates between a backend's topics, which start with a tenant's name, and the topics within that tenant.
//!
//! No other code moves a message across a tenant's boundary. An outbound message gets the name of the link that it came from,
//! whatever it contains. An inbound message and its Response Topic must name the same tenant.

use crate::codec::{Property, Props, PropsBuf, prop_id};
use alloc::string::String;
use alloc::vec::Vec;

/// The topic and the forwarded properties of a message to the backend.
#[derive(Debug, Default)]
pub(super) struct Outbound {
    pub topic: String,
    pub props: Vec<u8>,
}

impl Outbound {
    /// Returns false if the Response Topic becomes too long.
    pub fn set(&mut self, tenant: &str, name: &str, props: Props<'_>) -> bool {
        self.topic.clear();
        self.topic.extend([tenant, "/", name]);
        self.props.clear();
        let Some(response) = props.response_topic() else {
            props.forwardable(&mut self.props);
            return true;
        };
        let Some(replaced) = with_response_topic(props, &[tenant, "/", response].concat()) else {
            return false;
        };
        replaced.as_props().forwardable(&mut self.props);
        true
    }
}

/// A publish of the backend, as its tenant gets it.
#[derive(Debug)]
pub(super) struct Inbound<'a> {
    pub tenant: &'a str,
    pub topic: &'a str,
    pub props: PropsBuf,
}

impl<'a> Inbound<'a> {
    /// `None` if the topic names no tenant, or the Response Topic is outside that tenant.
    pub fn parse(name: &'a str, props: Props<'_>) -> Option<Inbound<'a>> {
        let (tenant, topic) = split(name)?;
        let response = match props.response_topic() {
            Some(response) => split(response).filter(|(own, _)| *own == tenant)?.1,
            None => "",
        };
        Some(Inbound { tenant, topic, props: with_response_topic(props, response)? })
    }
}

fn split(name: &str) -> Option<(&str, &str)> {
    name.split_once('/').filter(|(_, topic)| !topic.is_empty())
}

/// Replaces the Response Topic, if there is one, and removes the Topic Alias, which belongs to one connection.
fn with_response_topic(props: Props<'_>, response: &str) -> Option<PropsBuf> {
    let mut replaced = PropsBuf::new();
    for property in props.iter() {
        match property.id() {
            prop_id::TOPIC_ALIAS => {}
            prop_id::RESPONSE_TOPIC => replaced.push(&Property::ResponseTopic(response)).ok()?,
            _ => replaced.push(&property).ok()?,
        }
    }
    Some(replaced)
}
