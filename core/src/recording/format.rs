//! Format 1 of recordings, which every release up to 0.1.5 wrote. Its steps have no length, so skipping one needs the layout
//! of its fields. This file describes those layouts without the types that they belonged to, and never changes.

use self::Layout::{Choice, List, Marked, Number as N, Optional, Payload, Raw, Struct};
use super::steps::kind;
use crate::field::Source;

/// How a value is encoded.
#[derive(Clone, Copy)]
enum Layout {
    /// An integer, a Boolean or an enum without fields.
    Number,
    /// A length, and that many bytes.
    Raw,
    /// Like `Raw`, or only the length if the bytes were omitted.
    Payload,
    Struct(&'static [Layout]),
    Optional(&'static Layout),
    /// A count, and that many entries with these fields.
    List(&'static [Layout]),
    /// The index of a variant, and its fields.
    Choice(&'static [&'static [Layout]]),
    /// Present only if this byte comes first.
    Marked(u8, &'static Layout),
}

/// A slot and its generation.
const HANDLE: Layout = Struct(&[N, N]);
const POSITION: Layout = List(&[N, N]);
const TEXTS: Layout = List(&[Raw]);
const PAIRS: Layout = List(&[N, N]);
const NAMED_FIELDS: Layout = List(&[Raw, Raw]);
const OPTIONAL_NUMBER: Layout = Optional(&N);
const OPTIONAL_TEXT: Layout = Optional(&Raw);

const MESSAGE_PARTS: Layout = Struct(&[N, N, N, OPTIONAL_NUMBER, N, Raw, Raw, Payload]);
const MESSAGE: Layout = Struct(&[N, MESSAGE_PARTS]);
const IDENTITY: Layout =
    Struct(&[N, OPTIONAL_TEXT, OPTIONAL_NUMBER, N, Optional(&NAMED_FIELDS), Optional(&TEXTS), OPTIONAL_TEXT]);

const CONDITIONS: Layout = Struct(&[TEXTS, TEXTS, TEXTS, TEXTS, TEXTS, NAMED_FIELDS]);
const RULE_LIST: Layout = List(&[Raw, Raw, N, N, TEXTS, CONDITIONS, List(&[N]), OPTIONAL_NUMBER]);
const ACL: Layout = Struct(&[N, List(&[Choice(&[&[], &[Raw], &[]]), N, Raw, N])]);
const LISTENER_ACLS: Layout = List(&[Raw, ACL]);
const RULES: Layout = Struct(&[
    Optional(&RULE_LIST),
    Optional(&ACL),
    List(&[N, ACL]),
    List(&[N, RULE_LIST]),
    Choice(&[&[], &[], &[LISTENER_ACLS], &[LISTENER_ACLS]]),
]);
const REGISTRY: Layout = Struct(&[List(&[OPTIONAL_TEXT]), List(&[N]), List(&[Raw, N])]);
const LIMITS: Layout = List(&[Raw, N, N]);
const TENANCY: Layout = Struct(&[REGISTRY, RULES, LIMITS, List(&[N, LIMITS])]);

const NUMBERS_BY_FILTER: Layout = List(&[N, List(&[Raw, N])]);
const ERASURE: Layout = Struct(&[Marked(2, &N), OPTIONAL_TEXT, OPTIONAL_TEXT, N, PAIRS]);
const GROUP_POLICY: Layout = Struct(&[Raw, Choice(&[&[], &[], &[], &[N]]), N, N, N, N]);
const OPTIONS: Layout = Struct(&[
    Marked(51, &N),
    Marked(50, &N),
    Marked(49, &N),
    Marked(48, &N),
    Marked(47, &N),
    Marked(46, &N),
    Marked(45, &N),
    Marked(44, &N),
    Marked(43, &N),
    Marked(42, &PAIRS),
    Marked(41, &PAIRS),
    Marked(31, &PAIRS),
    Marked(13, &N),
    Marked(11, &N),
    Marked(10, &PAIRS),
    Marked(12, &NUMBERS_BY_FILTER),
    Marked(20, &NUMBERS_BY_FILTER),
    Marked(27, &List(&[N, List(&[Raw, POSITION])])),
    Marked(9, &N),
    Marked(8, &N),
    Marked(7, &List(&[N, List(&[ERASURE])])),
    Marked(6, &List(&[N, N, N])),
    Marked(5, &PAIRS),
    Marked(4, &N),
    Marked(3, &Struct(&[OPTIONAL_NUMBER, List(&[N, N, N])])),
    Marked(2, &List(&[N, List(&[Raw, Raw, N, N])])),
    N,
    N,
    List(&[OPTIONAL_NUMBER, List(&[Raw, N])]),
    List(&[N, List(&[Raw, GROUP_POLICY]), List(&[Raw, N, N])]),
    PAIRS,
]);

const RETAINED_CURSOR: Layout = Struct(&[Raw, N, Raw, N, Marked(2, &Choice(&[&[], &[N, N], &[]])), N]);
const RETAINED_ENTRIES: Layout = List(&[N, MESSAGE]);
const GROUP: Layout = Struct(&[N, HANDLE]);
const MEMBER: Layout = Struct(&[N, HANDLE, N]);
const QUOTA_MESSAGE: Layout = Choice(&[
    &[N, N, N, TEXTS, N, N],
    &[N, N, N, TEXTS, N, OPTIONAL_TEXT],
    &[N, Raw, N],
    &[N, Raw, N],
    &[N; 5],
    &[N; 3],
    &[N; 4],
    &[N, N, Raw, N],
    &[N; 3],
    &[N, Raw],
]);
const PEER_MESSAGE: Layout = Choice(&[
    &[N, OPTIONAL_NUMBER],
    &[N, List(&[N; 4])],
    &[HANDLE],
    &[N],
    &[N, N, TEXTS, N],
    &[MESSAGE],
    &[List(&[MESSAGE_PARTS])],
    &[N, RETAINED_CURSOR, N, N, N, N],
    &[N, RETAINED_CURSOR, RETAINED_ENTRIES, N],
    &[N, HANDLE, N, N, TEXTS],
    &[HANDLE, RETAINED_ENTRIES],
    &[N, Raw, Raw, MEMBER, N, N, N, Optional(&POSITION), N, PAIRS, N],
    &[N, HANDLE, GROUP, N],
    &[GROUP, MEMBER],
    &[GROUP, MEMBER, N],
    &[GROUP, N, MEMBER, MESSAGE, Optional(&Struct(&[N, N])), N],
    &[GROUP, MEMBER],
    &[GROUP, N, MEMBER, N],
    &[QUOTA_MESSAGE],
    &[N, NAMED_FIELDS],
    &[GROUP, MEMBER],
    &[N, TEXTS, HANDLE],
]);
const BROADCAST: Layout = Choice(&[&[MESSAGE], &[N, Raw, OPTIONAL_TEXT, N], &[List(&[N; 10])]]);

const APPEND: Layout = Struct(&[MESSAGE, N, N, N, Optional(&List(&[N]))]);
const REFUSAL: Layout = Choice(&[&[N, OPTIONAL_NUMBER], &[], &[], &[]]);
const LOG_ENTRIES: Layout = List(&[N, MESSAGE, N]);
const CLUSTER_READ_RESULT: Layout = Choice(&[
    &[LOG_ENTRIES, POSITION, N],
    &[POSITION, N, N, N, POSITION],
    &[N, N],
    &[List(&[N, Raw, N]), OPTIONAL_NUMBER],
    &[LOG_ENTRIES, OPTIONAL_NUMBER],
    &[],
]);
const READ_RESULT: Layout = Choice(&[
    &[LOG_ENTRIES, List(&[N]), N, N],
    &[N; 6],
    &[List(&[Raw, Payload, N])],
    &[N],
    &[REFUSAL],
    &[CLUSTER_READ_RESULT],
]);

const INSPECTION: Layout = Choice(&[
    &[],
    &[N, N, OPTIONAL_TEXT],
    &[N],
    &[N, Raw, Raw],
    &[N, Raw],
    &[N, Raw],
    &[N],
    &[N],
    &[N, Raw, Raw, Choice(&[&[], &[], &[], &[N]])],
    &[N, Raw, N],
    &[N, Raw, POSITION, N, N],
    &[OPTIONAL_NUMBER, Raw, N],
]);
const ADMIN_REQUEST: Layout = Choice(&[
    &[],
    &[],
    &[],
    &[N, N, N, Raw, OPTIONAL_TEXT, OPTIONAL_NUMBER],
    &[N, Raw],
    &[N, Raw, OPTIONAL_TEXT, N],
    &[N, Raw, N],
    &[N, Raw],
    &[N, RETAINED_CURSOR, N],
    &[N, Raw],
    &[N],
    &[N],
    &[N],
    &[N],
    &[],
    &[N],
    &[N],
    &[N, Raw],
    &[],
    &[INSPECTION],
]);

/// The steps that only this format has.
const OPTIONS_STEP: u8 = 14;
const LOCKOUT_STEP: u8 = 34;

/// Skips the fields of the first step, or of an input that is not a connection's admission, bytes or end. Returns the kind
/// that such a step has today, or `None` if it is malformed.
pub(super) fn skip(step: u8, from: &mut Source<'_>) -> Option<u8> {
    let fields: &[Layout] = match step {
        kind::START => &[N, N, N, N, NAMED_FIELDS, TENANCY, Optional(&Struct(&[N; 3]))],
        kind::UNREAD | kind::OWNER_CHECKED => &[HANDLE, N],
        kind::LISTED_USER => &[HANDLE],
        OPTIONS_STEP => &[OPTIONS],
        kind::RESTRICT => &[List(&[N; 7])],
        kind::PEER => &[N, PEER_MESSAGE],
        kind::COMMITTED => &[N, List(&[N, APPEND]), List(&[N, Raw, Optional(&Payload)]), N],
        kind::COMMIT_DONE => &[HANDLE, Choice(&[&[N], &[REFUSAL], &[]])],
        kind::READ_DONE => &[HANDLE, READ_RESULT],
        kind::AUTH_DONE => &[HANDLE, Choice(&[&[IDENTITY, Optional(&Payload)], &[Payload], &[N]])],
        kind::RESTORE => &[Choice(&[&[Raw, Payload, N], &[N, N, MESSAGE], &[POSITION]])],
        kind::BROADCAST => &[N, BROADCAST],
        kind::SEQUENCED => &[N, N, N, N, N, N, PAIRS, Optional(&PEER_MESSAGE)],
        kind::TICK | kind::SHED_LOAD => &[],
        kind::RECONFIGURE => &[NAMED_FIELDS, TENANCY],
        kind::ADMIN_REQUEST => &[N, ADMIN_REQUEST],
        kind::MOVE => &[Optional(&Struct(&[N, TEXTS]))],
        kind::DRAIN => &[N],
        LOCKOUT_STEP => &[N, N, Raw, Choice(&[&[], &[], &[HANDLE]])],
        _ => return None,
    };
    skip_all(fields, from)?;
    Some(match step {
        OPTIONS_STEP => kind::RECONFIGURE,
        LOCKOUT_STEP => kind::ADMIN_REQUEST,
        _ => step,
    })
}

fn skip_all(fields: &[Layout], from: &mut Source<'_>) -> Option<()> {
    fields.iter().try_for_each(|field| skip_one(*field, from))
}

fn skip_one(layout: Layout, from: &mut Source<'_>) -> Option<()> {
    match layout {
        N => from.number().map(drop),
        Raw => from.raw().map(drop),
        Payload => skip_one(Choice(&[&[N], &[Raw]]), from),
        Struct(fields) => skip_all(fields, from),
        Optional(value) => match from.u8()? {
            0 => Some(()),
            _ => skip_one(*value, from),
        },
        // Every entry has at least one byte, so a corrupt count fails at the end of the input.
        List(fields) => (0..from.number()?).try_for_each(|_| skip_all(fields, from)),
        Choice(variants) => skip_all(variants.get(usize::from(from.u8()?))?, from),
        Marked(marker, value) => match from.rest.strip_prefix(&[marker]) {
            Some(rest) => {
                from.rest = rest;
                skip_one(*value, from)
            }
            None => Some(()),
        },
    }
}
