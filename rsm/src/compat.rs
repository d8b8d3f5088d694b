//! Former names, for programs that were written for an earlier release.

use tokio::sync::watch;

use crate::storage::{Contents, RecordStore, RecordWriter, Refusal, Repair, stored_state};
use crate::{
    Bootstrap, Handle, Incarnation, MemberId, Micros, Mirror, RecordNumber, Replies, Reply, RingMember, RingMessage,
    RingOutput, StartError, StoredState, View, Viewstamp,
};

#[deprecated(note = "renamed to `RecordNumber`")]
#[doc(hidden)]
pub type Token = RecordNumber;
#[deprecated(note = "renamed to `Mirror`")]
#[doc(hidden)]
pub type Guard = Mirror;
#[deprecated(note = "renamed to `RingMessage`")]
#[doc(hidden)]
pub type Word = RingMessage;
#[deprecated(note = "renamed to `Bootstrap`")]
#[doc(hidden)]
pub type Founding = Bootstrap;
/// Former name of [`SlotState`]. Programs can use its variants under this name, too.
#[doc(hidden)]
pub use crate::core::view::SlotState as Standing;
#[deprecated(note = "renamed to `StoredState`")]
#[doc(hidden)]
pub type Recovered = StoredState;
#[deprecated(note = "renamed to `Reply`")]
#[doc(hidden)]
pub type Answer = Reply;
#[deprecated(note = "renamed to `Replies`")]
#[doc(hidden)]
pub type Answers = Replies;

#[deprecated(note = "renamed to `stored_state`")]
#[doc(hidden)]
pub fn recovered(contents: nvm_log::StoreContents, member: MemberId) -> Result<StoredState, Refusal> {
    stored_state(contents, member)
}

impl Contents {
    #[deprecated(note = "renamed to `stored_state`")]
    #[doc(hidden)]
    pub fn recovered(&self) -> &StoredState {
        self.stored_state()
    }
}

impl Handle {
    #[deprecated(note = "renamed to `mirror`")]
    #[doc(hidden)]
    pub fn guard(&self) -> watch::Receiver<Option<MemberId>> {
        self.mirror()
    }
}

impl Incarnation {
    #[deprecated(note = "renamed to `NONE`")]
    #[doc(hidden)]
    pub const NOBODY: Incarnation = Incarnation::NONE;
}

impl<S: RecordStore> RecordWriter<S> {
    #[deprecated(note = "renamed to `set_mirror`")]
    #[doc(hidden)]
    pub fn set_guard(&mut self, mirror: Option<Mirror>) -> Result<(), nvm_log::Error> {
        self.set_mirror(mirror)
    }
}

impl Repair {
    #[deprecated(note = "renamed to `into_stored_state`")]
    #[doc(hidden)]
    pub fn into_recovered(self) -> StoredState {
        self.into_stored_state()
    }
}

impl RingMember {
    #[deprecated(note = "renamed to `on_message`")]
    #[doc(hidden)]
    pub fn on_word(
        &mut self,
        now: Micros,
        from: MemberId,
        message: RingMessage,
        stored: Viewstamp,
        out: &mut RingOutput,
    ) {
        self.on_message(now, from, message, stored, out);
    }
}

impl StartError {
    #[deprecated(note = "renamed to `is_disk_full`")]
    #[doc(hidden)]
    pub fn is_for_want_of_room(&self) -> bool {
        self.is_disk_full()
    }
}

impl View {
    #[deprecated(note = "renamed to `tolerated_failures`")]
    #[doc(hidden)]
    pub fn bearable(&self) -> usize {
        self.tolerated_failures()
    }
}
