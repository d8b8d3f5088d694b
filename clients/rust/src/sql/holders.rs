//! The types that can pass a fence, and the rows they present.

use futures::FutureExt;
use futures::future::BoxFuture;

use super::Examination;
use crate::engine::Held;
use crate::{Error, ErrorKind, Form, Guard, GuardSet, Mode, Revocation};
use sealed::{Presentation, Presenter};

/// The slot in a lock's row. A semaphore of the same name uses slots from 0 upwards.
const LOCK_SLOT: i32 = -1;

/// A [`Guard`], a [`GuardSet`], or the [`Revocation`] passed to a revoke hook.
pub trait Fenceable: Presenter {}

impl<F: Form> Fenceable for Guard<F> {}
impl<F: Form> Fenceable for GuardSet<F> {}
impl Fenceable for Revocation {}

#[allow(unreachable_pub, reason = "it seals a public trait")]
pub(super) mod sealed {
    /// What a holder presents for one row of the table.
    pub struct Presentation {
        pub name: String,
        pub slot: i32,
        pub token: i64,
        pub is_reader: bool,
    }

    pub trait Presenter: Sync {
        /// Sorted by name, which keeps two sets from deadlocking.
        fn presentations(&self) -> Vec<Presentation>;

        fn check(&self) -> Result<(), crate::Error>;

        /// A revoke hook often has nothing to write, and has no way to declare that.
        fn examination(&self) -> super::Examination {
            super::Examination::None
        }

        /// Waits while the holder is suspended.
        fn confirm_step(&self) -> futures::future::BoxFuture<'_, Result<(), crate::Error>> {
            Box::pin(std::future::ready(self.check()))
        }
    }
}

fn presentation(name: &str, slot: Option<u32>, token: u64, mode: Mode) -> Presentation {
    Presentation {
        name: name.to_owned(),
        slot: slot.map_or(LOCK_SLOT, u32::cast_signed),
        token: token.cast_signed(),
        is_reader: slot.is_none() && mode == Mode::Shared,
    }
}

impl<F: Form> Presenter for Guard<F> {
    fn presentations(&self) -> Vec<Presentation> {
        vec![presentation(self.name(), self.slot(), self.token(), self.mode())]
    }

    fn check(&self) -> Result<(), Error> {
        Guard::check(self)
    }

    fn examination(&self) -> Examination {
        self.examination
    }

    fn confirm_step(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.confirm_with(Held::confirm_step).boxed()
    }
}

impl<F: Form> Presenter for GuardSet<F> {
    fn presentations(&self) -> Vec<Presentation> {
        self.iter().flat_map(Presenter::presentations).collect()
    }

    fn check(&self) -> Result<(), Error> {
        GuardSet::check(self)
    }

    fn examination(&self) -> Examination {
        self.first().map_or(Examination::None, Presenter::examination)
    }

    fn confirm_step(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            for guard in self.iter() {
                guard.confirm_step().await?;
            }
            Ok(())
        })
    }
}

impl Presenter for Revocation {
    fn presentations(&self) -> Vec<Presentation> {
        vec![presentation(self.name.as_str(), None, self.token.0, self.from)]
    }

    fn check(&self) -> Result<(), Error> {
        if self.valid_for().is_zero() {
            let message =
                "the lock was lost before its revoke hook finished; discard your in-memory data, which may be stale";
            return Err(Error::new(ErrorKind::Lost, message).with_name_prefix(&self.name));
        }
        Ok(())
    }
}
