//! Responds to admin requests about one group.

use crate::admin_request::AdminResponse;
use crate::admin_request::inspect::{GroupAction, GroupState, Inspected, MemberState};
use crate::context::Context;
use crate::group::{Group, Groups};
use crate::ids::SessionUid;
use crate::peer::GroupName;
use crate::pending::ops::{GroupRead, Op, SurveyGoal};
use crate::session::feed::Queued;
use crate::store::read::LogEntry;
use crate::time::Wall;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;

/// The most messages that are shown.
const MAX_SHOWN: usize = 100;

fn received(queued: &Queued) -> Option<Wall> {
    queued.message.origin().map(|origin| origin.time)
}

impl Group {
    fn state(&self) -> GroupState {
        let mut members = BTreeMap::<SessionUid, MemberState>::new();
        for member in &self.members {
            let (uid, acknowledged) = (member.at.uid, member.progress.acknowledged);
            let (inflight, is_receiving) = (member.held.into(), member.window > 0);
            members.insert(
                uid,
                MemberState { uid, is_receiving, inflight, waiting: 0, oldest: None, acknowledged },
            );
        }
        for sent in self.outstanding.values() {
            if let Some(member) = members.get_mut(&sent.to.uid) {
                member.oldest = member.oldest.into_iter().chain(received(&sent.queued)).min();
            }
        }
        for (holder, _) in self.keys().into_iter().flat_map(|keys| keys.waiting()) {
            if let Some(member) = holder.and_then(|uid| members.get_mut(&uid)) {
                member.waiting += 1;
            }
        }
        let sent = self.outstanding.values().map(|sent| &sent.queued);
        GroupState {
            members: members.into_values().collect(),
            waiting: self.waiting(),
            inflight: self.outstanding.len() as u64,
            oldest: sent.chain(self.parked()).chain(self.feed.pending()).filter_map(received).min(),
            is_behind: self.feed.is_behind(),
        }
    }

    /// The first messages of the backlog, given the first unread ones of the log.
    pub(super) fn first_messages(&self, unread: &[LogEntry]) -> AdminResponse {
        let sent = self.outstanding.values().map(|sent| (&sent.queued.message, true));
        let waiting = self.parked().chain(self.feed.pending()).map(|queued| &queued.message);
        let waiting = waiting.chain(unread.iter().map(|entry| &entry.message));
        let all = sent.chain(waiting.map(|message| (message, false))).take(MAX_SHOWN);
        AdminResponse::Inspected(Inspected::Queue(
            all.map(|(message, is_sent)| (Arc::clone(message), is_sent)).collect(),
        ))
    }
}

impl Groups {
    /// `None` if the response waits for the store.
    pub(crate) fn inspect(
        &mut self,
        cx: &mut Context,
        token: u64,
        name: &GroupName,
        action: GroupAction,
    ) -> Option<AdminResponse> {
        let Some(id) = self.leadership.id_of(name) else { return Some(AdminResponse::Missing) };
        let Some(group) = self.live(id) else { return Some(AdminResponse::Missing) };
        match action {
            GroupAction::Show => return Some(AdminResponse::Inspected(Inspected::Group(group.state()))),
            GroupAction::Peek if !group.feed.is_behind() => return Some(group.first_messages(&[])),
            GroupAction::Peek => group.begin_survey(cx, id, token, SurveyGoal::Peek),
            GroupAction::Oldest if !group.feed.is_behind() => {
                return Some(AdminResponse::Inspected(Inspected::Oldest(None)));
            }
            GroupAction::Oldest => group.begin_survey(cx, id, token, SurveyGoal::Oldest(None)),
            GroupAction::Purge => {
                let counts = group.purge(cx, id, token)?;
                self.confirm(cx, id, token, super::confirmations::Change::Purge(counts));
            }
            GroupAction::Rewind(since) => {
                let read = group.reader(&cx.clients).seek(since);
                cx.read(Op::GroupRead { id, purpose: GroupRead::Rewind(token, since) }, read);
            }
        }
        None
    }
}
