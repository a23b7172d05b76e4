//! Removing a grant from a rule list, an ACL file or a credential never allows more.

use mast_core::authz::{
    Acl, Action, Conditions, CredentialRule, Effect, Grant, OrderedRule, Policy, QosSet, Request, Rule,
    RuleList, Subject, Template, Who,
};
use mast_core::identity::Claims;
use mast_core::message::QoS;
use mast_core::rng::Rng;

const FILTERS: [&str; 8] = ["#", "a", "a/#", "a/b", "+/b", "%u/#", "a/%c", "$SYS/#"];
const TOPICS: [&str; 5] = ["a", "a/b", "b/b", "a/b/c", "$SYS/x"];
const CLIENTS: [(Option<&str>, &str); 5] =
    [(None, "b"), (Some("a"), "b"), (Some("a/b"), "b"), (Some("+"), "b"), (Some("b"), "#")];

/// The rules of the node, the credential, the tenant and the ACL file. `None` is a list that does not exist.
type Lists = [Option<Vec<CredentialRule>>; 4];

fn pick<T: Copy>(rng: &mut Rng, of: &[T]) -> T {
    of[rng.next_u64() as usize % of.len()]
}

fn random_list(rng: &mut Rng) -> Option<Vec<CredentialRule>> {
    let length = pick(rng, &[None, None, None, Some(1), Some(2), Some(4)])?;
    let rule = |_| CredentialRule {
        effect: pick(rng, &[Effect::Allow, Effect::Allow, Effect::Deny]),
        action: pick(rng, &[Action::Publish, Action::Subscribe, Action::All]),
        topic: pick(rng, &FILTERS).to_owned(),
        exact: false,
        qos: pick(rng, &[QosSet::ANY, QosSet::ANY, QosSet::of(&[QoS::AtMostOnce])]),
        retain: None,
    };
    Some((0..length).map(rule).collect())
}

fn ordered(rules: &[CredentialRule]) -> RuleList {
    let convert = |rule: &CredentialRule| OrderedRule {
        name: "rule".into(),
        origin: "".into(),
        effect: rule.effect,
        action: rule.action,
        topics: vec![Template::parse(&rule.topic).expect("a template")],
        conditions: Conditions::default(),
        qos: rule.qos,
        retain: rule.retain,
    };
    RuleList::new(rules.iter().map(convert).collect())
}

fn acl_file(rules: &[CredentialRule]) -> Acl {
    let convert = |rule: &CredentialRule| Rule {
        subject: if rule.qos == QosSet::ANY { Subject::Pattern } else { Subject::User("a".into()) },
        grant: match (rule.effect, rule.action) {
            (Effect::Deny, _) => Grant::Deny,
            (_, Action::Publish) => Grant::Write,
            (_, Action::Subscribe) => Grant::Read,
            _ => Grant::ReadWrite,
        },
        filter: rule.topic.clone(),
        line: 1,
    };
    Acl::new(rules.iter().map(convert).collect())
}

/// Every allowed request, with the index of its client.
fn allowed(
    [node, credential, tenant, file]: &Lists,
    allow_otherwise: bool,
) -> Vec<(usize, Request<'static>)> {
    let node = node.as_deref().map(ordered);
    let tenant = tenant.as_deref().map(ordered);
    let file = file.as_deref().map(acl_file);
    let policy =
        Policy { node: node.as_ref(), tenant: tenant.as_ref(), list: file.as_ref(), allow_otherwise };
    let claims = Claims::default().with_acl(credential.as_deref());
    let mut allowed = Vec::new();
    for (index, (user, client_id)) in CLIENTS.into_iter().enumerate() {
        let principal = policy.resolve(&Who { tenant: "acme", user, client_id, claims: &claims });
        let messages = TOPICS
            .into_iter()
            .flat_map(|topic| [Request::publish(topic, QoS::AtLeastOnce, false), Request::receive(topic)]);
        let requests = messages.chain(FILTERS.map(|filter| Request::subscribe(filter, QoS::AtMostOnce)));
        allowed.extend(
            requests.filter(|request| principal.check(request).allowed).map(|request| (index, request)),
        );
    }
    allowed
}

#[test]
fn removing_a_grant_never_allows_more() {
    let mut narrowed = 0;
    for seed in 0..500 {
        let mut rng = Rng::new(seed);
        let lists: Lists = std::array::from_fn(|_| random_list(&mut rng));
        let allow_otherwise = seed % 4 == 0;
        let before = allowed(&lists, allow_otherwise);
        for (layer, list) in lists.iter().enumerate() {
            for (index, grant) in
                list.iter().flatten().enumerate().filter(|(_, rule)| rule.effect == Effect::Allow)
            {
                let mut fewer = lists.clone();
                fewer[layer].as_mut().expect("a list").remove(index);
                let after = allowed(&fewer, allow_otherwise);
                let gained = after.iter().find(|request| !before.contains(request));
                assert_eq!(gained, None, "seed {seed}: without {grant:?} in list {layer} of {lists:?}");
                narrowed += usize::from(after.len() < before.len());
            }
        }
    }
    assert!(narrowed > 100, "only {narrowed} grants had an effect");
}
