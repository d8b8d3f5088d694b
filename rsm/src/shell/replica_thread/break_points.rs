//! Recognises the break points in the messages and records that pass through the replica thread.

use super::ReplicaThread;
use crate::shell::break_point::BreakPoint;
use crate::shell::storage::store::RecordStore;
use crate::{Message, RecordNumber, Viewstamp};

/// What the break points need to remember.
#[derive(Default)]
pub(super) struct BreakPointState {
    /// The last op when an armed break point was first seen.
    armed_at_op: Option<u64>,
    /// The last entry that was appended.
    pub(super) last: Viewstamp,
    /// Control records that are not durable yet, each with its view.
    pub(super) entering: Vec<(RecordNumber, u64)>,
    entered_view: u64,
    proposed: Option<u64>,
}

impl BreakPointState {
    pub(super) fn new(entered: u64, last: Viewstamp) -> Self {
        BreakPointState { entered_view: entered, last, ..BreakPointState::default() }
    }
}

impl<S: RecordStore> ReplicaThread<S> {
    /// Entries after the current end of the log count as appended after arming.
    pub(super) fn watch_arming(&mut self) {
        let armed = self.break_points.may_die();
        let watch = &mut self.state.break_point_state;
        watch.armed_at_op = armed.then(|| watch.armed_at_op.unwrap_or(watch.last.op));
    }

    pub(super) fn watch_stuck(&self) {
        while self.break_points.is_armed(BreakPoint::Stuck) {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }

    pub(super) fn watch_incoming(&mut self, message: &Message) {
        self.watch_arming();
        if let (Message::Ack { verified, .. }, Some(op)) = (message, self.state.break_point_state.armed_at_op)
            && verified.op > op
        {
            self.break_points.abort_if_armed(BreakPoint::AfterFirstAck);
        }
    }

    pub(super) fn watch_outgoing(&self, message: &Message) {
        match message {
            Message::Ack { verified, .. }
                if self.state.break_point_state.armed_at_op.is_some_and(|op| verified.op > op) =>
            {
                self.break_points.abort_if_armed(BreakPoint::BeforeAck);
            }
            Message::Paxos(paxos::Message::Accept { .. }) => {
                self.break_points.abort_if_armed(BreakPoint::BetweenPrepareAndAccept);
            }
            _ => {}
        }
    }

    /// Called before the message is sent, and before the records of the same step are stored.
    pub(super) fn watch_proposal(&mut self, message: &Message) {
        match message {
            Message::Paxos(paxos::Message::Accept { instance, .. }) => {
                self.state.break_point_state.proposed = Some(*instance)
            }
            Message::Paxos(paxos::Message::Decided { value })
                if self.state.break_point_state.proposed == Some(value.number) =>
            {
                self.break_points.abort_if_armed(BreakPoint::BetweenAcceptAndDecide);
            }
            _ => {}
        }
    }

    pub(super) fn watch_durable(&mut self, token: RecordNumber) {
        let watch = &mut self.state.break_point_state;
        let entered = watch.entering.iter().filter(|(record, _)| *record <= token).map(|(_, view)| *view).max();
        watch.entering.retain(|(record, _)| *record > token);
        if entered > Some(watch.entered_view) {
            watch.entered_view = entered.unwrap_or_default();
            self.break_points.abort_if_armed(BreakPoint::OnEnterView);
        }
    }
}
